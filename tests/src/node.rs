//! One process of the binary, which tests start, query, kill, stop and restart.

use crate::{binary, eventually, http};
use serde_json::Value;
use std::fs::{File, OpenOptions};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, ExitStatus, Stdio};

/// How much of a log is shown when a test fails.
const LOG_LINES_SHOWN: usize = 40;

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

/// Runs `flotilla` with `args` to its end.
///
/// # Panics
/// If it cannot be started, or does not end within [`TEST_TIMEOUT`](crate::TEST_TIMEOUT); it is killed then.
pub async fn run<S: AsRef<std::ffi::OsStr>>(args: impl IntoIterator<Item = S>) -> Run {
    let mut command = tokio::process::Command::from(command(binary()));
    let command = command.args(args).stdin(Stdio::null()).kill_on_drop(true).output();
    let output = tokio::time::timeout(crate::TEST_TIMEOUT, command).await;
    let output = output.expect("the command ends in time").expect("the binary can be started");
    let stderr = String::from_utf8_lossy(&output.stderr).into_owned();
    Run { status: output.status, stdout: output.stdout, stderr }
}

/// The binary, or another program, with nothing of the surrounding environment that could change what it
/// does.
fn command(program: &Path) -> Command {
    let mut command = Command::new(program);
    for (name, _) in std::env::vars_os() {
        if name.to_string_lossy().starts_with("FLOTILLA_") {
            command.env_remove(name);
        }
    }
    command
}

/// Tests count keys, spaces, log entries and syncs, so nodes write nothing by themselves unless a test's settings say so.
pub const WITHOUT_OWN_TELEMETRY: [(&str, &str); 2] =
    [("FLOTILLA_SERVICES_LOGS_RECORD_OWN", "false"), ("FLOTILLA_SERVICES_METRICS_RECORD_OWN", "false")];

/// A `flotilla server`, running or not. Dropping it kills the process and waits until it is gone.
#[derive(Debug)]
pub struct Node {
    id: u64,
    args: Vec<String>,
    http: String,
    log: PathBuf,
    program: Program,
    child: Option<Child>,
}

/// What is run as a node.
#[derive(Clone, Debug, Default)]
pub struct Program {
    /// Where it is; `None` for [`binary`].
    pub path: Option<PathBuf>,
    /// Variables of its environment.
    pub environment: Vec<(String, String)>,
    /// A hard limit on its open files and sockets, if any.
    pub files_max: Option<u32>,
}

impl Node {
    /// A node that is not started yet. `args` follow `flotilla server`; the log is added to `log`.
    pub fn new(id: u64, args: Vec<String>, http: String, log: PathBuf) -> Self {
        Self { id, args, http, log, program: Program::default(), child: None }
    }

    /// The same node, run by `program`.
    #[must_use]
    pub fn run_by(mut self, program: Program) -> Self {
        self.program = program;
        self
    }

    /// Replaces the node's program from its next start.
    pub fn exchange(&mut self, program: Program) {
        self.program = program;
    }

    /// Gives it another setting, `field=value`, from its next start on.
    pub fn set(&mut self, setting: &str) {
        self.args.extend(["--set".to_owned(), setting.to_owned()]);
    }

    /// Gives it another HTTP address from its next start on.
    pub(crate) fn set_http(&mut self, address: String) {
        self.set(&format!("http_listen={address}"));
        self.http = address;
    }

    /// Its id.
    pub fn id(&self) -> u64 {
        self.id
    }

    /// Where it answers HTTP, `host:port`.
    pub fn http(&self) -> &str {
        &self.http
    }

    /// Whether it was started and not ended since by us.
    pub fn is_running(&self) -> bool {
        self.child.is_some()
    }

    /// The id of its process.
    ///
    /// # Panics
    /// If it does not run.
    pub fn process_id(&self) -> u32 {
        self.child.as_ref().expect("only a running node has a process").id()
    }

