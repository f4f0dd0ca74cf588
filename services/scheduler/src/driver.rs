//! Starts runs on time. One node owns each schedule, and another takes over within 2 s if it dies or hangs. While nodes
//! disagree about membership, two may drive a schedule; each decision is a conditional write of the schedule's state, so
//! only one succeeds.
//!
//! ```text
//!   nodes ────────────────────┐
//!   schedules ────────────────┴─▶ ownership ──▶ decide, commit, execute ──▶ wait for its time, its runs, or a change
//! ```

use crate::clock::{Reading, StepDetector};
use crate::hands::{Asking, Mapping, Telling, WAITERS_MAX};
use crate::model::{Decided, Ended, Fate, Outcome, Run};
use crate::peers;
use crate::schedule::{Program, Schedule, Target};
use crate::store::{
    Found, KNOWN, NODES, SCHEDULES, STATES, Schedules, TASK, job, name_in, schedule_key, state_key,
};
use crate::timeline::{Timeline, Timetable};
use crate::times::{Times, When};
use client::{Client, Code, Error, Record, Revision, Value};
use futures_util::future::{select_all, try_join_all};
use service_host::{Failure, Host};
use service_recipes::{Mirror, from_json, stable_hash, to_json};
use service_work::{Hand, JobWatch, Known, Order, State, Worker, WorkerConfig, is_permanent};
use std::collections::{BTreeSet, HashMap};
use std::convert::Infallible;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::watch;
use tokio::task::{AbortHandle, JoinSet};
use tokio::time::sleep;

/// The TTL of a node's membership key, and the heartbeat interval.
const LIFETIME: Duration = Duration::from_secs(6);
const HEARTBEAT: Duration = Duration::from_secs(2);

/// Changes arrive in bursts, so ownership is recomputed only after this delay.
const GATHERING_TIME: Duration = Duration::from_millis(50);

/// The pause after a failure.
const PAUSE: Duration = Duration::from_millis(500);

/// The longest sleep, because clocks may be set meanwhile.
const SLEEP_MAX: Duration = Duration::from_secs(5);

/// The number of tasks other than programs that a node runs concurrently for schedules.
const SLOTS: usize = 16;

/// The history is pruned after this many runs have ended.
const ENDED_AT_ONCE: usize = 10;

/// The number of attempts at a failure notice. They span some minutes, so the receiver has time to restart.
const NOTICES: u32 = 12;

/// What a node mirrors of a key.
#[derive(Clone, Debug, PartialEq, Eq)]
enum Item {
    /// Also holds the name of the schedule that it follows.
    Schedule(Revision, Option<String>),
    State(Revision),
    Node,
}

fn item(record: &Record) -> Option<Item> {
    if record.key.starts_with(SCHEDULES.as_bytes()) {
        let after = match from_json::<Schedule>(&record.value)?.when {
            When::After { after } => Some(after),
            _ => None,
        };
        return Some(Item::Schedule(record.revision, after));
    }
    if record.key.starts_with(STATES.as_bytes()) {
        return Some(Item::State(record.revision));
    }
    Some(Item::Node)
}

/// What a node's tasks share. It outlives their restarts after a pause.
#[derive(Debug, Default)]
pub(crate) struct NodeState {
    clock: StepDetector,
    /// Whether this node has seen a schedule.
    is_in_use: watch::Sender<bool>,
}

struct Desk {
    host: Host,
    shared: Arc<NodeState>,
    schedules: Schedules,
    known: Mirror<Item>,
    /// One watch for the jobs of all runs.
    jobs: JobWatch,
    /// The nodes that have a membership key but do not answer probes.
    unresponsive: watch::Sender<BTreeSet<u64>>,
}

