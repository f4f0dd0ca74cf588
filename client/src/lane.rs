//! The way to one node, and the gathering on it.
//!
//! What is handed in while a batch is on its way waits, and leaves as the next when that one comes back: what a
//! batch costs is divided by all that it carries. It leaves earlier, beside that one, once as much waits as is on
//! its way, or once that one has been gone for [`HOLDS_UP_MAX`]; with `batches_per_node` on their way it waits in
//! any case. A lone attempt leaves at once. Every attempt handed in is answered, or its receiver sees the sender
//! dropped. When a batch gets no answer, what waits behind it is handed back unsent, so that it can go to another
//! node.
//!
//! The queue is bounded by `in_flight_max`: a call has at most one live attempt and holds a permit for it;
//! withdrawn ones are swept out before the queue would grow beyond that.

mod send;

pub(crate) use send::Timing;

use crate::fault::{Cause, Fault};
use crate::following::latest_of_each_shard;
use crate::health::{FailureDetector, NodeHealth};
use crate::operation::{Answered, Operation};
use crate::principal::Principal;
use crate::random::Random;
use crate::space::Space;
use crate::sync::lock;
use crate::transport::{LocalTransport, Transport};
use crate::{Config, Error};
use bytes::Bytes;
use proto::request::{self, BatchAnswer, Request};
use proto::{Answer, BatchReply, BatchRequest, Code, Consistency, Item, Limits, Stamp, WriteToken};
use std::collections::VecDeque;
use std::num::NonZeroU128;
use std::sync::atomic::{AtomicU8, AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;
use tokio::sync::oneshot;
use tokio::task::yield_now;
use tokio::time::Instant;
use traces::Context as TraceContext;

/// A node is told a deadline and given this much longer to say that it passed: its own word is worth more than
/// silence.
pub(crate) const ANSWER_GRACE: Duration = Duration::from_millis(250);

/// No link that a client is used over is slower for long, in bytes a second: what a batch carries has as much more time
/// to arrive. Cut short and sent again, a large value would never get there.
const LINK_BYTES_PER_SECOND_MIN: u64 = 256 << 10;

/// The most that this comes to: more than the largest batch takes.
pub(crate) const ON_THE_WAY_MAX: Duration = Duration::from_secs(30);

/// Room for what an operation takes in a batch beside its key and value.
const ITEM_ROOM: usize = 48;

/// A batch holds up what is less than itself for so long: some exchanges with a node in the same place. After that,
/// others need not wait for whichever operation in it takes so long.
const HOLDS_UP_MAX: Duration = Duration::from_millis(20);

/// So many operations say at most in one batch what a replica must have seen: that is a part of its path.
const SEEN_MAX: usize = 128;

/// How often others go first at most, before a batch leaves: while callers keep coming, more may come each time.
const TURNS_MAX: usize = 8;

/// The client asks a node that failed once last for this long; twice as long for each failure in a row.
const SUSPECT_MIN: Duration = Duration::from_millis(250);
const SUSPECT_MAX: Duration = Duration::from_secs(5);

/// What all lanes share.
#[derive(Debug)]
pub(crate) struct Shared {
    pub(crate) config: Config,
    /// What the cluster was last heard to accept.
    pub(crate) limits: Mutex<Limits>,
    /// The latest version of the map that a node was heard to know.
    pub(crate) epoch: AtomicU64,
    pub(crate) transport: Arc<dyn Transport>,
    /// The way to the node that the client is a part of.
    pub(crate) local: Option<Arc<dyn LocalTransport>>,
    pub(crate) random: Random,
    pub(crate) detector: Arc<FailureDetector>,
}

/// One copy of a call on its way to one node.
#[derive(Debug)]
pub(crate) struct Attempt {
    pub(crate) operation: Operation,
    /// Where its keys are.
    pub(crate) space: Space,
    /// For writes.
    pub(crate) stamp: Option<Stamp>,
    /// For reads.
    pub(crate) consistency: Option<Consistency>,
    /// What a replica must have come to, to answer.
    pub(crate) seen: Option<WriteToken>,
    /// What it is a part of.
    pub(crate) trace: Option<TraceContext>,
    /// For writes to an audited space. A batch has one for all its attempts.
    pub(crate) principal: Option<Principal>,
    pub(crate) deadline: Instant,
    /// Starts as `WAITING`, which is the default.
    pub(crate) state: AtomicU8,
}

const WAITING: u8 = 0;
const TAKEN: u8 = 1;
const WITHDRAWN: u8 = 2;

impl Attempt {
    /// Claims it for a batch; false where its caller has withdrawn it.
    fn take(&self) -> bool {
        self.state.compare_exchange(WAITING, TAKEN, Ordering::AcqRel, Ordering::Acquire).is_ok()
    }

    /// Sees to it that it is not sent; false where a batch has taken it already, so that it may have been sent.
    pub(crate) fn withdraw(&self) -> bool {
        self.state.compare_exchange(WAITING, WITHDRAWN, Ordering::AcqRel, Ordering::Acquire).is_ok()
    }

    fn is_withdrawn(&self) -> bool {
        self.state.load(Ordering::Acquire) == WITHDRAWN
    }
}

/// What became of an attempt.
type Verdict = Result<Carried, Fault>;

/// An answer, and by what way.
#[derive(Debug)]
pub(crate) struct Carried {
    pub(crate) answered: Answered,
    /// The node sent something of the batch on to another.
    pub(crate) forwarded: bool,
}

#[derive(Debug)]
struct Waiting {
    attempt: Arc<Attempt>,
    verdict: oneshot::Sender<Verdict>,
}

impl Waiting {
    /// A caller that has gone away needs no answer.
    fn answer(self, verdict: Verdict) {
        drop(self.verdict.send(verdict));
    }
}

/// See the module.
#[derive(Debug)]
pub(crate) struct Lane {
    address: String,
    shared: Arc<Shared>,
    pub(crate) health: Arc<NodeHealth>,
    state: Mutex<State>,
}

#[derive(Debug)]
struct State {
    waiting: VecDeque<Waiting>,
    /// Driver tasks, at most `batches_per_node`. The last one ends only under this lock and when nothing
    /// waits, and an addition to `waiting` starts one where there is none: so nothing waits without a driver.
    drivers: usize,
    /// Those of them that are about to take a batch.
    gathering: usize,
    /// Operations in those batches on their way that hold others up.
    ahead: usize,
    /// How many operations the node took at once lately, `1..=batch_items_max`: halved when it finds a batch too
    /// large, grown by one with each answer.
    items_max: usize,
    /// Failures in a row.
    failures: u32,
    suspect_until: Option<Instant>,
}

impl Lane {
    pub(crate) fn new(address: String, shared: Arc<Shared>) -> Self {
        let state = State {
            waiting: VecDeque::new(),
            drivers: 0,
            gathering: 0,
            ahead: 0,
            items_max: shared.config.batch_items_max,
            failures: 0,
            suspect_until: None,
        };
        Self { health: shared.detector.track(&address), address, shared, state: Mutex::new(state) }
    }

    pub(crate) fn address(&self) -> &str {
        &self.address
    }

    /// Whether the client is a part of this node.
    pub(crate) fn is_local(&self) -> bool {
        self.shared.local.as_ref().is_some_and(|local| local.address() == self.address)
    }

    /// Whether the node failed so lately that others are better asked first.
    pub(crate) fn is_suspect(&self) -> bool {
        lock(&self.state).suspect_until.is_some_and(|until| Instant::now() < until)
    }

    /// Hands an attempt in; what becomes of it comes through the receiver.
    pub(crate) fn submit(self: &Arc<Self>, attempt: Arc<Attempt>) -> oneshot::Receiver<Verdict> {
        let (verdict, receiver) = oneshot::channel();
        let mut state = lock(&self.state);
        if state.waiting.len() >= self.shared.config.in_flight_max {
            state.waiting.retain(|waiting| !waiting.attempt.is_withdrawn());
        }
        state.waiting.push_back(Waiting { attempt, verdict });
        let next = self.next_driver(&mut state);
        drop(state);
        start(next);
        receiver
    }

    /// A driver, where another batch may leave and none is about to. It counts as one from now on.
    #[must_use = "start it once the lane's lock is released"]
    fn next_driver(self: &Arc<Self>, state: &mut State) -> Option<Driver> {
        if !state.may_leave() || state.gathering > 0 || state.drivers >= self.shared.config.batches_per_node {
            return None;
        }
        state.drivers += 1;
        state.gathering += 1;
        Some(Driver { lane: self.clone(), stage: Stage::Gathering })
    }

    /// Remembers whether the node is one to turn to; where it is not, others are asked first for a while. Once for
    /// each message, however many calls it carried: a batch is one failure.
    fn note(&self, serves: bool) {
        let mut state = lock(&self.state);
        if serves {
            (state.failures, state.suspect_until) = (0, None);
        } else {
            let wait = SUSPECT_MIN.saturating_mul(1 << state.failures.min(10)).min(SUSPECT_MAX);
            state.failures = state.failures.saturating_add(1);
            state.suspect_until = Some(Instant::now() + wait);
        }
    }

    /// What leaves next: the oldest that wait, as many as fit one batch; empty where nothing may leave.
    ///
    /// An attempt whose call is past its deadline never leaves, even where no task has polled that call
    /// since: a server remembers a write only for a time, and deadlines are what keeps retries well within
    /// it.
    fn next_batch(&self, state: &mut State) -> Vec<Waiting> {
        let now = Instant::now();
        let mut batch = Batch::new(self.shared.limits().batch_bytes_max, state.items_max);
        if !state.may_leave() {
            return batch.items;
        }
        while let Some(waiting) = state.waiting.pop_front_if(|waiting| batch.fits(&waiting.attempt)) {
            if now < waiting.attempt.deadline && waiting.attempt.take() {
                batch.add(waiting);
            }
        }
        batch.items
    }

    /// Sends a batch and answers its attempts. `when_slow` as in [`send`](Self::send).
    async fn carry(&self, batch: Vec<Waiting>, when_slow: impl FnOnce()) {
        let (request_id, time) = (self.shared.random.request_id(), self.time_for(&batch));
        let message = encode(&batch, request_id, time);
        let after = latest_of_each_shard(batch.iter().filter_map(|waiting| waiting.attempt.seen));
        let timing = Timing::new(time, ANSWER_GRACE, self.wait_for_reply(Duration::ZERO));
        let Attempt { space, principal, .. } = &*batch[0].attempt;
        let operation = request::Operation::Batch { message, after };
        let request = Request {
            trace: trace_of(&batch),
            ..Request::new(space.name(), timing.deadline, request_id, operation)
        };
        let reply = Principal::scope(principal.clone(), self.send(request, timing, when_slow)).await;
        match reply.and_then(|reply| reply.try_into().map_err(Fault::malformed)) {
            Ok(answer) => self.answer(batch, &answer, request_id),
            Err(fault) => {
                if fault.is_answer() {
                    self.note(fault.code != Code::Timeout);
                }
                self.refuse(batch, fault, request_id);
            }
        }
    }

    /// As long as any of the batch has time left, but no longer than an attempt may take with so much to carry.
    fn time_for(&self, batch: &[Waiting]) -> Duration {
        let now = Instant::now();
        let left = batch.iter().map(|waiting| waiting.attempt.deadline.saturating_duration_since(now)).max();
        let bytes: usize = batch.iter().map(|waiting| waiting.attempt.operation.weight()).sum();
        let max = self.shared.config.attempt_timeout + transfer_time(bytes);
        // Nodes are told milliseconds, though an attempt may have been given less than one.
        left.unwrap_or_default().min(max).max(Duration::from_millis(1))
    }

    fn answer(&self, batch: Vec<Waiting>, answer: &BatchAnswer, request_id: u128) {
        self.shared.epoch.fetch_max(answer.epoch.map_or(0, |epoch| epoch.0), Ordering::Relaxed);
        // A service's own node forwards whatever others lead, which says nothing of the client's view.
        let forwarded = answer.forwarded > 0 && self.shared.local.is_none();
        let answers = match proto::decode::<BatchReply<'_>>(&answer.reply) {
            Ok(reply) if reply.answers.len() == batch.len() => reply.answers,
            Ok(reply) => {
                let message =
                    format!("answers do not match items: {} to {}", reply.answers.len(), batch.len());
                return self.refuse(batch, Fault::no_answer(message), request_id);
            }
            Err(error) => return self.refuse(batch, Fault::no_answer(error.to_string()), request_id),
        };
        let timed_out = |answer: &Answer<'_>| matches!(answer, Err(error) if error.code == Code::Timeout);
        self.note(!answers.iter().any(timed_out));
        let mut state = lock(&self.state);
        state.items_max = (state.items_max + 1).min(self.shared.config.batch_items_max);
        drop(state);
        for (waiting, answer) in batch.into_iter().zip(answers) {
            let verdict = match answer {
                Ok(reply) => Answered::of(&waiting.attempt.operation, reply)
                    .map(|answered| Carried { answered, forwarded })
                    .ok_or_else(|| Fault::no_answer("answer is of another kind than its operation")),
                Err(error) => Err(Fault::of_answer(error)),
            };
            waiting
                .answer(verdict.map_err(|fault| Fault { request_id: NonZeroU128::new(request_id), ..fault }));
        }
    }

    /// Answers a whole batch with one fault.
    fn refuse(&self, batch: Vec<Waiting>, fault: Fault, request_id: u128) {
        let message = format!("{}: {}", self.address, fault.message);
        let mut fault = Fault { request_id: NonZeroU128::new(request_id), message, ..fault };
        // A node refuses a whole batch for one forbidden key. Smaller batches bring the refusal to the call that named it.
        if (fault.cause == Cause::Oversize || fault.code == Code::Forbidden) && batch.len() > 1 {
            lock(&self.state).items_max = (batch.len() / 2).max(1);
            fault.retryable = true;
        }
        if fault.node_failed {
            self.hand_back(&fault);
        }
        for waiting in batch {
            waiting.answer(Err(fault.clone()));
        }
    }

    /// Gives back, unsent, what waits behind a batch that the node failed to answer.
    fn hand_back(&self, fault: &Fault) {
        let waiting = std::mem::take(&mut lock(&self.state).waiting);
        for waiting in waiting {
            waiting.answer(Err(Fault::not_sent(format!("not sent behind a failure: {}", fault.message))));
        }
    }
}

