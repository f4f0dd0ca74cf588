//! From a batch of operations to the groups that answer them: here where this node leads, one hop away where
//! another does. A batch that came over that hop is never sent on: its sender hears of the leader instead, and
//! asks each node once at most, so that no request goes round in circles.
//!
//! A shard on its way to another group is served by neither for a few commits. What concerns it is sent where
//! it goes, and waits there, at the replica that leads its new group, until it has arrived: nothing polls for
//! it.
//!
//! Relies on stamps for writes that are sent again, which is its callers' business. Must never report "no effect"
//! for a write of which any attempt may be in a log, nor answer more than a reply may hold.

mod envelope;
mod forward;
mod in_space;
mod listing;
#[cfg(test)]
pub(crate) mod tests;
mod traced;

pub(crate) use envelope::{AUTHORED_BATCH_SERVICE, BATCH_SERVICE, SPACE_BATCH_SERVICE, TRACED_SERVICE};
pub(crate) use traced::Traceless;

use crate::audit;
use crate::encoded::{self, Encoded};
use crate::machine::{Author, KvMachine};
use crate::refusal::{lost, not_leader, within};
use crate::replica::{LocalReplicas, Replica};
use crate::request::{ITEMS_MAX, RequestOptions, Routed};
use crate::routing::routes::Routes;
use crate::routing::shard_traffic::ShardTraffic;
use crate::routing::spaces::{SpaceDirectory, SpaceRules};
use crate::stages::{SlowLog, Stages};
use access::Authenticator;
use bytes::Bytes;
use envelope::Envelope;
use futures_util::future::join_all;
use proto::{
    BatchRequest, ClusterMap, Code, Consistency, ControllerError, Error, GroupId, Item, Level, Limits,
    Operation, ShardId, ShardState, SpaceId,
};
use raftstore::mutation::{Mutation, is_on};
use raftstore::{Host, Refusal, random};
use rand::RngExt;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::time::Duration;
use tokio::sync::watch;
use tokio::time::Instant;
use traces::{Kind, Tracer};
use tracing::Instrument;

/// How long a message waits, where a shard is to arrive, before it is told that it has not: an arrival takes
/// milliseconds, and one that takes longer may have been given up.
const ARRIVAL_WAIT: Duration = Duration::from_millis(200);

/// The pauses, less a random part, before an item is sent where it was said to belong, from the second time
/// on.
const REROUTE_PAUSE_MIN: Duration = Duration::from_millis(1);
const REROUTE_PAUSE_MAX: Duration = Duration::from_millis(50);

/// For how long items are sent where they are said to belong before their callers hear of it.
const REROUTE_TIME_MAX: Duration = Duration::from_secs(1);

/// The same where others of the batch are answered, and should not be held up by a shard that hangs between
/// groups.
const REROUTE_TIME_SHARED: Duration = Duration::from_millis(100);

/// Answers batches: the router itself, or a test in its place.
pub(crate) trait Route: Sync {
    /// Answers each item on its own, once; sending any of them again is the caller's to decide.
    fn route(&self, items: &[Item<'_>], terms: RequestOptions<'_>) -> impl Future<Output = Routed> + Send;
}

/// Knows the groups on this node and the way to all others.
pub(crate) struct Router {
    pub(crate) host: Arc<Host>,
    /// The replicas on this node.
    pub(crate) replicas: Arc<LocalReplicas>,
    pub(crate) routes: Routes,
    pub(crate) spaces: SpaceDirectory,
    /// What the cluster's nodes read.
    pub(crate) level: watch::Receiver<Level>,
    /// How many shards there are, fixed when the cluster is born.
    pub(crate) shards: u32,
    pub(crate) traffic: ShardTraffic,
    pub(crate) slow_log: SlowLog,
    pub(crate) tracer: Tracer,
    pub(crate) traceless: Traceless,
    /// Knows which spaces are audited, and the time of day for their records.
    pub(crate) authenticator: Arc<Authenticator>,
    pub(crate) limits: Limits,
    /// The most bytes of keys and values that a message between nodes carries, either way, and that the reads of
    /// one batch are answered.
    pub(crate) payload_bytes_max: usize,
    /// How long a replica may be out of touch with its leader, or a leader with its quorum, and count as up to date.
    pub(crate) touch_max: Duration,
    /// Set once the node has begun to stop.
    pub(crate) stopping: AtomicBool,
}

impl Route for Router {
    async fn route(&self, items: &[Item<'_>], terms: RequestOptions<'_>) -> Routed {
        self.route_counted(items, terms).await.0
    }
}

/// What one attempt came to.
struct Attempt {
    routed: Routed,
    /// For each item, whether another node was asked for it because its group is led there. Never for a scan.
    sent_on: Vec<bool>,
}

impl Attempt {
    fn unsent(routed: Routed) -> Self {
        let sent_on = vec![false; routed.answers.len()];
        Self { routed, sent_on }
    }

