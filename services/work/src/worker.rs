//! A worker: follows what waits, and has as many attempts under way as it has slots.

use crate::SPACE;
use crate::attempt::{Bench, attempt};
use crate::environment::Environment;
use crate::files;
use crate::hand::Hand;
use crate::laying::Workshop;
use crate::names::{Place, WORKERS};
use crate::queue::{Free, Queue};
use crate::roster::WorkerRecord;
use crate::tenure::{LEASE_TIME, Tenures};
use client::{Client, Code, Error, Expect, Value};
use service_host::Failure;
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

/// The pause after a question that was not answered.
const PAUSE: Duration = Duration::from_millis(500);

/// How long attempts have to end once the worker does.
const STOP_TIME: Duration = Duration::from_secs(3);

/// How long what was tried in vain is left alone, unless something is heard of it.
const PATIENCE: Duration = Duration::from_secs(5);

/// How often files are looked for that no job needs.
const SWEEP_PACE: Duration = Duration::from_secs(300);

/// What a worker is.
#[derive(Clone, Debug)]
pub struct WorkerConfig {
    /// Its name, which orders may ask for: no other worker should have it.
    pub name: String,
    /// How many tasks it does at the same time.
    pub slots: usize,
    /// Where it makes a folder of its own, which it removes when it ends.
    pub folder: PathBuf,
}

impl WorkerConfig {
    /// Looks whether there is a place to work in.
    ///
    /// # Errors
    /// Where no folder can be made there.
    pub fn check(&self) -> Result<(), Failure> {
        workshop(&self.folder).map(drop)
    }
}

fn workshop(folder: &Path) -> Result<Workshop, Failure> {
    let opened = Workshop::open(folder);
    opened.map_err(|error| format!("cannot make a folder in {}: {error}", folder.display()).into())
}

/// Does tasks, as many at a time as it has slots, of the kinds for which it has hands.
pub struct Worker {
    client: Client,
    config: WorkerConfig,
    hands: Vec<Arc<dyn Hand>>,
    drain: Duration,
    environment: Environment,
}

impl Worker {
    /// A worker with hands. Of two for the same kind, the later one is used.
    pub fn new(client: &Client, config: WorkerConfig, hands: Vec<Arc<dyn Hand>>) -> Self {
        let (drain, environment) = (Duration::ZERO, Environment::default());
        Self { client: client.clone(), config, hands, drain, environment }
    }

    /// How long attempts may go on once the worker is to stop. Those that have not ended then are told to, and their tasks are for
    /// other workers. None unless this is called.
    #[must_use]
    pub fn drain(self, drain: Duration) -> Self {
        Self { drain, ..self }
    }

    /// What programs find in their environment. It is the worker's own but for its token unless this is called.
    #[must_use]
    pub fn environment(self, environment: Environment) -> Self {
        Self { environment, ..self }
    }

    /// Works until `stopping` resolves.
    ///
    /// # Errors
    /// Where there is no folder to work in, or the cluster refuses it.
    pub async fn run(self, stopping: impl Future<Output = ()>) -> Result<(), Failure> {
        let Self { client, config: WorkerConfig { name, slots, folder }, hands, drain, environment } = self;
        let needs_folder = hands.iter().any(|hand| hand.needs_folder());
        let workshop = needs_folder.then(|| workshop(&folder)).transpose()?;
        let bench = Arc::new(Bench {
            space: client.space(SPACE),
            client,
            name,
            hands: hands.into_iter().map(|hand| (hand.kind(), hand)).collect(),
            queue: Queue::new(),
            tenures: Tenures::default(),
            running: AtomicUsize::new(0),
            value_bytes_max: OnceCell::new(),
            clock: OnceCell::new(),
            workshop,
            environment: Arc::new(environment),
            stop: watch::Sender::new(false),
        });
        let mut attempts = Attempts { bench: bench.clone(), running: JoinSet::new(), tried: HashMap::new() };
        let mut stopping = pin!(stopping);
        let refused = tokio::select! {
            error = bench.queue.follow(&bench.space) => Some(error),
            error = be_known(&bench, slots) => Some(error),
            never = attempts.go_on(slots) => match never {},
            never = sweep(&bench.space) => match never {},
            never = bench.tenures.let_go() => match never {},
            () = &mut stopping => None,
        };
        if refused.is_none() && !drain.is_zero() && !attempts.running.is_empty() {
            tracing::info!(attempts = attempts.running.len(), "worker waits for its attempts");
            tokio::select! {
                () = attempts.end() => {}
                _ = bench.queue.follow(&bench.space) => {}
                () = sleep(drain) => {}
            }
        }
        bench.stop.send_replace(true);
        if timeout(STOP_TIME, attempts.end()).await.is_err() {
            tracing::warn!(attempts = attempts.running.len(), "attempts did not end in time");
        }
        refused.map_or(Ok(()), |error| Err(error.into()))
    }
}

/// Removes files that no job needs, now and then. Other workers do the same, which does no harm.
async fn sweep(space: &Client) -> Infallible {
    loop {
        sleep(SWEEP_PACE).await;
        match files::sweep(space).await {
            Ok(()) | Err(Error::Rejected { code: Code::UnknownSpace, .. }) => {}
            Err(error) => tracing::debug!(%error, "files that no job needs are still there"),
        }
    }
}