/// Drives this node's schedules. After a pause, the host restarts the task without any cached state.
pub(crate) async fn drive(host: Host, shared: Arc<NodeState>) -> Result<(), Failure> {
    // A cluster without schedules needs no space for them.
    let schedules = Schedules::new(host.client());
    let (known, jobs, unresponsive) = (Mirror::new(item), JobWatch::default(), watch::Sender::default());
    let desk = Arc::new(Desk { host, shared, schedules, known, jobs, unresponsive });
    let space = desk.schedules.space.clone();
    tokio::select! {
        error = desk.known.follow(&space, KNOWN) => Err(error.into()),
        error = desk.be_there(&space) => Err(error.into()),
        error = desk.follow_jobs() => Err(error.into()),
        never = desk.probe_peers() => match never {},
        ended = desk.clone().share() => ended,
    }
}

/// Runs a worker for request, message and MapReduce targets, once a schedule exists.
pub(crate) async fn do_requests(host: Host, shared: Arc<NodeState>) -> Result<(), Failure> {
    shared.is_in_use.subscribe().wait_for(|is_in_use| *is_in_use).await?;
    let config =
        WorkerConfig { name: format!("{}-schedule", host.node()), slots: SLOTS, folder: PathBuf::new() };
    let hands: Vec<Arc<dyn Hand>> = vec![Arc::new(Asking::new()?), Arc::new(Telling), Arc::new(Mapping)];
    Worker::new(host.client(), config, hands).run(std::future::pending()).await
}

impl Desk {
    fn has_schedules(&self) -> bool {
        let mut has_some = false;
        self.known.each(SCHEDULES, |_, _| has_some = true);
        has_some
    }

    async fn until_there_are_some(&self) {
        let mut changes = self.known.changes();
        while !self.has_schedules() {
            // This cannot fail: `self` owns the mirror.
            drop(changes.changed().await);
        }
    }

    /// Sends heartbeats that announce this node as a scheduler.
    async fn be_there(&self, space: &Client) -> Error {
        let key = format!("{NODES}{}", self.host.node().0);
        loop {
            self.until_there_are_some().await;
            self.shared.is_in_use.send_replace(true);
            let heartbeat = async {
                let now_ms = self.time().await?.time.wall_ms();
                space.transaction().put_for(&key, now_ms.to_string(), LIFETIME).commit().await
            };
            match heartbeat.await {
                Ok(_)
                | Err(Error::Indeterminate { .. } | Error::Rejected { code: Code::UnknownSpace, .. }) => {}
                Err(error) if error.retryable() => {}
                Err(error) => return error,
            }
            sleep(HEARTBEAT).await;
        }
    }

    async fn probe_peers(&self) -> Infallible {
        loop {
            self.until_there_are_some().await;
            match peers::unresponsive(&self.host, &self.nodes()).await {
                Ok(found) if found == *self.unresponsive.borrow() => {}
                Ok(found) => drop(self.unresponsive.send_replace(found)),
                Err(error) => tracing::debug!(%error, "cannot probe the other nodes"),
            }
            sleep(peers::PROBE_INTERVAL).await;
        }
    }

    async fn follow_jobs(&self) -> Error {
        self.until_there_are_some().await;
        self.jobs.follow(self.host.client(), &format!("{}/", crate::SPACE)).await
    }

    async fn time(&self) -> Result<Reading, Error> {
        self.shared.clock.read(self.host.client()).await
    }

    /// Runs one task for each schedule that this node owns.
    async fn share(self: Arc<Self>) -> Result<(), Failure> {
        let (mut running, mut tasks) = (HashMap::<String, AbortHandle>::new(), JoinSet::new());
        let (mut changes, mut unresponsive) = (self.known.changes(), self.unresponsive.subscribe());
        loop {
            changes.borrow_and_update();
            unresponsive.borrow_and_update();
            let own = self.own();
            running.retain(|name, task| {
                let goes_on = own.contains(name) && !task.is_finished();
                if !goes_on {
                    task.abort();
                }
                goes_on
            });
            for name in own {
                let desk = self.clone();
                // A spawned task could run once more after a pause, before the host has dropped this one.
                running.entry(name.clone()).or_insert_with(|| {
                    tasks.spawn(async move { desk.host.unless_paused(desk.look_after(&name)).await })
                });
            }
            while tasks.try_join_next().is_some() {}
            tokio::select! {
                biased;
                changed = changes.changed() => changed?,
                changed = unresponsive.changed() => changed?,
            }
            sleep(GATHERING_TIME).await;
        }
    }

