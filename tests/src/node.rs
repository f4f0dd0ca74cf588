//! A test's server, which it starts, queries, kills, stops and restarts. Whatever goes wrong fails the test.

use crate::founding::FoundingRequest;
use crate::{Process, Program, TEST_TIMEOUT, get_json};
use serde_json::Value;
use std::path::PathBuf;
use std::process::ExitStatus;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

/// A `flotilla server`, running or not. Dropping it kills the process and waits until it is gone.
#[derive(Debug)]
pub struct Node {
    id: u64,
    http: String,
    token: Option<String>,
    process: Process,
    /// Whether its next start asks it to found its cluster.
    is_unfounded: bool,
    /// Set while the request of an earlier start is repeated.
    is_founding: Arc<AtomicBool>,
}

impl Node {
    /// A node that is not started yet. `args` follow `flotilla server`; the log is added to `log`. If it has `members`, it is asked to
    /// found their cluster from its first start until that has happened, and never again.
    pub fn new(id: u64, args: Vec<String>, http: String, log: PathBuf) -> Self {
        let process = Process::new(Program::default(), "server", args, log);
        Self { id, http, token: None, process, is_unfounded: true, is_founding: Arc::default() }
    }

    /// Sets whether it is asked to found a cluster from its next start on, as a new node is.
    pub fn set_founding(&mut self, is_asked: bool) {
        self.is_founding.store(false, Ordering::Relaxed);
        self.is_founding = Arc::default();
        self.is_unfounded = is_asked;
    }

    /// The same node, run by `program`.
    #[must_use]
    pub fn run_by(mut self, program: Program) -> Self {
        self.exchange(program);
        self
    }

    /// Replaces the node's program from its next start.
    pub fn exchange(&mut self, program: Program) {
        self.process.program = program;
    }

    /// Gives it another setting, `field=value`, from its next start on.
    pub fn set(&mut self, setting: &str) {
        self.process.args.extend(["--set".to_owned(), setting.to_owned()]);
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
        self.process.is_running()
    }

    /// The id of its process.
    ///
    /// # Panics
    /// If it does not run.
    pub fn process_id(&self) -> u32 {
        self.process.id().expect("only a running node has a process")
    }

    /// The most memory that the node has taken, without the pages of its program, which the limit does not count.
    ///
    /// # Panics
    /// If it does not run.
    pub fn peak_memory_bytes(&self) -> u64 {
        let status =
            std::fs::read_to_string(format!("/proc/{}/status", self.process_id())).expect("the node runs");
        let kib = |name: &str| {
            let field = status.lines().find_map(|line| line.strip_prefix(name)?.strip_suffix("kB"));
            field.and_then(|field| field.trim().parse::<u64>().ok()).expect("the kernel reports memory")
        };
        (kib("VmHWM:") - kib("RssFile:")) << 10
    }

    /// Starts the process; does not wait for it to answer.
    ///
    /// # Panics
    /// If it runs already or cannot be started.
    pub fn start(&mut self) {
        self.process.start().expect("the binary can be started");
        // Its address and settings may have changed since a request that is still repeated.
        let is_asked = self.is_unfounded || self.is_founding.load(Ordering::Relaxed);
        self.set_founding(false);
        if let Some(request) =
            FoundingRequest::for_server(&self.http, &self.process.args).filter(|_| is_asked)
        {
            self.is_founding.store(true, Ordering::Relaxed);
            request.spawn(self.is_founding.clone());
        }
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
        assert!(self.is_running(), "only a running node can be killed");
        self.process.begin_kill().expect("a child of ours can be killed");
    }

    /// SIGTERM, and waits for the end.
    ///
    /// # Panics
    /// If it does not run, or takes longer than [`TEST_TIMEOUT`].
    pub async fn stop(&mut self) -> ExitStatus {
        self.signal("TERM");
        self.ended().await
    }

    /// Sends the signal called `name`, as in `TERM`.
    ///
    /// # Panics
    /// If it does not run.
    pub fn signal(&self, name: &str) {
        self.process.signal(name).expect("a running node takes signals");
    }

    /// Waits until the process ends by itself.
    ///
    /// # Panics
    /// If it does not run, or takes longer than [`TEST_TIMEOUT`].
    pub async fn ended(&mut self) -> ExitStatus {
        let status = self.process.wait(TEST_TIMEOUT).await.expect("a child of ours can be waited for");
        status.unwrap_or_else(|| panic!("n{} was not running, or has not ended in time", self.id))
    }

    /// Sends `token` with the requests for this node's status.
    pub fn inspect_with(&mut self, token: &str) {
        self.token = Some(token.to_owned());
    }

    /// What `GET path` answers as JSON with status 200; `None` for anything else.
    pub async fn get_json(&self, path: &str) -> Option<Value> {
        let login = self.token.as_ref().map(|token| format!("any:{token}@")).unwrap_or_default();
        get_json(&format!("{login}{}", self.http), path).await
    }

    /// The status of its replica of `group`, if it answers and has one.
    pub async fn replica(&self, group: u64) -> Option<Value> {
        let status = self.get_json("/v1/status").await?;
        status["groups"].as_array()?.iter().find(|replica| replica["id"] == group).cloned()
    }

    /// Waits until it answers that it is ready.
    ///
    /// # Panics
    /// If it is not ready in time, or its process ended meanwhile.
    pub async fn ready(&mut self) {
        if let Err(error) = self.process.ready(&self.http, TEST_TIMEOUT).await {
            panic!("n{}: {error}", self.id);
        }
        self.set_founding(false);
    }

    /// The whole log since the node was made.
    pub fn log(&self) -> String {
        self.process.log()
    }

    /// The log's last lines.
    pub fn log_end(&self) -> String {
        self.process.log_end()
    }
}

impl Drop for Node {
    fn drop(&mut self) {
        self.set_founding(false);
    }
}
