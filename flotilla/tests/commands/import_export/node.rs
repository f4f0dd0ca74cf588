//! A cluster of one node for a test, and `flotilla kv` against it.

use crate::{flotilla, run, stdout};
use std::process::Command;
use tempfile::TempDir;
use tests::{Cluster, Program, Shape};

pub struct Node {
    pub cluster: Cluster,
    /// The commands' working directory.
    pub folder: TempDir,
}

impl Node {
    pub async fn start() -> Self {
        let cluster = Cluster::start(Shape { nodes: 1, program: flotilla(), ..Shape::default() }).await;
        Self { cluster, folder: tempfile::tempdir().expect("a temporary directory") }
    }

    /// Writes a file into the working directory.
    pub fn write(&self, name: &str, content: impl AsRef<[u8]>) {
        std::fs::write(self.folder.path().join(name), content).expect("a directory of the test's own");
    }

    /// `flotilla kv` against this node, with a timeout that only a hang reaches.
    pub fn kv(&self, arguments: &[&str]) -> Command {
        let mut command = Program { wrapper: vec!["timeout".into(), "30".into()], ..flotilla() }.command();
        command
            .args(["kv", "--nodes", &self.cluster.seeds()[0]])
            .args(arguments)
            .current_dir(self.folder.path());
        command
    }

    /// Runs `flotilla kv`, which must succeed without a word on stderr; returns its stdout.
    pub fn said(&self, arguments: &[&str]) -> String {
        let ran = run(&mut self.kv(arguments));
        assert_eq!(ran.stderr, "", "{arguments:?}");
        stdout(ran)
    }

    /// Runs `flotilla kv`, which must exit with `code`; returns its stderr.
    pub fn refused(&self, code: i32, arguments: &[&str]) -> String {
        let ran = run(&mut self.kv(arguments));
        assert_eq!(ran.code(), Some(code), "{arguments:?}: {}", ran.stderr);
        ran.stderr
    }
}