    /// The nodes that have a membership key.
    fn nodes(&self) -> Vec<u64> {
        let mut nodes = Vec::new();
        self.known.each(NODES, |key, _| {
            nodes.extend(str::from_utf8(&key[NODES.len()..]).ok().and_then(|node| node.parse::<u64>().ok()))
        });
        nodes
    }

    /// The schedules that this node owns by rendezvous hashing, so that only a lost node's schedules move.
    fn own(&self) -> BTreeSet<String> {
        let mut nodes = self.nodes();
        nodes.retain(|node| !self.unresponsive.borrow().contains(node));
        let mut own = BTreeSet::new();
        self.known.each(SCHEDULES, |key, _| {
            let owner = nodes.iter().copied().max_by_key(|node| stable_hash(key, *node));
            if owner == Some(self.host.node().0) {
                own.extend(name_in(key, SCHEDULES));
            }
        });
        own
    }

    /// Drives a schedule until it is removed.
    async fn look_after(&self, name: &str) {
        let mut ended = ENDED_AT_ONCE;
        loop {
            match self.go_on(name, &mut ended).await {
                Ok(true) => {}
                Ok(false) => return,
                Err(error) => {
                    tracing::debug!(name, %error, "a schedule waits for the cluster");
                    sleep(PAUSE).await;
                }
            }
        }
    }

    /// Makes and executes the pending decisions, then waits for the next event. Returns false if the schedule does not
    /// exist. `ended` counts the runs recorded since the history was last pruned.
    async fn go_on(&self, name: &str, ended: &mut usize) -> Result<bool, Error> {
        let Some(found) = self.schedules.find(name).await? else { return Ok(false) };
        let Found { schedule, state, .. } = &found;
        // Read after the state, so that it is no earlier than the time at which that was decided.
        let reading = self.time().await?;
        let now_ms = reading.time.wall_ms();
        let (adjusted, timeline) = found.repaired(reading);
        if adjusted != *state || found.timeline.as_ref() != Some(&timeline) {
            // With a lagging cache, another node's recent decision would appear to be in the future and be repeated.
            let (state, timeline) = found.repaired(self.shared.clock.read_fresh(self.host.client()).await?);
            let decided = Decided { state, ended: Vec::new() };
            self.schedules.commit(name, &found, (&decided, &timeline), None).await?;
            return Ok(true);
        }
        let times = match Times::new(&schedule.when, state.since_ms) {
            Ok(times) => Timetable::new(times, timeline.clone()),
            Err(why) => {
                tracing::warn!(name, why, "this node cannot compute a schedule's due times");
                sleep(SLEEP_MAX).await;
                return Ok(true);
            }
        };
        let mut tasks = self.tasks(name, &state.runs).await?;
        // Start the decided runs before deciding anything else, because more may become due meanwhile.
        let Some(rejected) = self.begin(name, &found, &mut tasks, now_ms).await? else { return Ok(true) };
        let fate = |run: &Run| match tasks.get(&run.id)? {
            Some(task) => fate(task),
            None if let Some(why) = rejected.get(&run.id) => {
                Some(Fate { why: why.clone(), ..Fate::default() })
            }
            // The run was cancelled before it was submitted, and now never will be.
            None => run.ending.map(|_| Fate::default()),
        };
        let is_unstarted = |run: &Run| matches!(tasks.get(&run.id), Some(Some(task)) if task.attempt == 0);
        let decided = state.decide(schedule, &times, now_ms, fate);
        let decided = decided.with_unstarted(schedule, state, is_unstarted, now_ms);
        if decided.state != *state || !decided.ended.is_empty() {
            self.remember(name, &found, (&decided, &timeline), ended).await?;
            return Ok(true);
        }
        let mut going = Vec::new();
        for run in state.runs.iter().filter(|run| !run.is_waiting) {
            let (job, task) = (job(name, &run.id), tasks.remove(&run.id).flatten());
            let is_over = task.as_ref().is_some_and(|task| task.state.is_over());
            if run.ending.is_some() && !is_over {
                self.schedules.orders.fenced(found.fence(name)).cancel(&job, None).await?;
                return Ok(true);
            }
            going.push(job);
        }
        self.wait(name, &found, (&times, &timeline), going).await?;
        Ok(true)
    }