impl State {
    /// Whether what waits need not wait for a batch that is on its way.
    fn may_leave(&self) -> bool {
        !self.waiting.is_empty() && self.waiting.len() >= self.ahead
    }
}

/// Sends batch after batch until nothing may leave.
struct Driver {
    lane: Arc<Lane>,
    stage: Stage,
}

/// What a driver does, and counts as.
enum Stage {
    Gathering,
    /// With so many operations that hold others up.
    Carrying {
        ahead: usize,
    },
    Ended,
}

impl Driver {
    async fn run(mut self) {
        loop {
            self.let_others_come().await;
            let Some(batch) = self.take() else { return };
            let lane = self.lane.clone();
            lane.carry(batch, || self.enter(Stage::Carrying { ahead: 0 })).await;
            self.enter(Stage::Gathering);
        }
    }

    /// Lets others go first, once and then for as long as more waits after each turn, as a group's gathering does. The
    /// scheduler has run this task before others that are ready to hand something in, because one has just woken it;
    /// and callers who are answered together come again one by one.
    async fn let_others_come(&self) {
        let waiting = || lock(&self.lane.state).waiting.len();
        let mut before = waiting();
        for _ in 0..TURNS_MAX {
            yield_now().await;
            let now = waiting();
            if now <= before {
                return;
            }
            before = now;
        }
    }

