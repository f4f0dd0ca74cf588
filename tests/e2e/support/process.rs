//! Child processes: their signals, their output and their end.

use super::in_time;
use serde_json::Value;
use std::process::Stdio;
use std::time::Duration;
use tests::{Run, TEST_TIMEOUT};
use tokio::io::{AsyncBufReadExt, AsyncRead, BufReader, Lines};
use tokio::process::{Child, Command};
use tokio::time::timeout;

/// Runs a command to its end.
pub async fn output(command: &mut Command) -> Run {
    let child = command.stdout(Stdio::piped()).stderr(Stdio::piped()).kill_on_drop(true).spawn();
    child.unwrap_or_else(|error| panic!("{command:?}: {error}")).finish().await
}

/// Sends the signal called `name`, as in `TERM`.
pub fn kill(name: &str, pid: &str) {
    tests::run_tool(&["kill", "-s", name, pid]).expect("the signal is sent");
}

/// A zombie counts as gone: a container's first process may never reap it.
pub fn is_running(pid: &str) -> bool {
    std::fs::read_to_string(format!("/proc/{pid}/stat")).is_ok_and(|stat| !stat.contains(") Z "))
}

pub trait ChildExt: Sized {
    fn signal(&self, name: &str);
    fn stdout_lines(&mut self) -> OutputLines;
    fn stderr_lines(&mut self) -> OutputLines;
    async fn exit_code(&mut self) -> Option<i32>;
    /// Waits for the end, and collects the output that is piped.
    async fn finish_within(self, limit: Duration) -> Run;

    async fn finish(self) -> Run {
        self.finish_within(TEST_TIMEOUT).await
    }
}

impl ChildExt for Child {
    fn signal(&self, name: &str) {
        kill(name, &self.id().expect("it runs").to_string());
    }

    fn stdout_lines(&mut self) -> OutputLines {
        OutputLines::new(self.stdout.take().expect("stdout is a pipe"))
    }

    fn stderr_lines(&mut self) -> OutputLines {
        OutputLines::new(self.stderr.take().expect("stderr is a pipe"))
    }

    async fn exit_code(&mut self) -> Option<i32> {
        in_time(self.wait()).await.expect("a child can be waited for").code()
    }

    async fn finish_within(self, limit: Duration) -> Run {
        let output = timeout(limit, self.wait_with_output()).await.expect("the command ends in time");
        let output = output.expect("its output is readable");
        Run {
            status: output.status,
            stdout: output.stdout,
            stderr: String::from_utf8_lossy(&output.stderr).into(),
        }
    }
}

/// What a running process prints.
pub struct OutputLines(Lines<BufReader<Box<dyn AsyncRead + Send + Sync + Unpin>>>);

impl OutputLines {
    fn new(pipe: impl AsyncRead + Send + Sync + Unpin + 'static) -> Self {
        Self(BufReader::new(Box::new(pipe) as Box<_>).lines())
    }

    /// `None` at the end.
    pub async fn next(&mut self) -> Option<String> {
        in_time(self.0.next_line()).await.expect("the output is text")
    }

    /// Skips lines up to one that contains `text`, and returns that one.
    pub async fn line_with(&mut self, text: &str) -> String {
        let mut skipped = Vec::new();
        let find = async {
            while let Some(line) = self.next().await {
                if line.contains(text) {
                    return Some(line);
                }
                skipped.push(line);
            }
            None
        };
        let found = timeout(TEST_TIMEOUT, find).await.ok().flatten();
        found.unwrap_or_else(|| panic!("no line has {text:?} in {skipped:#?}"))
    }
}

pub trait RunExt {
    /// Asserts the exit code, and that stderr contains all of `notes`.
    fn expect(self, code: i32, notes: &[&str]) -> Self;
    /// Stdout.
    fn text(&self) -> String;
    /// Stdout, and then stderr.
    fn all_text(&self) -> String;
    fn json(&self) -> Value;
}

impl RunExt for Run {
    #[track_caller]
    fn expect(self, code: i32, notes: &[&str]) -> Self {
        assert_eq!(self.code(), Some(code), "{}", self.all_text());
        assert!(
            notes.iter().all(|note| self.stderr.contains(note)),
            "expected {notes:?} in: {}",
            self.stderr
        );
        self
    }

    #[track_caller]
    fn text(&self) -> String {
        str::from_utf8(&self.stdout).expect("the output is UTF-8").to_owned()
    }

    fn all_text(&self) -> String {
        String::from_utf8_lossy(&self.stdout).into_owned() + &self.stderr
    }

    #[track_caller]
    fn json(&self) -> Value {
        serde_json::from_slice(&self.stdout).unwrap_or_else(|error| panic!("{error}: {}", self.all_text()))
    }
}