    /// The tasks of runs that are not queued, by run id; `None` if not yet submitted.
    async fn tasks(&self, name: &str, runs: &[Run]) -> Result<HashMap<String, Option<Known>>, Error> {
        let runs = runs.iter().filter(|run| !run.is_waiting);
        let tasks = runs.map(async |run| {
            let task = self.schedules.orders.one(&job(name, &run.id), TASK).await?;
            Ok::<_, Error>((run.id.clone(), task))
        });
        Ok(try_join_all(tasks).await?.into_iter().collect())
    }

    /// Submits the runs that have no task yet. Returns the permanently rejected runs with the reasons, or `None` if the
    /// schedule has changed meanwhile.
    async fn begin(
        &self,
        name: &str,
        found: &Found,
        tasks: &mut HashMap<String, Option<Known>>,
        now_ms: u64,
    ) -> Result<Option<HashMap<String, String>>, Error> {
        let mut rejected = HashMap::new();
        let goes_on = |run: &&Run| run.ending.is_none() && !run.is_late(&found.schedule, now_ms);
        for run in found.state.runs.iter().filter(goes_on) {
            if matches!(tasks.get(&run.id), Some(None)) {
                match self.hand_in(name, found, &order(&found.schedule, job(name, &run.id))).await {
                    Ok(true) => drop(tasks.remove(&run.id)),
                    Ok(false) => return Ok(None),
                    Err(error) if is_permanent(&error) => {
                        drop(rejected.insert(run.id.clone(), error.to_string()))
                    }
                    Err(error) => return Err(error),
                }
            }
        }
        Ok(Some(rejected))
    }

    /// Sends the notifications for ended runs, then commits the decision.
    async fn remember(
        &self,
        name: &str,
        found: &Found,
        (decided, timeline): (&Decided, &Timeline),
        ended: &mut usize,
    ) -> Result<(), Error> {
        for run in &decided.ended {
            if !self.tell(name, found, run).await? {
                return Ok(());
            }
        }
        if self.schedules.commit(name, found, (decided, timeline), None).await? {
            *ended += decided.ended.len();
        }
        if *ended >= ENDED_AT_ONCE {
            let keep = usize::try_from(found.schedule.keep).unwrap_or(usize::MAX);
            self.schedules.forget(name, keep).await?;
            *ended = 0;
        }
        Ok(())
    }

    /// Submits a task only if the schedule's state is unchanged, so a node that was paused cannot act on an outdated
    /// decision.
    async fn hand_in(&self, name: &str, found: &Found, order: &Order) -> Result<bool, Error> {
        let (key, expect) = (state_key(name), Value::unchanged(Some(&found.state_value)));
        self.schedules.orders.hand_in_while(order, (crate::SPACE, &key, expect)).await
    }

    /// Starts the followers of an ended run or submits its failure notice, before the run leaves the state. Returns false if
    /// the schedule has changed.
    async fn tell(&self, name: &str, found: &Found, ended: &Ended) -> Result<bool, Error> {
        match ended.outcome {
            Outcome::Done => {
                let mut followers = Vec::new();
                self.known.each(SCHEDULES, |key, item| match &item.value {
                    Item::Schedule(_, Some(after)) if after == name => {
                        followers.extend(name_in(key, SCHEDULES))
                    }
                    _ => {}
                });
                for follower in followers {
                    let id = format!("{}-after", ended.id);
                    match self.schedules.add(&follower, &id, Some(&found.fence(name))).await {
                        Ok(()) | Err(Error::NotFound) => {}
                        Err(Error::VersionMismatch { .. }) => return Ok(false),
                        Err(error) => return Err(error),
                    }
                }
                Ok(true)
            }
            Outcome::Failed => {
                let Some(notice) = &found.schedule.on_failure else { return Ok(true) };
                let told = to_json(&serde_json::json!({ "schedule": name, "run": ended }));
                let (kind, what) = notice.telling(told).order();
                let order =
                    Order { attempts_max: NOTICES, ..Order::new(job(name, &ended.id), "notice", kind, what) };
                match self.hand_in(name, found, &order).await {
                    // Retrying would block the schedule forever.
                    Err(error) if is_permanent(&error) => {
                        tracing::warn!(name, run = ended.id, %error, "cannot send the notice of a failed run");
                        Ok(true)
                    }
                    handed_in => handed_in,
                }
            }
            _ => Ok(true),
        }
    }