    /// The next batch; `None` ends this driver.
    fn take(&mut self) -> Option<Vec<Waiting>> {
        let lane = self.lane.clone();
        let mut state = lock(&lane.state);
        let batch = lane.next_batch(&mut state);
        let stage = if batch.is_empty() { Stage::Ended } else { Stage::Carrying { ahead: batch.len() } };
        let next = self.move_on(&mut state, stage);
        drop(state);
        start(next);
        (!batch.is_empty()).then_some(batch)
    }

    fn enter(&mut self, stage: Stage) {
        let lane = self.lane.clone();
        let next = self.move_on(&mut lock(&lane.state), stage);
        start(next);
    }

    /// Goes on to `stage`; the driver that may take what is not held up there.
    #[must_use = "start it once the lane's lock is released"]
    fn move_on(&mut self, state: &mut State, stage: Stage) -> Option<Driver> {
        std::mem::replace(&mut self.stage, stage).leave(state);
        match self.stage {
            Stage::Gathering => state.gathering += 1,
            Stage::Carrying { ahead } => state.ahead += ahead,
            Stage::Ended => state.drivers -= 1,
        }
        self.lane.next_driver(state)
    }
}

/// Starts a driver. Not under its lane's lock: a runtime that ends drops it at once, and then it takes that lock.
fn start(driver: Option<Driver>) {
    if let Some(driver) = driver {
        tokio::spawn(driver.run());
    }
}

