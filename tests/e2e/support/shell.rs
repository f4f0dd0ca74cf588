//! Scripts as users type them, with the binary under test as `flotilla`.

use super::ChildExt;
use std::io::ErrorKind;
use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::time::Duration;
use tests::{Run, binary};
use tokio::process::{Child, Command};

/// A script may wait for a whole job.
const SCRIPT_TIMEOUT: Duration = Duration::from_secs(240);

/// A `bash` that stops at the first command that fails.
pub struct Shell {
    folder: PathBuf,
    environment: Vec<(&'static str, String)>,
}

impl Shell {
    /// Commands run in `folder`, and talk to `nodes`.
    pub fn new(folder: &Path, nodes: &str) -> Self {
        let environment = vec![("PATH", search_path()), ("FLOTILLA_NODES", nodes.to_owned())];
        Self { folder: folder.to_owned(), environment }
    }

    pub fn with_variable(mut self, name: &'static str, value: &str) -> Self {
        self.environment.push((name, value.to_owned()));
        self
    }

    pub fn command(&self, script: &str) -> Command {
        let mut bash = Command::new("bash");
        bash.args(["-ec", script]).envs(self.environment.clone()).current_dir(&self.folder);
        bash.stdin(Stdio::null()).kill_on_drop(true);
        bash
    }

    /// Starts a script with its output in pipes.
    pub fn spawn(&self, script: &str) -> Child {
        self.command(script)
            .stdout(Stdio::piped())
            .stderr(Stdio::piped())
            .spawn()
            .expect("bash can be started")
    }

    pub async fn run(&self, script: &str) -> Run {
        self.spawn(script).finish_within(SCRIPT_TIMEOUT).await
    }

    /// The output of a script that must succeed, in every command of every pipeline.
    pub async fn text(&self, script: &str) -> String {
        let run = self.run(&format!("set -o pipefail; {script}")).await;
        assert!(run.status.success(), "{script}: {}", run.stderr);
        String::from_utf8_lossy(&run.stdout).into_owned()
    }
}

/// A `PATH` in which `flotilla` is the binary under test, whatever its file is called.
pub(super) fn search_path() -> String {
    let binary = std::path::absolute(binary()).expect("the binary has a path");
    let folder = format!("{}/path{}", test_support::output_folder().display(), binary.display());
    std::fs::create_dir_all(&folder).expect("cargo's folder for tests can be written");
    if let Err(error) = std::os::unix::fs::symlink(binary, format!("{folder}/flotilla")) {
        assert_eq!(error.kind(), ErrorKind::AlreadyExists, "{error}");
    }
    format!("{folder}:{}", std::env::var("PATH").expect("there is a path"))
}