    fn take(&mut self, at: usize, answer: Encoded, sent_on: bool) {
        (self.routed.answers[at], self.sent_on[at]) = (answer, sent_on);
    }

    fn take_all(&mut self, at: Vec<usize>, routed: Routed, sent_on: bool) {
        assert_eq!(at.len(), routed.answers.len(), "every item is answered");
        self.routed.lag = self.routed.lag.max(routed.lag);
        at.into_iter().zip(routed.answers).for_each(|(at, answer)| self.take(at, answer, sent_on));
    }
}

impl Router {
    /// Answers each item, and tells how many of them concern groups that are led elsewhere: their sender
    /// might have gone there at once.
    pub(crate) async fn route_counted(
        &self,
        items: &[Item<'_>],
        terms: RequestOptions<'_>,
    ) -> (Routed, usize) {
        let began = Instant::now();
        let author = self.author_of(items, terms.space);
        let terms = RequestOptions { author: author.as_deref(), ..terms };
        let mut all = self.attempt(items, terms).await;
        let mut pause = Duration::ZERO;
        loop {
            let comes_again = |at: &usize| {
                let answer = &all.routed.answers[*at];
                terms.forward && (self.is_misdirected(answer) || is_held_up(&items[*at], answer))
            };
            let at: Vec<usize> = (0..items.len()).filter(comes_again).collect();
            let patience = if at.len() < items.len() { REROUTE_TIME_SHARED } else { REROUTE_TIME_MAX };
            if at.is_empty() || terms.left() <= pause || began.elapsed() >= patience {
                break;
            }
            tokio::time::sleep(pause.mul_f64(random().random_range(0.5..=1.0))).await;
            pause = (pause * 2).clamp(REROUTE_PAUSE_MIN, REROUTE_PAUSE_MAX);
            let again: Vec<Item<'_>> = at.iter().map(|&at| items[at].clone()).collect();
            let more = self.attempt(&again, terms).await;
            all.routed.lag = all.routed.lag.max(more.routed.lag);
            let more = more.routed.answers.into_iter().zip(more.sent_on);
            at.into_iter().zip(more).for_each(|(at, (answer, sent_on))| all.take(at, answer, sent_on));
        }
        self.bound(items, &mut all.routed.answers);
        (all.routed, all.sent_on.into_iter().filter(|sent_on| *sent_on).count())
    }

    /// The author of `items`, where they change an audited space and all nodes can read one.
    fn author_of(&self, items: &[Item<'_>], space: SpaceId) -> Option<Box<Author>> {
        let audited = self.authenticator.audited_spaces().filter(|_| self.level() >= Level::AUDIT)?;
        let spaces = (&*audited, &*self.spaces.list());
        audit::author_of((items, space), spaces, &self.authenticator, || self.host.clock_ms()).map(Box::new)
    }

    /// Whether an answer says that its question was sent to the wrong place, and was not carried out there: a shard has
    /// moved, or a group of which nothing is known here but a hint is led by another.
    fn is_misdirected(&self, answer: &Encoded) -> bool {
        match answer.refusal().map(|error| error.code) {
            Some(Code::WrongGroup { .. }) => true,
            Some(Code::NotLeader { group, .. }) => self.replica_of(group).is_none(),
            _ => false,
        }
    }

    /// This node's replica of a group, where it has one that takes part in it.
    pub(crate) fn replica_of(&self, group: GroupId) -> Option<Arc<Replica>> {
        self.replicas.get(group).filter(|replica| !replica.waits())
    }

    /// What the cluster's nodes read, as far as this one knows.
    pub(crate) fn level(&self) -> Level {
        *self.level.borrow()
    }

    /// Refuses what a node of an earlier build would stop at, as long as the cluster's level lets there be one: to try again is of
    /// no use before an operator has raised it.
    pub(crate) fn all_read(&self, needed: Level) -> Result<(), Error> {
        let level = self.level();
        match level < needed {
            true => {
                Err(Error::new(Code::BadRequest, ControllerError::LevelTooLow { level, needed }.to_string()))
            }
            false => Ok(()),
        }
    }

    /// What may be done in a space; `default` has no rules of its own.
    pub(crate) fn rules(&self, space: SpaceId) -> Result<Option<SpaceRules>, Error> {
        if space == SpaceId::DEFAULT { Ok(None) } else { self.spaces.rules(space).map(Some) }
    }

    /// Sends each item where it belongs by what is known now.
    async fn attempt(&self, items: &[Item<'_>], terms: RequestOptions<'_>) -> Attempt {
        let known = self.routes.map().and_then(|map| Ok((map, self.rules(terms.space)?)));
        let (map, rules) = match known {
            Ok(known) => known,
            Err(error) => {
                let items: Vec<&Item<'_>> = items.iter().collect();
                return Attempt::unsent(Routed::refused(&items, |_| error.clone()));
            }
        };
        let mut by_group: BTreeMap<GroupId, Vec<usize>> = BTreeMap::new();
        let mut scans = Vec::new();
        let answers = vec![Encoded::default(); items.len()];
        let mut all = Attempt::unsent(Routed { answers, lag: Duration::ZERO });
        for (at, item) in items.iter().enumerate() {
            let admitted = within(&self.limits, &item.operation);
            // Its sender may have heard a moment before this node that the level was raised.
            let soon = |error| Error { code: Code::Unavailable, ..error };
            let admitted = admitted.and_then(|()| self.all_read(item.operation.level()).map_err(soon));
            let admitted = admitted.and_then(|()| rules.map_or(Ok(()), |rules| rules.admit(&item.operation)));
            match (admitted, item.operation.key()) {
                (Err(error), _) => all.take(at, Encoded::refused(error), false),
                (Ok(()), Some(key)) => {
                    let shard = proto::shard_of(key, self.shards);
                    match self.routes.group_of(&map, shard) {
                        Some(group) => by_group.entry(group).or_default().push(at),
                        None => all.take(at, Encoded::refused(unmapped(shard)), false),
                    }
                }
                (Ok(()), None) => scans.push(at),
            }
        }
        let map = &*map;
        // Most batches concern one group alone, and most calls are but one operation.
        if let (true, 1) = (scans.is_empty(), by_group.len())
            && let Some((group, at)) = by_group.pop_first()
        {
            let of_group: Vec<&Item<'_>> = at.iter().map(|&at| &items[at]).collect();
            let (routed, sent_on) = self.group(map, group, &of_group, terms).await;
            all.take_all(at, routed, sent_on);
            return all;
        }
        // What spreads is rare, and its future larger than all others together.
        Box::pin(self.spread(map, items, by_group, scans, terms, all)).await
    }

    /// Asks several groups side by side, and all of them for the scans.
    async fn spread(
        &self,
        map: &ClusterMap,
        items: &[Item<'_>],
        by_group: BTreeMap<GroupId, Vec<usize>>,
        scans: Vec<usize>,
        terms: RequestOptions<'_>,
        mut all: Attempt,
    ) -> Attempt {
        let groups = by_group.into_iter().map(|(group, at)| async move {
            let of_group: Vec<&Item<'_>> = at.iter().map(|&at| &items[at]).collect();
            (at, self.group(map, group, &of_group, terms).await)
        });
        let scanning = self.scans(map, items, &scans, terms);
        let (groups, (scanned, lag)) = tokio::join!(join_all(groups), scanning);
        all.routed.lag = lag;
        scans.into_iter().zip(scanned).for_each(|(at, answer)| all.take(at, answer, false));
        groups.into_iter().for_each(|(at, (routed, sent_on))| all.take_all(at, routed, sent_on));
        all
    }

    /// Each group keeps to what one reply holds; this holds all of them together to the same, but for a
    /// single answer that is larger. A write's answer is never withheld.
    fn bound(&self, items: &[Item<'_>], answers: &mut [Encoded]) {
        let mut left = self.payload_bytes_max;
        for (_, answer) in items.iter().zip(answers).filter(|(item, _)| item.operation.is_read()) {
            match left.checked_sub(answer.len()) {
                Some(rest) => left = rest,
                None if left == self.payload_bytes_max => left = 0,
                None => *answer = spent(),
            }
        }
    }

    /// Answers items that all concern one group, and tells whether another node was asked. A scan among them
    /// is answered with this group's share.
    async fn group(
        &self,
        map: &ClusterMap,
        id: GroupId,
        items: &[&Item<'_>],
        terms: RequestOptions<'_>,
    ) -> (Routed, bool) {
        let (routed, sent_on) = match self.replica_of(id) {
            Some(replica) => self.resident(map, &replica, items, terms).await,
            None if terms.forward => (self.ask(map, id, None, items, terms).await, true),
            None => (Routed::refused(items, |_| not_leader(id, None)), false),
        };
        for error in routed.answers.iter().filter_map(Encoded::refusal) {
            self.routes.learn(id, &error.code);
        }
        (routed, sent_on)
    }

    /// Answers items that concern a group of which there is a replica here.
    async fn resident(
        &self,
        map: &ClusterMap,
        replica: &Replica,
        items: &[&Item<'_>],
        terms: RequestOptions<'_>,
    ) -> (Routed, bool) {
        let (id, node) = (replica.group.id(), self.host.node());
        // A replica that is still catching up has nothing to show, for as long as a snapshot takes.
        let local_reads = terms.consistency != Consistency::Linearizable && replica.group.has_recovered();
        let leader = replica.group.leader();
        if local_reads && items.iter().all(|item| item.operation.is_read()) {
            return (self.here(map, replica, items, terms).await, false);
        }
        if leader == Some(node) && !(terms.forward && self.has_lost_quorum(replica)) {
            let routed = tokio::select! {
                biased;
                routed = self.here(map, replica, items, terms) => routed,
                () = self.quorum_loss(replica), if terms.forward => {
                    Routed::refused(items, |item| lost(item, format!("no quorum confirms that {node} leads {id}")))
                }
            };
            return (routed, false);
        }
        // A replica that is no member any more hears of no leader, and of no other than it last had.
        if !terms.forward || (leader.is_none() && Routes::is_member(map, id, node)) {
            return (Routed::refused(items, |_| not_leader(id, leader)), false);
        }
        let leader = leader.filter(|leader| *leader != node);
        let address = leader.and_then(|leader| replica.group.address_of(leader));
        let first = leader.zip(address.map(|address| address.peer));
        let routed = self.ask(map, id, first, items, terms).await;
        (here_instead(replica, items, routed, terms).await, true)
    }

    /// Whether a leader may have been replaced. One whose disk stalls cannot store its successor's vote, and never finds out.
    fn has_lost_quorum(&self, replica: &Replica) -> bool {
        // That mutation shows only at a replaced leader.
        replica.group.lag().is_some_and(|lag| lag > self.touch_max) && !is_on(Mutation::ReadWithoutReadIndex)
    }

    /// Resolves once a leader [has lost its quorum](Self::has_lost_quorum).
    async fn quorum_loss(&self, replica: &Replica) {
        loop {
            tokio::time::sleep(self.touch_max / 4).await;
            if self.has_lost_quorum(replica) {
                return;
            }
        }
    }

    /// Answers items at a replica of this node.
    async fn here(
        &self,
        map: &ClusterMap,
        replica: &Replica,
        items: &[&Item<'_>],
        terms: RequestOptions<'_>,
    ) -> Routed {
        if terms.space != SpaceId::DEFAULT {
            return Box::pin(self.in_space(map, replica, items, terms)).await;
        }
        self.by_shard(map, replica, items, terms).await
    }

    /// Answers items at a replica of this node. What concerns shards that the replica knows not to be served
    /// by its group is refused without a place in the log; what concerns those that are to arrive waits for
    /// them.
    async fn by_shard(
        &self,
        map: &ClusterMap,
        replica: &Replica,
        items: &[&Item<'_>],
        terms: RequestOptions<'_>,
    ) -> Routed {
        let group = replica.group.id();
        let shards: Vec<Option<ShardId>> =
            items.iter().map(|item| shard_of(&item.operation, self.shards)).collect();
        for (item, shard) in items.iter().zip(&shards) {
            shard.iter().for_each(|shard| self.traffic.count(*shard, item.operation.is_read()));
        }
        let is_expected = |shard: &ShardId| self.routes.group_of(map, *shard) == Some(group);
        if !self.routes.is_moving(map) && shards.iter().flatten().all(is_expected) {
            return replica.answer(items, terms).await;
        }
        Box::pin(self.while_moving(replica, items, shards, terms)).await
    }

    /// Answers items at a replica while shards are on their way.
    async fn while_moving(
        &self,
        replica: &Replica,
        items: &[&Item<'_>],
        shards: Vec<Option<ShardId>>,
        terms: RequestOptions<'_>,
    ) -> Routed {
        let states = states_of(replica, &shards);
        let (now, later): (Vec<usize>, Vec<usize>) =
            (0..items.len()).partition(|&at| !matches!(states[at], Some((_, ShardState::Importing { .. }))));
        let of = |at: &[usize]| -> Vec<&Item<'_>> { at.iter().map(|&at| items[at]).collect() };
        let waiting = async {
            let shards: BTreeSet<ShardId> = later.iter().filter_map(|&at| shards[at]).collect();
            if !shards.is_empty() {
                self.arrival(replica, &shards, terms.deadline).await;
            }
            served(replica, &of(&later), self.shards, terms).await
        };
        let of_now = of(&now);
        let (at_once, waited) = tokio::join!(served(replica, &of_now, self.shards, terms), waiting);
        let mut answers = vec![Encoded::default(); items.len()];
        now.into_iter().zip(at_once.answers).for_each(|(at, answer)| answers[at] = answer);
        later.into_iter().zip(waited.answers).for_each(|(at, answer)| answers[at] = answer);
        Routed { answers, lag: at_once.lag.max(waited.lag) }
    }

    /// Waits until none of `shards` is on its way to a replica's group any more, for a while.
    async fn arrival(&self, replica: &Replica, shards: &BTreeSet<ShardId>, deadline: Instant) {
        let Some(_place) = self.routes.waiting_place() else { return };
        let until = deadline.min(Instant::now() + ARRIVAL_WAIT);
        let has_arrived = |machine: &KvMachine| {
            !shards.iter().any(|shard| matches!(machine.lifecycle(*shard), ShardState::Importing { .. }))
        };
        // It is late, or the replica has ended: what the machine says is answered.
        replica.wait_until(until, has_arrived).await;
    }

    /// Answers a batch that another node sent here for one group. What that group does not serve its machine refuses.
    ///
    /// # Errors
    /// [`Refusal::Unsupported`], with nothing done, where the sender speaks another format.
    pub(crate) async fn serve(&self, service: u8, body: &[u8], deadline: Duration) -> Result<Bytes, Refusal> {
        let malformed = || Refusal::Unsupported(format!("message for service {service} holds no batch"));
        let Envelope { trace, author, space, group, batch } =
            Envelope::decode(service, body).ok_or_else(malformed)?;
        let request: BatchRequest<'_> =
            proto::decode(batch).map_err(|error| Refusal::Unsupported(error.to_string()))?;
        if request.items.len() > ITEMS_MAX {
            let why = format!("batch has {} items, limit is {}", request.items.len(), ITEMS_MAX);
            return Err(Refusal::Unsupported(why));
        }
        let deadline = Instant::now() + deadline.min(Duration::from_millis(u64::from(request.deadline_ms)));
        let terms = RequestOptions::new(space, deadline, request.request_id);
        let terms = RequestOptions {
            consistency: request.consistency,
            forward: false,
            author: author.as_ref(),
            ..terms
        };
        let items: Vec<&Item<'_>> = request.items.iter().collect();
        let answering = async {
            match self.routes.map() {
                Ok(map) => self.group(&map, group, &items, terms).await.0,
                Err(error) => Routed::refused(&items, |_| error.clone()),
            }
        };
        let span = tracing::debug_span!("forwarded", id = %format_args!("{:032x}", terms.request_id), %group);
        let began = Instant::now();
        let mut traced = trace.and_then(|trace| self.tracer.go_on(trace, "forwarded", Kind::Server));
        if let Some(span) = &mut traced {
            span.set("flotilla.group", group.0);
            span.set("flotilla.request_id", format!("{:032x}", terms.request_id));
        }
        let (routed, stages) = Stages::of(traced, answering.instrument(span)).await;
        let took = began.elapsed();
        if let Some(unsaid) = self.slow_log.names(took) {
            let (id, took_ms) = (format_args!("{:032x}", terms.request_id), took.as_millis());
            let operations = items.len();
            tracing::warn!(%id, %group, operations, took_ms, %stages, unsaid, "request of another node was slow");
        }
        let mut answers = routed.answers;
        if self.level() < Level::SPACES {
            answers.iter_mut().for_each(for_first_release);
        }
        Ok(encoded::join(&answers, routed.lag))
    }
}

/// Whether a transaction under way held a key that was to be written: it ends soon. Transactions do not wait for each other
/// so, for they might do it in a circle.
fn is_held_up(item: &Item<'_>, answer: &Encoded) -> bool {
    !item.operation.is_internal() && answer.refusal().is_some_and(|error| error.code == Code::Contended)
}

/// The one shard that an operation concerns; none for a scan over several.
fn shard_of(operation: &Operation<'_>, shards: u32) -> Option<ShardId> {
    match *operation {
        Operation::Scan { prefix, .. } => proto::shard_of_prefix(prefix, shards),
        _ => operation.key().map(|key| proto::shard_of(key, shards)),
    }
}

/// What a replica knows of each of `shards`.
fn states_of(replica: &Replica, shards: &[Option<ShardId>]) -> Vec<Option<(ShardId, ShardState)>> {
    replica.group.read_stale(|machine| {
        shards.iter().map(|shard| shard.map(|shard| (shard, machine.lifecycle(shard)))).collect()
    })
}

/// Answers items at a replica, those on shards that it does not know to be served by saying so: a log that
/// learns of a write to a shard that is elsewhere learns nothing.
async fn served(replica: &Replica, items: &[&Item<'_>], shards: u32, terms: RequestOptions<'_>) -> Routed {
    let of_items: Vec<Option<ShardId>> = items.iter().map(|item| shard_of(&item.operation, shards)).collect();
    let refusals: Vec<Option<Error>> = states_of(replica, &of_items).into_iter().map(not_served).collect();
    if refusals.iter().all(Option::is_none) {
        return replica.answer(items, terms).await;
    }
    let routed = replica.answer(&rest_of(items, &refusals), terms).await;
    by_refusal(refusals, routed)
}

/// Says a lack of room as a node of the first release understands it, which takes a reply with a code that it does not know
/// for damaged.
fn for_first_release(answer: &mut Encoded) {
    if let Some(error) = answer.refusal().filter(|error| error.code == Code::InsufficientStorage) {
        *answer = Encoded::refused(Error { code: Code::Overloaded, ..error });
    }
}

/// The items that are not refused.
fn rest_of<'i, 'a>(items: &[&'i Item<'a>], refusals: &[Option<Error>]) -> Vec<&'i Item<'a>> {
    let kept = items.iter().zip(refusals).filter(|(_, refusal)| refusal.is_none());
    kept.map(|(item, _)| *item).collect()
}

/// The refusals, and between them, in their places, what became of the rest.
fn by_refusal(refusals: Vec<Option<Error>>, rest: Routed) -> Routed {
    let mut answered = rest.answers.into_iter();
    let mut next = || answered.next().expect("every item that is not refused is answered");
    let answers = refusals.into_iter().map(|refusal| refusal.map_or_else(&mut next, Encoded::refused));
    Routed { answers: answers.collect(), lag: rest.lag }
}

/// What the machine would say of a shard that it does not serve.
fn not_served(of: Option<(ShardId, ShardState)>) -> Option<Error> {
    let (shard, state) = of?;
    let code = Code::WrongGroup { shard, to: state.moved_to(), epoch: state.epoch() };
    let reads_on = is_on(Mutation::ServeReadsAfterFreeze) && matches!(state, ShardState::Frozen { .. });
    let is_served = reads_on || matches!(state, ShardState::Serving { .. });
    (!is_served).then(|| Error::new(code, format!("{shard} is not served by this group, it is {state}")))
}

/// Reads here what the leader could not send, because it is larger than a message between nodes: the value
/// was written when limits were higher, or grew beyond them while leaders changed.
async fn here_instead(
    replica: &Replica,
    items: &[&Item<'_>],
    mut routed: Routed,
    terms: RequestOptions<'_>,
) -> Routed {
    let too_large =
        |answer: &Encoded| answer.refusal().is_some_and(|error| error.code == Code::ValueTooLarge);
    let unsent = |at: &usize| items[*at].operation.is_read() && too_large(&routed.answers[*at]);
    let at: Vec<usize> = (0..items.len()).filter(unsent).collect();
    if !at.is_empty() {
        let reads: Vec<&Item<'_>> = at.iter().map(|&at| items[at]).collect();
        let here =
            replica.answer(&reads, RequestOptions { consistency: Consistency::Follower, ..terms }).await;
        at.into_iter().zip(here.answers).for_each(|(at, answer)| routed.answers[at] = answer);
    }
    routed
}

fn unmapped(shard: ShardId) -> Error {
    Error::new(Code::Internal, format!("the cluster's map has no {shard}"))
}

fn spent() -> Encoded {
    Encoded::refused(Error::new(Code::Overloaded, "answers of the batch reach their limit: ask again"))
}
