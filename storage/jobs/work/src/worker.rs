//! A worker: watches the queue, and runs as many attempts as it has slots.

use crate::attempt::{WorkerContext, run_attempt};
use crate::automation::may_work;
use crate::environment::ProgramEnvironment;
use crate::executor::TaskExecutor;
use crate::files;
use crate::job_lease::{JobLeaseCache, LEASE_TTL};
use crate::key_layout::{SPACE, TaskId, WORKERS};
use crate::queue::{ClaimCandidate, TaskQueueMirror};
use crate::roster::WorkerRecord;
use crate::work_dir::WorkerDir;
use client::{Client, Code, Error, Value, WritePrecondition};
use common::btree::CollectBTree;
use common::task::SpawnBoxed;
use service_host::{AutomationPauses, Failure, Host, sleep_aligned};
use service_recipes::{from_json, to_json};
use std::collections::{BTreeSet, HashMap, VecDeque};
use std::convert::Infallible;
use std::path::{Path, PathBuf};
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;
use tokio::sync::{OnceCell, watch};
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, timeout};

/// The delay after a failed request.
const RETRY_DELAY: Duration = Duration::from_millis(500);

/// How long attempts have to stop at shutdown.
const STOP_TIMEOUT: Duration = Duration::from_secs(3);

/// How long a task is not tried again after an attempt to claim it, unless its key changes.
const RECLAIM_DELAY: Duration = Duration::from_secs(5);

/// How often to remove files that no job needs.
const SWEEP_INTERVAL: Duration = Duration::from_secs(300);

/// A worker's settings.
#[derive(Clone, Debug)]
pub struct WorkerConfig {
    /// A unique name, by which tasks can request this worker.
    pub name: String,
    /// How many tasks it runs concurrently.
    pub slots: usize,
    /// Where it creates its own folder, which it removes on exit.
    pub folder: PathBuf,
}

impl WorkerConfig {
    /// Checks that the worker can create its folder.
    ///
    /// # Errors
    /// If the folder cannot be created.
    pub fn check(&self) -> Result<(), Failure> {
        open_worker_dir(&self.folder).map(drop)
    }
}

fn open_worker_dir(folder: &Path) -> Result<WorkerDir, Failure> {
    let opened = WorkerDir::create_worker_dir(folder);
    opened.map_err(|error| format!("cannot make a folder in {}: {error}", folder.display()).into())
}

/// Runs tasks of the kinds for which it has executors, one per slot.
pub struct Worker {
    client: Client,
    config: WorkerConfig,
    hands: Vec<Arc<dyn TaskExecutor>>,
    drain: Duration,
    environment: ProgramEnvironment,
    /// `None` outside the nodes.
    pauses: Option<AutomationPauses>,
}

impl Worker {
    /// A worker with these executors. Of two for the same kind, the later one is used.
    pub fn new(client: &Client, config: WorkerConfig, hands: Vec<Arc<dyn TaskExecutor>>) -> Self {
        let (drain, environment) = (Duration::ZERO, ProgramEnvironment::default());
        Self { client: client.clone(), config, hands, drain, environment, pauses: None }
    }

    /// As [`new`](Self::new), for a worker in the node of `host`.
    pub fn in_node(host: &Host, config: WorkerConfig, executors: Vec<Arc<dyn TaskExecutor>>) -> Self {
        Self { pauses: Some(host.automation_pauses().clone()), ..Self::new(host.client(), config, executors) }
    }

    /// Sets how long attempts may continue after shutdown begins; zero by default. Attempts that still run then are stopped,
    /// and other workers retry their tasks.
    #[must_use]
    pub fn drain(self, drain: Duration) -> Self {
        Self { drain, ..self }
    }

    /// Sets the programs' environment. The default is the worker's own, without its token.
    #[must_use]
    pub fn environment(self, environment: ProgramEnvironment) -> Self {
        Self { environment, ..self }
    }

