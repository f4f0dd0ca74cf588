//! A word list that goes into a cluster and comes out again.

use super::{ClusterExt, Scratch};
use tests::{Cluster, rounds};
use tokio::process::Child;

/// The list that Debian's package `wamerican` installs: about a hundred thousand lines, no two alike.
const WORDS: &str = "/usr/share/dict/words";

pub struct WordList {
    folder: Scratch,
    pub lines: usize,
}

impl WordList {
    /// The whole list, or in the short form its first `few` lines.
    pub fn new(few: usize) -> Self {
        let all = std::fs::read_to_string(WORDS).expect("a word list (Debian: apt-get install wamerican)");
        let words = Vec::from_iter(all.split_inclusive('\n').take(rounds(usize::MAX, few)));
        let folder = Scratch::new();
        folder.write("words", words.concat());
        Self { folder, lines: words.len() }
    }

    pub fn start_import(&self, cluster: &Cluster) -> Child {
        cluster.cli().spawn(&format!("kv --timeout 60s import --format lines {}", self.folder.path("words")))
    }

    /// An export gives the same file again, byte for byte.
    pub async fn assert_exported(&self, cluster: &Cluster) {
        let export = format!("kv --timeout 60s export --format lines {}", self.folder.path("exported"));
        cluster.flotilla(0, &export).await;
        let [words, exported] = ["words", "exported"].map(|name| self.folder.read(name));
        assert!(exported == words, "export differs: {} bytes instead of {}", exported.len(), words.len());
    }
}
