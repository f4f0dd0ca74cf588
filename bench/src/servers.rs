//! Server processes that a benchmark starts and always stops: at its end, after an error or after a signal.
//!
//! Each has its own process group, so Ctrl-C reaches only this process, which then stops them. Only SIGKILL to this process
//! orphans them.

use crate::cleanup::BenchOutcome;
use anyhow::{Context, Result, bail, ensure};
use rustix::process::{Pid, Signal, kill_process};
use std::ffi::OsString;
use std::fs::File;
use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::time::Duration;
use tokio::process::{Child, Command};
use tokio::time::{Instant, sleep, timeout, timeout_at};

/// How long servers may take to exit after SIGTERM and after SIGKILL.
const STOP_TIME: Duration = Duration::from_secs(10);
const KILL_TIME: Duration = Duration::from_secs(10);

/// How long servers that hold nothing yet may take until they answer.
pub(crate) const START_TIME: Duration = Duration::from_secs(60);

/// The timeout and the interval of readiness polls.
const POLL_TIMEOUT: Duration = Duration::from_secs(5);
const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// How much of a server's log is shown when it ended.
const LOG_LINES: usize = 5;

/// A program to start.
#[derive(Debug)]
pub(crate) struct ServerCommand<'a> {
    /// The server's name in messages, and its log's.
    pub(crate) name: String,
    pub(crate) path: &'a Path,
    pub(crate) arguments: Vec<OsString>,
    /// The hint to show if the program is missing.
    pub(crate) advice: &'a str,
}

#[derive(Debug)]
struct ServerProcess {
    name: String,
    child: Child,
    log: PathBuf,
}

impl ServerProcess {
    /// The last lines of its log.
    fn log_tail(&self) -> String {
        let log = std::fs::read_to_string(&self.log).unwrap_or_else(|error| error.to_string());
        let lines: Vec<&str> = log.lines().collect();
        lines[lines.len().saturating_sub(LOG_LINES)..].join("\n  ")
    }
}

/// The processes that were started so far. [`run_then_stop`](Self::run_then_stop) ends them; dropping kills them.
#[derive(Debug)]
pub(crate) struct ServerProcesses {
    running: Vec<ServerProcess>,
    /// Where their logs and their data are written.
    pub(crate) dir: PathBuf,
}

impl ServerProcesses {
    pub(crate) fn new(dir: &Path) -> Self {
        Self { running: Vec::new(), dir: dir.to_owned() }
    }

    /// Creates a directory for servers' data.
    pub(crate) fn create_dir(&self, name: &str) -> Result<PathBuf> {
        let data = self.dir.join(name);
        std::fs::create_dir(&data).with_context(|| format!("cannot make {}", data.display()))?;
        Ok(data)
    }

    /// Starts a process and returns its pid.
    ///
    /// # Errors
    /// There is no such program, or it cannot be started.
    pub(crate) fn start(&mut self, program: ServerCommand<'_>) -> Result<u32> {
        let ServerCommand { name, path, arguments, advice } = program;
        let log = self.dir.join(format!("{name}.log"));
        // One that is started again goes on in the same log.
        let output = File::options().create(true).append(true).open(&log);
        let output = output.with_context(|| format!("cannot write {}", log.display()))?;
        let child = Command::new(path)
            .args(arguments)
            .stdin(Stdio::null())
            .stdout(output.try_clone()?)
            .stderr(output)
            .process_group(0)
            .kill_on_drop(true)
            .spawn()
            .with_context(|| format!("cannot start {}: {advice}", path.display()))?;
        let pid = child.id().context("a process that was just started has a number")?;
        self.running.push(ServerProcess { name, child, log });
        Ok(pid)
    }

