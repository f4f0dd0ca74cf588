//! A process that can be started again and again. It returns errors, for the program `faults`, which must tell a failure of the
//! harness from a violation; tests use a [`Node`](crate::Node), which panics.

use crate::{Program, is_ready, poll, signal};
use std::fs::File;
use std::future::ready;
use std::io;
use std::path::PathBuf;
use std::process::{Child, ExitStatus, Stdio};
use std::time::Duration;

/// Tests count keys, spaces, revisions and syncs, so nodes write nothing by themselves unless their settings say so.
pub const WITHOUT_OWN_TELEMETRY: [(&str, &str); 2] =
    [("FLOTILLA_SERVICES_LOGS_RECORD_OWN", "false"), ("FLOTILLA_SERVICES_METRICS_RECORD_OWN", "false")];

const LOG_LINES_SHOWN: usize = 40;
const POLL_INTERVAL: Duration = Duration::from_millis(20);

/// A subcommand of the binary, running or not. Dropping it kills the process and waits until it is gone.
#[derive(Debug)]
pub struct Process {
    /// What the next start runs.
    pub program: Program,
    /// The arguments of the next start, after the subcommand.
    pub args: Vec<String>,
    subcommand: &'static str,
    log: PathBuf,
    /// Not reaped yet, so its id cannot be another process's.
    child: Option<Child>,
}

impl Process {
    /// A process that is not started yet. Each start appends its standard error to `log`.
    pub fn new(program: Program, subcommand: &'static str, args: Vec<String>, log: PathBuf) -> Self {
        Self { program, args, subcommand, log, child: None }
    }

    /// Such as `server`.
    pub fn subcommand(&self) -> &'static str {
        self.subcommand
    }

    /// The process id, while it [is running](Self::is_running).
    pub fn id(&self) -> Option<u32> {
        self.child.as_ref().map(Child::id)
    }

    /// Whether it was started and no call has seen its exit since.
    pub fn is_running(&self) -> bool {
        self.child.is_some()
    }

    /// Starts it, and does not wait until it answers.
    ///
    /// # Errors
    /// If it is running, or cannot be started.
    pub fn start(&mut self) -> io::Result<()> {
        if self.is_running() {
            return Err(self.error("is running already"));
        }
        let log = File::options().create(true).append(true).open(&self.log)?;
        let mut command = self.program.command();
        command.arg(self.subcommand).args(&self.args).envs(WITHOUT_OWN_TELEMETRY);
        self.child = Some(command.stdin(Stdio::null()).stdout(Stdio::null()).stderr(log).spawn()?);
        Ok(())
    }

    /// Waits until the server is ready at the HTTP address `address`.
    ///
    /// # Errors
    /// If it exits or takes longer than `timeout`; the error includes the end of the log.
    pub async fn ready(&mut self, address: &str, timeout: Duration) -> io::Result<()> {
        let exit = tokio::select! {
            Some(()) = poll(timeout, POLL_INTERVAL, || async { is_ready(address).await.then_some(()) }) => return Ok(()),
            exit = self.wait(timeout) => exit?,
        };
        let what = match exit {
            Some(status) => format!("ended with {status} before it was ready"),
            None => format!("is not ready within {timeout:?}"),
        };
        Err(self.error(&format!("{what}:\n{}", self.log_end())))
    }

    /// Sends the signal called `name`, as in `TERM`.
    ///
    /// # Errors
    /// If it is not running.
    pub fn signal(&self, name: &str) -> io::Result<()> {
        signal(self.child.as_ref().ok_or_else(|| self.error("is not running"))?, name)
    }

    /// Sends SIGKILL if it is running; [`wait`](Self::wait) waits for the exit.
    ///
    /// # Errors
    /// If the system refuses.
    pub fn begin_kill(&mut self) -> io::Result<()> {
        self.child.as_mut().map_or(Ok(()), Child::kill)
    }

    /// The exit status, if it has exited since the last call.
    ///
    /// # Errors
    /// If the system refuses.
    pub fn try_wait(&mut self) -> io::Result<Option<ExitStatus>> {
        let status = self.child.as_mut().map_or(Ok(None), Child::try_wait)?;
        self.child.take_if(|_| status.is_some());
        Ok(status)
    }

    /// Waits for the exit; `None` if it is not running or takes longer than `timeout`.
    ///
    /// # Errors
    /// If the system refuses.
    pub async fn wait(&mut self, timeout: Duration) -> io::Result<Option<ExitStatus>> {
        if !self.is_running() {
            return Ok(None);
        }
        poll(timeout, POLL_INTERVAL, || ready(self.try_wait().transpose())).await.transpose()
    }

    /// The log of all its starts.
    pub fn log(&self) -> String {
        String::from_utf8_lossy(&std::fs::read(&self.log).unwrap_or_default()).into_owned()
    }

    /// The log's last lines.
    pub fn log_end(&self) -> String {
        let log = self.log();
        let lines: Vec<&str> = log.lines().collect();
        lines[lines.len().saturating_sub(LOG_LINES_SHOWN)..].join("\n")
    }

    fn error(&self, what: &str) -> io::Error {
        io::Error::other(format!("the {} that logs to {} {what}", self.subcommand, self.log.display()))
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        if let Some(mut child) = self.child.take() {
            // Gone before its directory, its disk and its network are.
            child.kill().and_then(|()| child.wait()).expect("a child of ours can be killed and waited for");
        }
    }
}
