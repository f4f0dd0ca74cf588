//! The commands of `flotilla` that talk to a cluster.

use super::{RunExt, output};
use serde_json::Value;
use std::path::{Path, PathBuf};
use std::process::Stdio;
use tests::{Run, binary, command_without_settings};
use tokio::process::{Child, Command};

/// The binary, without input and without the settings in the test's environment. Dropping its process kills it.
pub fn flotilla() -> Command {
    let mut command = Command::from(command_without_settings(binary()));
    command.stdin(Stdio::null()).kill_on_drop(true);
    command
}

/// The arguments of a command: a list, or a line that is split at its spaces.
pub trait Words {
    fn words(&self) -> Vec<&str>;
}

impl Words for &str {
    fn words(&self) -> Vec<&str> {
        self.split_whitespace().collect()
    }
}

impl Words for &String {
    fn words(&self) -> Vec<&str> {
        self.split_whitespace().collect()
    }
}

impl Words for &[&str] {
    fn words(&self) -> Vec<&str> {
        self.to_vec()
    }
}

impl<const N: usize> Words for &[&str; N] {
    fn words(&self) -> Vec<&str> {
        self.to_vec()
    }
}

/// The command line of one user of a cluster.
#[derive(Clone)]
pub struct Cli {
    flags: Vec<String>,
    subcommand: Option<String>,
    folder: PathBuf,
}

impl Cli {
    /// `nodes` is the value of `--nodes`.
    pub fn new(nodes: &str) -> Self {
        Self { flags: vec!["--nodes".to_owned(), nodes.to_owned()], subcommand: None, folder: ".".into() }
    }

    /// For commands that take no `--nodes`.
    pub fn offline() -> Self {
        Self { flags: Vec::new(), subcommand: None, folder: ".".into() }
    }

    pub fn with_token_file(mut self, file: &str) -> Self {
        self.flags.extend(["--token-file".to_owned(), file.to_owned()]);
        self
    }

    /// Begins every command with `name` and the flags, which otherwise come last.
    pub fn subcommand(self, name: &str) -> Self {
        Self { subcommand: Some(name.to_owned()), ..self }
    }

    pub fn in_folder(self, folder: &Path) -> Self {
        Self { folder: folder.to_owned(), ..self }
    }

    pub fn command(&self, words: impl Words) -> Command {
        let mut command = flotilla();
        command.current_dir(&self.folder);
        match &self.subcommand {
            Some(name) => command.arg(name).args(&self.flags).args(words.words()),
            None => command.args(words.words()).args(&self.flags),
        };
        command
    }

    /// Starts a command with its output in pipes.
    pub fn spawn(&self, words: impl Words) -> Child {
        self.command(words).stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().expect("the binary starts")
    }

    pub async fn run(&self, words: impl Words) -> Run {
        output(&mut self.command(words)).await
    }

    /// Runs a command that must exit with `code`.
    pub async fn expect(&self, code: i32, words: impl Words) -> Run {
        let words = words.words();
        let run = self.run(&words[..]).await;
        assert_eq!(run.code(), Some(code), "{words:?}: {}", run.all_text());
        run
    }

    /// The output of a command that must succeed.
    pub async fn text(&self, words: impl Words) -> String {
        self.expect(0, words).await.text()
    }

    /// The same with `--output json`.
    pub async fn json(&self, words: impl Words) -> Value {
        self.expect(0, &[&words.words()[..], &["--output", "json"]].concat()[..]).await.json()
    }
}