impl Stage {
    fn leave(self, state: &mut State) {
        match self {
            Self::Gathering => state.gathering -= 1,
            Self::Carrying { ahead } => state.ahead -= ahead,
            Self::Ended => {}
        }
    }
}

/// A driver whose runtime goes away in the middle must not leave its place taken.
impl Drop for Driver {
    fn drop(&mut self) {
        let mut state = lock(&self.lane.state);
        match std::mem::replace(&mut self.stage, Stage::Ended) {
            Stage::Ended => {}
            stage => {
                stage.leave(&mut state);
                state.drivers -= 1;
            }
        }
    }
}

/// A batch as it fills.
struct Batch {
    items: Vec<Waiting>,
    bytes_left: usize,
    items_left: usize,
    /// That of the first read: a batch has one for all its reads.
    consistency: Option<Consistency>,
}

impl Batch {
    fn new(bytes_max: usize, items_max: usize) -> Self {
        Self { items: Vec::new(), bytes_left: bytes_max, items_left: items_max, consistency: None }
    }

    /// Whether `attempt` may join; the first one always may.
    fn fits(&self, attempt: &Attempt) -> bool {
        let mixed = matches!((self.consistency, attempt.consistency), (Some(ours), Some(its)) if ours != its);
        let crowded = attempt.seen.is_some() && self.items.len() >= SEEN_MAX;
        let full = self.items_left == 0 || attempt.operation.weight() > self.bytes_left || crowded;
        // A replica may have to come to what some have seen first: nothing else waits for that.
        let elsewhere = |first: &Waiting| {
            (&first.attempt.space, first.attempt.seen.is_some()) != (&attempt.space, attempt.seen.is_some())
                || first.attempt.principal != attempt.principal
        };
        self.items.first().is_none_or(|first| !elsewhere(first) && !mixed && !full)
    }

