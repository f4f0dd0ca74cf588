//! How the binary is invoked, and commands that run to their end.

use crate::{TEST_TIMEOUT, binary};
use std::ffi::{OsStr, OsString};
use std::path::PathBuf;
use std::process::{Command, ExitStatus, Output, Stdio};

/// A binary and its surroundings.
#[derive(Clone, Debug, Default)]
pub struct Program {
    /// Where it is; `None` for [`binary`].
    pub path: Option<PathBuf>,
    /// Variables of its environment. The wrapper does not get them, so a preloaded library affects only the binary.
    pub environment: Vec<(String, String)>,
    /// A hard limit on its open files and sockets, if any.
    pub files_max: Option<u32>,
    /// A command that runs the binary, such as `nsenter` with its flags. For a server it must keep the process id.
    pub wrapper: Vec<String>,
}

impl Program {
    /// The binary at `path`.
    pub fn at(path: impl Into<PathBuf>) -> Self {
        Self { path: Some(path.into()), ..Self::default() }
    }

    /// A command without arguments, and without the settings in the test's environment.
    pub fn command(&self) -> Command {
        let mut words: Vec<OsString> = self.wrapper.iter().map(OsString::from).collect();
        if let Some(files) = self.files_max {
            words.extend(
                ["sh", "-c", r#"ulimit -n "$0" && exec "$@""#, &files.to_string()].map(OsString::from),
            );
        }
        words.push("env".into());
        words.extend(self.environment.iter().map(|(name, value)| format!("{name}={value}").into()));
        words.push(self.path.as_deref().unwrap_or_else(|| binary()).into());
        let mut command = command_without_settings(&words[0]);
        command.args(&words[1..]);
        command
    }
}

/// A command that inherits no `FLOTILLA_` variable and none of the user's profiles, which could change what it does.
pub fn command_without_settings(program: impl AsRef<OsStr>) -> Command {
    let mut command = Command::new(program);
    for (name, _) in std::env::vars_os().filter(|(name, _)| name.to_string_lossy().starts_with("FLOTILLA_")) {
        command.env_remove(name);
    }
    command.env(
        "XDG_CONFIG_HOME",
        std::env::temp_dir().join(format!("flotilla-test-config-{}", std::process::id())),
    );
    command
}

/// A command that has ended.
#[derive(Debug)]
pub struct Run {
    /// Its exit status.
    pub status: ExitStatus,
    /// Its standard output.
    pub stdout: Vec<u8>,
    /// Its standard error.
    pub stderr: String,
}

impl Run {
    /// The exit code; `None` where a signal ended it.
    pub fn code(&self) -> Option<i32> {
        self.status.code()
    }
}

impl From<Output> for Run {
    fn from(Output { status, stdout, stderr }: Output) -> Self {
        Self { status, stdout, stderr: String::from_utf8_lossy(&stderr).into_owned() }
    }
}

/// Runs `flotilla` with `args` to its end.
///
/// # Panics
/// If it cannot be started, or does not end within [`TEST_TIMEOUT`]; it is killed then.
pub async fn run<S: AsRef<OsStr>>(args: impl IntoIterator<Item = S>) -> Run {
    let mut command = tokio::process::Command::from(Program::default().command());
    let command = command.args(args).stdin(Stdio::null()).kill_on_drop(true).output();
    let output = tokio::time::timeout(TEST_TIMEOUT, command).await;
    output.expect("the command ends in time").expect("the binary can be started").into()
}