    /// Polls `answer` until it succeeds.
    ///
    /// # Errors
    /// A server exited, or the timeout passed; includes the last error of `answer`.
    pub(crate) async fn poll_until<T>(
        &mut self,
        what: &str,
        time: Duration,
        answer: impl AsyncFn() -> Result<T>,
    ) -> Result<T> {
        let began = Instant::now();
        loop {
            self.check_running()?;
            let missing = match timeout(POLL_TIMEOUT, answer()).await {
                Ok(Ok(found)) => return Ok(found),
                Ok(Err(error)) => error,
                Err(_) => anyhow::anyhow!("no answer"),
            };
            if began.elapsed() >= time {
                return Err(missing.context(format!("{what}: not within {} s", time.as_secs())));
            }
            sleep(POLL_INTERVAL).await;
        }
    }

    /// An error where a server has ended by itself, with the end of its log.
    pub(crate) fn check_running(&mut self) -> Result<()> {
        for server in &mut self.running {
            if let Some(status) = server.child.try_wait().context("cannot look after a server")? {
                let end = server.log_tail();
                bail!("{} ended by itself, {status}; the end of its log:\n  {end}", server.name);
            }
        }
        Ok(())
    }

    /// Stops one server with SIGTERM and waits for it to exit.
    ///
    /// # Errors
    /// The server does not exit in time, or exits with a failure status.
    pub(crate) async fn stop(&mut self, pid: u32) -> Result<()> {
        let index = self.position(pid)?;
        let ServerProcess { name, child, .. } = &mut self.running[index];
        send_signal(child, Signal::TERM).with_context(|| format!("cannot stop {name}"))?;
        let ended = timeout(STOP_TIME, child.wait()).await.ok();
        let status = ended
            .with_context(|| format!("{name} is still there {} s after SIGTERM", STOP_TIME.as_secs()))??;
        let server = self.running.remove(index);
        let (name, end) = (&server.name, server.log_tail());
        ensure!(
            status.success(),
            "{name} was asked to stop and exited with {status}; the end of its log:\n  {end}"
        );
        Ok(())
    }

    /// Sends SIGHUP so that a server reloads its configuration.
    ///
    /// # Errors
    /// It does not run.
    pub(crate) fn reload(&self, pid: u32) -> Result<()> {
        let ServerProcess { name, child, .. } = &self.running[self.position(pid)?];
        send_signal(child, Signal::HUP).with_context(|| format!("cannot send SIGHUP to {name}"))
    }

    /// The log file of a server, shared with earlier processes of the same name.
    ///
    /// # Errors
    /// It does not run.
    pub(crate) fn log_path(&self, pid: u32) -> Result<PathBuf> {
        Ok(self.running[self.position(pid)?].log.clone())
    }

    fn position(&self, pid: u32) -> Result<usize> {
        let position = self.running.iter().position(|server| server.child.id() == Some(pid));
        position.with_context(|| format!("process {pid} is no server that runs"))
    }

    /// Runs `work` until it finishes, fails or `stop` yields a signal, then stops the servers.
    ///
    /// # Errors
    /// The error of `work`, or else of stopping the servers.
    pub(crate) async fn run_then_stop<S>(
        mut self,
        work: impl AsyncFnOnce(&mut Self) -> Result<()>,
        stop: impl Future<Output = S>,
    ) -> Result<BenchOutcome<S>> {
        let ended = tokio::select! {
            // Work that is done counts, even if a signal comes at the same moment.
            biased;
            done = work(&mut self) => done.map(|()| BenchOutcome::Measured),
            signal = stop => Ok(BenchOutcome::Stopped(signal)),
        };
        let stopped = self.stop_all(STOP_TIME).await;
        ended.and_then(|ended| stopped.map(|()| ended))
    }

    /// SIGKILL to all, as when the power goes. Returns once all are gone; others can be started then.
    ///
    /// # Errors
    /// One could not be ended.
    pub(crate) async fn kill_all(&mut self) -> Result<()> {
        for ServerProcess { name, child, .. } in &mut self.running {
            child.start_kill().with_context(|| format!("cannot kill {name}"))?;
        }
        // A server that may still run stays on the list: a signal may come between any two.
        for ServerProcess { name, child, .. } in &mut self.running {
            kill(child).await.with_context(|| format!("cannot end {name}"))?;
        }
        self.running.clear();
        Ok(())
    }