    fn add(&mut self, waiting: Waiting) {
        self.bytes_left = self.bytes_left.saturating_sub(waiting.attempt.operation.weight());
        self.items_left -= 1;
        self.consistency = self.consistency.or(waiting.attempt.consistency);
        self.items.push(waiting);
    }
}

/// How long so many bytes may take to reach a node.
fn transfer_time(bytes: usize) -> Duration {
    Duration::from_millis(bytes as u64 * 1_000 / LINK_BYTES_PER_SECOND_MIN).min(ON_THE_WAY_MAX)
}

/// What a batch is a part of: the first trace in it that is told to anybody, or else the first.
fn trace_of(batch: &[Waiting]) -> Option<TraceContext> {
    let mut traces = batch.iter().filter_map(|waiting| waiting.attempt.trace.as_ref());
    let first = traces.next()?;
    let sampled = if first.is_sampled { None } else { traces.find(|trace| trace.is_sampled) };
    Some(sampled.unwrap_or(first).clone())
}

fn encode(batch: &[Waiting], request_id: u128, timeout: Duration) -> Bytes {
    let items = batch.iter().map(|waiting| {
        let Attempt { operation, stamp, .. } = &*waiting.attempt;
        Item { stamp: *stamp, operation: operation.wire() }
    });
    let request = BatchRequest {
        deadline_ms: u32::try_from(timeout.as_millis()).unwrap_or(u32::MAX).max(1),
        consistency: batch.iter().find_map(|waiting| waiting.attempt.consistency).unwrap_or_default(),
        request_id,
        items: items.collect(),
    };
    let item_bytes = |waiting: &Waiting| waiting.attempt.operation.wire().payload_bytes() + ITEM_ROOM;
    let mut bytes = Vec::with_capacity(batch.iter().map(item_bytes).sum::<usize>() + ITEM_ROOM);
    proto::encode_into(&request, &mut bytes);
    Bytes::from(bytes)
}

impl Shared {
    /// The longest that one answer of a node is waited for.
    pub(crate) fn answer_timeout(&self) -> Duration {
        self.config.attempt_timeout + ANSWER_GRACE
    }

    /// The pause after so many attempts.
    pub(crate) fn backoff(&self, attempts: u32) -> Duration {
        self.random.backoff(attempts, self.config.backoff_min, self.config.backoff_max)
    }

    pub(crate) fn limits(&self) -> Limits {
        *lock(&self.limits)
    }

    /// Refuses what the cluster would not take, as far as is known. Limits bind what adds: they may have been
    /// higher once, and what was written then is still read, deleted and listed past.
    pub(crate) fn check(&self, operation: &Operation) -> Result<(), Error> {
        let (proto::Operation::Put { key, value, .. } | proto::Operation::Append { key, value, .. }) =
            operation.wire()
        else {
            return Ok(());
        };
        let (limits, key, value) = (self.limits(), key.len(), value.len());
        for (what, length, most, code) in [
            ("key", key, limits.key_bytes_max, Code::KeyTooLarge),
            ("value", value, limits.value_bytes_max, Code::ValueTooLarge),
            ("operation", key + value, limits.batch_bytes_max, Code::BatchTooLarge),
        ] {
            if length > most {
                return Err(Error::rejected(code, format!("{what} is longer than {most} bytes: {length}")));
            }
        }
        Ok(())
    }
}