    /// Waits until the next due time, a step of wall time, the end of one of the runs' `jobs`, or a change of the schedule.
    async fn wait(
        &self,
        name: &str,
        found: &Found,
        (times, timeline): (&Timetable, &Timeline),
        jobs: Vec<String>,
    ) -> Result<(), Error> {
        let due = async {
            // Also without a next time: a step back may bring one.
            let next_ms = found.state.next_ms(&found.schedule, times).unwrap_or(u64::MAX);
            loop {
                let Reading { time, .. } = self.time().await?;
                if next_ms <= time.wall_ms() || timeline.is_outdated(time) {
                    return Ok(());
                }
                sleep(Duration::from_millis(next_ms - time.wall_ms()).min(SLEEP_MAX)).await;
            }
        };
        let changed = async {
            let mut changes = self.known.changes();
            while !self.has_changed(name, found) {
                // This cannot fail: `self` owns the mirror.
                drop(changes.changed().await);
            }
        };
        let ended = async {
            if jobs.is_empty() {
                return std::future::pending().await;
            }
            select_all(jobs.iter().map(|job| Box::pin(self.ended(job)))).await.0
        };
        tokio::select! {
            result = due => result,
            () = changed => Ok(()),
            result = ended => result,
        }
    }

    /// Resolves once a run's task has ended and has stopped running.
    async fn ended(&self, job: &str) -> Result<(), Error> {
        let mut subscription = self.jobs.subscribe(job);
        loop {
            match self.schedules.orders.one(job, TASK).await? {
                Some(task) if fate(&task).is_some() => return Ok(()),
                // Without another worker, nothing else would notice that the last attempt was lost.
                Some(task) => self.schedules.orders.fail_if_lost(&task).await?,
                None => {}
            }
            subscription.changed().await;
        }
    }

    /// Whether the mirror shows a change since the schedule was read.
    fn has_changed(&self, name: &str, found: &Found) -> bool {
        let revisions = [
            (self.known.get(&schedule_key(name)), found.schedule_value.revision),
            (self.known.get(&state_key(name)), found.state_value.revision),
        ];
        revisions.into_iter().any(|(known, read)| match known {
            Some(Item::Schedule(revision, _) | Item::State(revision)) => revision > read,
            _ => false,
        })
    }
}

/// A task's result; `None` until it has ended and its worker has stopped it.
fn fate(task: &Known) -> Option<Fate> {
    let code = |value: &serde_json::Value| value.get("code").and_then(serde_json::Value::as_i64);
    let (is_done, code, why) = match &task.state {
        State::Waiting | State::Running { .. } => return None,
        State::Cancelled if task.is_ending => return None,
        State::Done { result } => {
            (true, code(result), result["note"].as_str().unwrap_or_default().to_owned())
        }
        State::Failed { why } => (false, code(&task.progress), why.clone()),
        State::Cancelled => (false, None, String::new()),
    };
    Some(Fate { is_done, code, attempts: task.attempt, why })
}

fn order(schedule: &Schedule, job: String) -> Order {
    let (kind, what) = schedule.target.order();
    let (files, on) = match &schedule.target {
        Target::Program(Program { files, on, .. }) => (files.clone(), on.clone()),
        _ => Default::default(),
    };
    let (tries, time_max_ms) = (schedule.retries + 1, schedule.time_max_ms);
    // The node that waits for a MapReduce job may be lost while the job continues.
    let attempts_max = if kind == Mapping.kind() { tries + WAITERS_MAX } else { tries };
    Order { files, on, attempts_max, time_max_ms, ..Order::new(job, TASK, kind, what) }
}