    /// Starts the process; does not wait for it to answer.
    ///
    /// # Panics
    /// If it runs already or cannot be started.
    pub fn start(&mut self) {
        assert!(self.child.is_none(), "n{} runs already", self.id);
        let log = open_log(&self.log);
        let path = self.program.path.as_deref().unwrap_or_else(|| binary());
        let mut program = match self.program.files_max {
            None => command(path),
            Some(files) => {
                let mut shell = command(Path::new("sh"));
                shell.args(["-c", r#"ulimit -n "$0" && exec "$@""#, &files.to_string()]).arg(path);
                shell
            }
        };
        let started = program
            .arg("server")
            .args(&self.args)
            .envs(WITHOUT_OWN_TELEMETRY)
            .envs(self.program.environment.iter().map(|(name, value)| (name, value)))
            .stdin(Stdio::null())
            .stdout(Stdio::null())
            .stderr(log)
            .spawn();
        self.child = Some(started.expect("the binary can be started"));
    }

    /// SIGKILL, and waits until the process is gone: as a power failure, except that the system's cache survives.
    ///
    /// # Panics
    /// If it does not run.
    pub async fn kill(&mut self) {
        self.begin_kill();
        self.ended().await;
    }

    /// Sends SIGKILL; [`ended`](Self::ended) waits for the end.
    ///
    /// # Panics
    /// If it does not run.
    pub fn begin_kill(&mut self) {
        let child = self.child.as_mut().expect("only a running node can be killed");
        child.kill().expect("a child of ours can be killed");
    }

    /// SIGTERM, and waits for the end.
    ///
    /// # Panics
    /// If it does not run, or takes longer than [`TEST_TIMEOUT`](crate::TEST_TIMEOUT).
    pub async fn stop(&mut self) -> ExitStatus {
        self.signal("TERM");
        self.ended().await
    }

    /// Sends the signal called `name`, as in `TERM`.
    ///
    /// # Panics
    /// If it does not run.
    pub fn signal(&self, name: &str) {
        let child = self.child.as_ref().expect("only a running node takes signals");
        // The child has not been reaped, so its process id cannot have been reused.
        let sent = Command::new("kill").args([&format!("-{name}"), &child.id().to_string()]).status();
        assert!(sent.expect("kill can be started").success(), "SIG{name} could not be sent to n{}", self.id);
    }

    /// Waits until the process ends by itself.
    ///
    /// # Panics
    /// If it does not run, or takes longer than [`TEST_TIMEOUT`](crate::TEST_TIMEOUT).
    pub async fn ended(&mut self) -> ExitStatus {
        let child = self.child.as_mut().expect("only a running node can end");
        let status = eventually(&format!("n{} has ended", self.id), || {
            std::future::ready(child.try_wait().expect("a child of ours can be waited for"))
        })
        .await;
        self.child = None;
        status
    }

    /// What `GET path` answers as JSON with status 200; `None` for anything else.
    pub async fn get_json(&self, path: &str) -> Option<Value> {
        let response = http().get(format!("http://{}{path}", self.http)).send().await.ok()?;
        match response.status().as_u16() {
            200 => serde_json::from_slice(&response.bytes().await.ok()?).ok(),
            _ => None,
        }
    }

    /// Waits until it answers that it is ready.
    ///
    /// # Panics
    /// If it is not ready in time, or its process ended meanwhile.
    pub async fn ready(&mut self) {
        let url = format!("http://{}/readyz", self.http);
        let (id, child, log) = (self.id, &mut self.child, &self.log);
        eventually(&format!("n{id} is ready"), || {
            let ended = child.as_mut().and_then(|child| child.try_wait().ok().flatten());
            assert!(ended.is_none(), "n{id} ended with {ended:?} while it was waited for:\n{}", log_end(log));
            let look = http().get(&url).send();
            async { look.await.ok().filter(|response| response.status().is_success()).map(drop) }
        })
        .await;
    }

    /// The whole log since the node was made.
    pub fn log(&self) -> String {
        std::fs::read_to_string(&self.log).unwrap_or_default()
    }

    /// The log's last lines.
    pub fn log_end(&self) -> String {
        log_end(&self.log)
    }
}

impl Drop for Node {
    fn drop(&mut self) {
        if let Some(mut child) = self.child.take() {
            // Gone before its directory is removed.
            child.kill().and_then(|()| child.wait()).expect("a child of ours can be killed and waited for");
        }
    }
}

fn open_log(path: &Path) -> File {
    OpenOptions::new()
        .create(true)
        .append(true)
        .open(path)
        .expect("the log lies in a directory of the test's own")
}

fn log_end(path: &Path) -> String {
    let log = std::fs::read_to_string(path).unwrap_or_default();
    let lines: Vec<&str> = log.lines().collect();
    lines[lines.len().saturating_sub(LOG_LINES_SHOWN)..].join("\n")
}