    /// SIGTERM to all; SIGKILL to those that have not ended in time. Returns once all are gone.
    ///
    /// # Errors
    /// A server could not be stopped; the others are still stopped.
    async fn stop_all(mut self, time: Duration) -> Result<()> {
        let mut result = Ok(());
        for server in &self.running {
            let signaled = send_signal(&server.child, Signal::TERM);
            result = result.and(signaled.with_context(|| format!("cannot stop {}", server.name)));
        }
        let until = Instant::now() + time;
        for ServerProcess { name, child, .. } in &mut self.running {
            let ended = match timeout_at(until, child.wait()).await {
                Ok(ended) => ended.map(drop).context("its end is not known"),
                Err(_) => kill(child).await,
            };
            result = result.and(ended.with_context(|| format!("cannot end {name}")));
        }
        result
    }
}

/// SIGKILL, and waits until it is gone.
async fn kill(child: &mut Child) -> Result<()> {
    let killed = timeout(KILL_TIME, child.kill()).await.ok();
    Ok(killed.with_context(|| format!("it is still there {} s after SIGKILL", KILL_TIME.as_secs()))??)
}

/// Sends a signal unless the process has been reaped, so that a reused pid is never signalled.
fn send_signal(child: &Child, signal: Signal) -> Result<()> {
    let Some(pid) = child.id() else { return Ok(()) };
    let pid = Pid::from_raw(i32::try_from(pid)?).context("a process has a number above 0")?;
    Ok(kill_process(pid, signal)?)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn stand_in(name: &str, program: &'static str, arguments: &[&str]) -> ServerCommand<'static> {
        let arguments = arguments.iter().map(Into::into).collect();
        ServerCommand { name: name.into(), path: Path::new(program), arguments, advice: "install it" }
    }

    fn runs(pid: u32) -> bool {
        Path::new(&format!("/proc/{pid}")).exists()
    }

    /// However the work ends, the servers that it started are gone afterwards.
    #[tokio::test]
    async fn servers_end_with_the_work() {
        let logs = tempfile::tempdir().expect("a directory");
        for (fails, stopped) in [(false, false), (true, false), (false, true)] {
            let mut started = 0;
            let work = async |servers: &mut ServerProcesses| {
                started = servers.start(stand_in("server", "sleep", &["600"]))?;
                if stopped {
                    std::future::pending::<()>().await;
                }
                if fails { bail!("an operation failed") } else { Ok(()) }
            };
            let stop = async {
                match stopped {
                    true => "SIGINT",
                    false => std::future::pending().await,
                }
            };
            let ended = ServerProcesses::new(logs.path()).run_then_stop(work, stop).await;
            assert!(started > 0 && !runs(started));
            match (fails, stopped) {
                (true, _) => assert_eq!(ended.expect_err("it failed").to_string(), "an operation failed"),
                (_, true) => assert_eq!(ended.expect("it was stopped"), BenchOutcome::Stopped("SIGINT")),
                _ => assert_eq!(ended.expect("it was done"), BenchOutcome::Measured),
            }
        }
    }

    /// All servers are gone once they were ended, also one that does not listen to SIGTERM.
    #[tokio::test]
    async fn all_are_ended() {
        let logs = tempfile::tempdir().expect("a directory");
        let mut servers = ServerProcesses::new(logs.path());
        let ready = logs.path().join("ready");
        let deaf = format!("trap '' TERM; touch {}; exec sleep 600", ready.display());
        let deaf = servers.start(stand_in("deaf", "sh", &["-c", &deaf])).expect("it starts");
        let meek = servers.start(stand_in("meek", "sleep", &["600"])).expect("it starts");
        let is_ready = async || ready.exists().then_some(()).context("it is not there yet");
        while is_ready().await.is_err() {
            tokio::task::yield_now().await;
        }
        assert!(runs(deaf) && runs(meek));
        servers.stop_all(Duration::ZERO).await.expect("all can be ended");
        assert!(!runs(deaf) && !runs(meek));
    }

    /// Servers that were killed are gone, are not missed, and can be started again.
    #[tokio::test]
    async fn killed_ones_are_not_missed() {
        let logs = tempfile::tempdir().expect("a directory");
        let mut servers = ServerProcesses::new(logs.path());
        for _ in 0..2 {
            let started = ["one", "other"]
                .map(|name| servers.start(stand_in(name, "sleep", &["600"])).expect("it starts"));
            servers.check_running().expect("both run");
            servers.kill_all().await.expect("both can be killed");
            assert!(started.into_iter().all(|pid| !runs(pid)));
            servers.check_running().expect("none is missed");
        }
        servers.stop_all(STOP_TIME).await.expect("nothing is left");
    }

    /// A server that is stopped is gone and not missed, the others go on, and one that does not end well is named.
    #[tokio::test]
    async fn one_is_stopped() {
        let logs = tempfile::tempdir().expect("a directory");
        let mut servers = ServerProcesses::new(logs.path());
        let polite = "trap 'echo told; exit $0' TERM; echo ready; while :; do sleep 0.01; done";
        let mut start =
            |name, code| servers.start(stand_in(name, "sh", &["-c", polite, code])).expect("it starts");
        let (well, ill, other) = (start("well", "0"), start("ill", "3"), start("other", "0"));
        for pid in [well, ill] {
            let log = servers.log_path(pid).expect("it runs");
            while !std::fs::read_to_string(&log).expect("its log").contains("ready") {
                tokio::task::yield_now().await;
            }
        }
        servers.stop(well).await.expect("it ends as it should");
        let why = servers.stop(ill).await.expect_err("it ends with 3").to_string();
        assert!(
            why.contains("ill was asked to stop and exited with exit status: 3") && why.contains("told"),
            "{why}"
        );
        assert!(!runs(well) && !runs(ill) && runs(other));
        servers.check_running().expect("none is missed");
        assert!(
            servers.stop(well).await.is_err()
                && servers.log_path(well).is_err()
                && servers.reload(well).is_err()
        );
        servers.stop_all(STOP_TIME).await.expect("nothing is left");
    }

    /// A server that ends by itself is noticed, with the end of its log.
    #[tokio::test]
    async fn an_end_is_noticed() {
        let logs = tempfile::tempdir().expect("a directory");
        let mut servers = ServerProcesses::new(logs.path());
        servers.start(stand_in("short", "sh", &["-c", "echo out of luck; exit 3"])).expect("it starts");
        let why = loop {
            match servers.check_running() {
                Ok(()) => tokio::task::yield_now().await,
                Err(why) => break why.to_string(),
            }
        };
        assert!(
            why.contains("short ended by itself, exit status: 3") && why.contains("out of luck"),
            "{why}"
        );
        let hangs = async || -> Result<()> { std::future::pending().await };
        let never = servers.poll_until("an answer", START_TIME, hangs).await;
        assert!(never.is_err());
        servers.stop_all(STOP_TIME).await.expect("nothing is left");
    }

    /// Polling times out, and the error includes the last failure.
    #[tokio::test(start_paused = true)]
    async fn waiting_is_bounded() {
        let logs = tempfile::tempdir().expect("a directory");
        let mut servers = ServerProcesses::new(logs.path());
        let fails = async || -> Result<()> { bail!("no quorum") };
        let never = servers.poll_until("a leader", START_TIME, fails).await;
        assert_eq!(format!("{:#}", never.expect_err("never")), "a leader: not within 60 s: no quorum");
        let hangs = async || -> Result<()> { std::future::pending().await };
        let hung = servers.poll_until("a leader", START_TIME, hangs).await;
        assert_eq!(format!("{:#}", hung.expect_err("never")), "a leader: not within 60 s: no answer");
    }

    /// A program that is missing is an error that says what to do.
    #[tokio::test]
    async fn missing_programs() {
        let logs = tempfile::tempdir().expect("a directory");
        let mut servers = ServerProcesses::new(logs.path());
        let missing = servers.start(stand_in("none", "/nowhere/etcd", &[])).expect_err("no such program");
        assert_eq!(missing.to_string(), "cannot start /nowhere/etcd: install it");
    }
}