    /// Runs until `stopping` resolves.
    ///
    /// # Errors
    /// If the worker cannot create its folder, or the cluster rejects it.
    pub async fn run(self, stopping: impl Future<Output = ()>) -> Result<(), Failure> {
        let Self { client, config: WorkerConfig { name, slots, folder }, hands, drain, environment, pauses } =
            self;
        let needs_folder = hands.iter().any(|hand| hand.needs_folder());
        let workshop = needs_folder.then(|| open_worker_dir(&folder)).transpose()?;
        let bench = Arc::new(WorkerContext {
            space: client.space(SPACE),
            client,
            name,
            executors: hands.into_iter().map(|hand| (hand.kind(), hand)).collect_map(),
            queue: TaskQueueMirror::new(),
            leases: JobLeaseCache::default(),
            running: AtomicUsize::new(0),
            value_bytes_max: OnceCell::new(),
            clock: OnceCell::new(),
            work_dir: workshop,
            environment: Arc::new(environment),
            stop: watch::Sender::new(false),
        });
        let mut attempts =
            AttemptPool { context: bench.clone(), running: JoinSet::new(), tried: HashMap::new() };
        let mut stopping = pin!(stopping);
        let refused = tokio::select! {
            error = bench.queue.run_sync_loop(&bench.space) => Some(error),
            error = stay_registered(&bench, slots) => Some(error),
            never = attempts.fill_slots(slots, pauses.as_ref()) => match never {},
            never = sweep_files_periodically(&bench.space, pauses.as_ref()) => match never {},
            never = bench.leases.release_idle() => match never {},
            () = &mut stopping => None,
        };
        if refused.is_none() && !drain.is_zero() && !attempts.running.is_empty() {
            tracing::info!(attempts = attempts.running.len(), "worker waits for its attempts");
            tokio::select! {
                () = attempts.join_all() => {}
                _ = bench.queue.run_sync_loop(&bench.space) => {}
                () = sleep(drain) => {}
            }
        }
        bench.stop.send_replace(true);
        if timeout(STOP_TIMEOUT, attempts.join_all()).await.is_err() {
            tracing::warn!(attempts = attempts.running.len(), "attempts did not end in time");
        }
        refused.map_or(Ok(()), |error| Err(error.into()))
    }
}

/// Periodically removes files that no job needs. Other workers may safely do the same.
async fn sweep_files_periodically(space: &Client, pauses: Option<&AutomationPauses>) -> Infallible {
    loop {
        sleep(SWEEP_INTERVAL).await;
        match files::remove_unused_files(space, pauses).await {
            Ok(()) | Err(Error::Rejected { code: Code::UnknownSpace, .. }) => {}
            Err(error) => tracing::debug!(%error, "cannot remove unused files"),
        }
    }
}

/// Keeps the worker registered while it runs.
async fn stay_registered(bench: &WorkerContext, slots: usize) -> Error {
    let key = format!("{WORKERS}{}", bench.name);
    loop {
        match register_worker(bench, &key, slots).await {
            // No task has ever been submitted.
            Ok(()) | Err(Error::Rejected { code: Code::UnknownSpace | Code::LeaseEnded, .. }) => {}
            Err(error) if error.retryable() || error.outcome() == client::FailureOutcome::Unknown => {
                tracing::debug!(%error, "cannot register the worker; retrying")
            }
            Err(error) => return error,
        }
        sleep(RETRY_DELAY).await;
    }
}

async fn register_worker(bench: &WorkerContext, key: &str, slots: usize) -> Result<(), Error> {
    let space = &bench.space;
    let kinds: BTreeSet<String> = bench.executors.keys().map(|kind| (*kind).to_owned()).collect_set();
    // Check that the space exists before granting a lease.
    space.get(key).await?;
    let mut lease = space.lease_near(key, LEASE_TTL).await?;
    while lease.keep_alive().await.is_ok() {
        let running = Some(bench.running.load(Ordering::Relaxed));
        let badge = WorkerRecord { slots, kinds: kinds.clone(), running, lease: Some(lease.id().0) };
        let found = space.get(key).await?;
        // Another worker may have the same name by mistake. Its key must not move to this lease and expire with it.
        let is_own_and_stale = |found: WorkerRecord| found.lease == badge.lease && found != badge;
        if found.as_ref().is_none_or(|found| from_json(&found.bytes).is_some_and(is_own_and_stale)) {
            let unchanged = space.transaction().when(key, Value::unchanged(found.as_ref()));
            match unchanged.put_leased(key, to_json(&badge), lease.id()).commit().await {
                // The load is only for display: a full cluster that rejects it must not stop the worker.
                Err(error @ Error::Rejected { code: Code::InsufficientStorage, .. }) if found.is_some() => {
                    tracing::debug!(%error, "cannot publish the worker's load");
                }
                written => drop(written?),
            }
        }
        sleep_aligned(LEASE_TTL / 3).await;
    }
    Ok(())
}

