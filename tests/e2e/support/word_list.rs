//! A word list that goes into a cluster and comes out again.

use super::{ChildExt, Cli, ClusterExt, RunExt, ScratchDir};
use std::process::Stdio;
use tests::{Cluster, TEST_TIMEOUT, rounds};
use tokio::io::AsyncWriteExt;

/// The list that Debian's package `wamerican` installs: about a hundred thousand lines, no two alike.
const WORDS: &str = "/usr/share/dict/words";

pub struct WordList {
    folder: ScratchDir,
    pub lines: usize,
}

impl WordList {
    /// The whole list, or in the short form its first `few` lines.
    pub fn new(few: usize) -> Self {
        let all = std::fs::read_to_string(WORDS).expect("a word list (Debian: apt-get install wamerican)");
        let words = Vec::from_iter(all.split_inclusive('\n').take(rounds(usize::MAX, few)));
        let folder = ScratchDir::new();
        folder.write("words", words.concat());
        Self { folder, lines: words.len() }
    }

    /// Imports the list. Its last `held_back_percent` are sent only once `gate` has ended, so the import outlasts that.
    pub async fn import(&self, cli: Cli, held_back_percent: usize, gate: impl Future<Output = ()>) {
        let mut command = cli.command("kv --timeout 60s import --format lines -");
        command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped());
        let mut import = command.spawn().expect("the binary starts");
        let (mut input, words) = (import.stdin.take().expect("a pipe"), self.folder.read("words"));
        let feed = async move {
            let words: &[u8] = words.as_ref();
            let (head, tail) = words.split_at(words.len() / 100 * (100 - held_back_percent));
            tokio::join!(input.write_all(head), gate).0?;
            input.write_all(tail).await
        };
        let (fed, ended) = tokio::join!(feed, import.finish_within(10 * TEST_TIMEOUT));
        ended.expect(0, &[]);
        fed.expect("the import reads all its input");
    }

    /// An export gives the same file again, byte for byte.
    pub async fn assert_exported(&self, cluster: &Cluster) {
        let export = format!("kv --timeout 60s export --format lines {}", self.folder.path("exported"));
        cluster.flotilla(0, &export).await;
        let [words, exported] = ["words", "exported"].map(|name| self.folder.read(name));
        assert!(exported == words, "export differs: {} bytes instead of {}", exported.len(), words.len());
    }
}