/// Has others see the worker as long as it works.
async fn be_known(bench: &Bench, slots: usize) -> Error {
    let key = format!("{WORKERS}{}", bench.name);
    loop {
        match say_so(bench, &key, slots).await {
            // Nobody has handed anything in yet.
            Ok(()) | Err(Error::Rejected { code: Code::UnknownSpace | Code::LeaseEnded, .. }) => {}
            Err(error) if error.retryable() || error.outcome() == client::Outcome::Unknown => {}
            Err(error) => return error,
        }
        sleep(PAUSE).await;
    }
}

async fn say_so(bench: &Bench, key: &str, slots: usize) -> Result<(), Error> {
    let space = &bench.space;
    let kinds: BTreeSet<String> = bench.hands.keys().map(|kind| (*kind).to_owned()).collect();
    // Before there is the space, a lease would be for nothing.
    space.get(key).await?;
    let mut lease = space.lease_near(key, LEASE_TIME).await?;
    while lease.keep_alive().await.is_ok() {
        let running = Some(bench.running.load(Ordering::Relaxed));
        let badge = WorkerRecord { slots, kinds: kinds.clone(), running, lease: Some(lease.id().0) };
        let found = space.get(key).await?;
        // Another worker may have the same name by mistake. Its key must not move to this lease and end with it.
        let is_own_and_stale = |found: WorkerRecord| found.lease == badge.lease && found != badge;
        if found.as_ref().is_none_or(|found| from_json(&found.bytes).is_some_and(is_own_and_stale)) {
            let unchanged = space.transaction().when(key, Value::unchanged(found.as_ref()));
            match unchanged.put_leased(key, to_json(&badge), lease.id()).commit().await {
                // The load is only for display: a full cluster that refuses it must not end the worker.
                Err(error @ Error::Rejected { code: Code::InsufficientStorage, .. }) if found.is_some() => {
                    tracing::debug!(%error, "cannot publish the worker's load");
                }
                written => drop(written?),
            }
        }
        sleep(LEASE_TIME / 3).await;
    }
    Ok(())
}

/// The attempts that are under way.
struct Attempts {
    bench: Arc<Bench>,
    running: JoinSet<Place>,
    tried: HashMap<Place, Tried>,
}

/// A task that this worker has tried to claim, and what was known of it then.
struct Tried {
    expect: Expect,
    /// Until when nothing is tried unless something else is known of it; `None` while the attempt is under way.
    until: Option<Instant>,
}

impl Attempts {
    /// Begins one attempt after the other.
    async fn go_on(&mut self, slots: usize) -> Infallible {
        let mut changes = self.bench.queue.changes();
        let mut free = VecDeque::new();
        loop {
            if free.is_empty() && self.running.len() < slots {
                changes.borrow_and_update();
                free = self.free();
            }
            while self.running.len() < slots
                && let Some(next) = free.pop_front()
            {
                self.begin(next);
            }
            self.bench.running.store(self.running.len(), Ordering::Relaxed);
            let is_full = self.running.len() >= slots;
            tokio::select! {
                ended = self.running.join_next(), if !self.running.is_empty() => {
                    self.ended(ended.and_then(Result::ok));
                }
                // An error would say that the queue is gone, which is here.
                _ = changes.changed(), if !is_full => free.clear(),
                () = sleep(PATIENCE), if !is_full => free.clear(),
            }
        }
    }

    /// What may be tried now.
    fn free(&mut self) -> VecDeque<Free> {
        let now = Instant::now();
        self.tried.retain(|_, tried| tried.until.is_none_or(|until| until > now));
        let kinds = self.bench.hands.keys().copied().collect();
        let mut free = self.bench.queue.free(&self.bench.name, &kinds);
        free.retain(|free| {
            self.tried
                .get(&free.place)
                .is_none_or(|tried| tried.until.is_some() && tried.expect != free.expect)
        });
        free
    }

    fn begin(&mut self, free: Free) {
        // Since the list was made, another worker may have taken it.
        if !self.bench.queue.is_free(&free) {
            return;
        }
        self.tried.insert(free.place.clone(), Tried { expect: free.expect, until: None });
        let bench = self.bench.clone();
        self.running.spawn(async move {
            let Place { job, name: task } = &free.place;
            match attempt(&bench, &free).await {
                Ok(()) => {}
                Err(Error::Rejected { code, message }) if code != Code::LeaseEnded => {
                    tracing::warn!(job, task, error = message, "the cluster rejected a write for a task");
                }
                Err(error) => tracing::debug!(job, task, %error, "a task is for another worker"),
            }
            free.place
        });
    }

    fn ended(&mut self, place: Option<Place>) {
        match place.and_then(|place| self.tried.get_mut(&place)) {
            // What this worker hears of the task may be older than what it has done.
            Some(tried) => tried.until = Some(Instant::now() + PATIENCE),
            // One that panicked does not say which it was.
            None => self.tried.clear(),
        }
    }

    /// Waits until all have ended.
    async fn end(&mut self) {
        while self.running.join_next().await.is_some() {}
    }
}