/// The attempts in flight.
struct AttemptPool {
    context: Arc<WorkerContext>,
    running: JoinSet<TaskId>,
    tried: HashMap<TaskId, RecentClaimAttempt>,
}

/// A task that this worker has tried to claim, with its key's version at that time.
struct RecentClaimAttempt {
    expect: WritePrecondition,
    /// The task is not tried again before this, unless its key changes; `None` while the attempt is in flight.
    until: Option<Instant>,
}

impl AttemptPool {
    /// Starts attempts whenever slots are free.
    async fn fill_slots(&mut self, slots: usize, pauses: Option<&AutomationPauses>) -> Infallible {
        let mut changes = self.context.queue.subscribe_changes();
        let mut free = VecDeque::new();
        loop {
            let mut idle_time = RECLAIM_DELAY;
            if free.is_empty() && self.running.len() < slots {
                changes.borrow_and_update();
                free = self.claim_candidates();
                if !free.is_empty() && !may_work(&self.context.client, pauses).await {
                    free.clear();
                    idle_time = RETRY_DELAY;
                }
            }
            while self.running.len() < slots
                && let Some(next) = free.pop_front()
            {
                self.start_attempt(next);
            }
            self.context.running.store(self.running.len(), Ordering::Relaxed);
            let is_full = self.running.len() >= slots;
            tokio::select! {
                ended = self.running.join_next(), if !self.running.is_empty() => {
                    self.on_attempt_end(ended.and_then(Result::ok));
                }
                // This cannot fail: the worker owns the queue.
                _ = changes.changed(), if !is_full => free.clear(),
                () = sleep(idle_time), if !is_full => free.clear(),
            }
        }
    }

    /// The tasks to try now.
    fn claim_candidates(&mut self) -> VecDeque<ClaimCandidate> {
        let now = Instant::now();
        self.tried.retain(|_, tried| tried.until.is_none_or(|until| until > now));
        let kinds = self.context.executors.keys().copied().collect_set();
        let mut free = self.context.queue.claim_candidates(&self.context.name, &kinds);
        free.retain(|free| {
            self.tried
                .get(&free.task_id)
                .is_none_or(|tried| tried.until.is_some() && tried.expect != free.expect)
        });
        free
    }

    fn start_attempt(&mut self, free: ClaimCandidate) {
        // Another worker may have claimed it since the list was made.
        if !self.context.queue.is_unclaimed(&free) {
            return;
        }
        self.tried.insert(free.task_id.clone(), RecentClaimAttempt { expect: free.expect, until: None });
        let bench = self.context.clone();
        self.running.spawn_boxed(async move {
            let TaskId { job, name: task } = &free.task_id;
            match run_attempt(&bench, &free).await {
                Ok(()) => {}
                Err(Error::Rejected { code, message }) if code != Code::LeaseEnded => {
                    tracing::warn!(job, task, error = message, "the cluster rejected a write for a task");
                }
                Err(error) => tracing::debug!(job, task, %error, "an attempt failed; another worker will retry the task"),
            }
            free.task_id
        });
    }

    fn on_attempt_end(&mut self, place: Option<TaskId>) {
        match place.and_then(|place| self.tried.get_mut(&place)) {
            // The mirror may not yet show this worker's own writes.
            Some(tried) => tried.until = Some(Instant::now() + RECLAIM_DELAY),
            // A panicked attempt does not return its task's id.
            None => self.tried.clear(),
        }
    }

    /// Waits until all attempts have ended.
    async fn join_all(&mut self) {
        while self.running.join_next().await.is_some() {}
    }
}
