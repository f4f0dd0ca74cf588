//! Polls replicas for the changes watched on this node, with one reader task per group for any number of watchers.
//!
//! A local replica is read whenever it applies something. Without one, the hub long-polls a member on another node. Any
//! replica in contact with its leader will do: all report the same changes at the same revisions, some a little later. One
//! that is catching up or partitioned is skipped. The router's [`Routes`] remember which member answers, across watches.

use crate::machine::KvMachine;
use crate::replica::Replica;
use crate::request::FRAME_ROOM;
use crate::routing::router::Router;
use crate::routing::routes::Routes;
use crate::service::WatchTarget;
use crate::watching::audience::{Audience, Message, Questions, WatcherId};
use crate::watching::filter::Filter;
use crate::watching::news::{Cursor, Found, NarrowQuestion, Question, tell};
use crate::watching::selection::Selection;
use bytes::Bytes;
use proto::{Code, Error, GroupId, NodeId, Revision, ShardId, SpaceId};
use raftstore::{CallError, CallRejection, Group};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;
use tokio::sync::{mpsc, watch};
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, sleep_until, timeout, timeout_at};

/// The request lane's service number for polling all changes.
pub(crate) const WATCH_SERVICE: u8 = 21;

/// The service number for polling filtered changes. A build without it is polled for all changes.
pub(crate) const NARROW_WATCH_SERVICE: u8 = 23;

/// The delay after a delivery, which batches the writes in between.
const PACE: Duration = Duration::from_millis(1);

/// The delays before a shard is sought in another group, and before an unresponsive node is retried.
const SEARCH_PACE: Duration = Duration::from_millis(10);
const RETRY_PACE: Duration = Duration::from_millis(100);

/// The longest idle poll, after which the replica is polled again, or another one if it is partitioned.
const WAIT_MAX: Duration = Duration::from_secs(1);

/// The same while a watcher waits for the shards' revisions.
const JOIN_WAIT: Duration = Duration::from_millis(10);

/// How long a remote poll continues once there are new queries.
const GATHER_PACE: Duration = Duration::from_millis(50);

/// The extra time allowed for its reply.
const WAIT_GRACE: Duration = Duration::from_secs(1);

/// How long all members of a group may be unresponsive before its watchers are notified.
const SILENCE_MAX: Duration = Duration::from_secs(5);

/// The timeout for finding out why a replica is behind a watcher.
const CONFIRM_TIME: Duration = Duration::from_millis(500);

/// How often watchers get a progress notification.
const PROGRESS_PACE: Duration = Duration::from_secs(5);

/// The most queries per message, such that they and their results, without keys and values, fit a frame. The rest go first
/// next time.
const QUESTIONS_MAX: usize = FRAME_ROOM / 32;

/// The most watchers per node.
const WATCHERS_MAX: usize = 100_000;

/// See the [module](self).
pub(crate) struct Hub {
    router: Arc<Router>,
    audience: Mutex<Audience>,
    /// Signals that there are new queries.
    asks: watch::Sender<()>,
    /// When another node last answered for each group that is watched.
    remote_answers: Mutex<BTreeMap<GroupId, Instant>>,
}

impl Hub {
    pub(crate) fn new(router: Arc<Router>) -> Self {
        Self {
            router,
            audience: Mutex::default(),
            asks: watch::Sender::new(()),
            remote_answers: Mutex::default(),
        }
    }

    /// The number of watchers at this node.
    pub(crate) fn watchers(&self) -> usize {
        self.lock().len()
    }

    /// At most `most` watched keys and prefixes, with their watcher counts.
    pub(crate) fn selections(&self, most: usize) -> Vec<(SpaceId, WatchTarget, usize)> {
        self.lock().selections(most)
    }

    /// How many shards the cluster has.
    pub(crate) fn shards(&self) -> u32 {
        self.router.shards
    }

    /// Checks that a watch is allowed.
    ///
    /// # Errors
    /// Why it is not, or no longer, allowed.
    pub(crate) fn permit(&self, selection: &Selection) -> Result<(), Error> {
        self.router.permit_read(selection.space)
    }

    /// Whether changes of `shards` reach this node: each group has a replica here that is well in touch with its leader, or another
    /// node has answered for it after `since`.
    pub(super) fn is_current(&self, shards: &[ShardId], since: Instant) -> bool {
        // Well before the replica is skipped, so that a caller's timeout starts early.
        let lag_max = self.router.touch_max * 2 / 3;
        let homes = self.lock().homes(shards);
        homes.into_iter().all(|group| {
            let lag = replica_of(&self.router, group).and_then(|replica| replica.group.lag());
            lag.is_some_and(|lag| lag <= lag_max)
                || self.remote_answers().get(&group).is_some_and(|at| *at > since)
        })
    }

    /// Adds a watcher; see [`Audience::enter`].
    ///
    /// # Errors
    /// [`Code::Overloaded`] with too many watchers, [`Code::Unavailable`] if a shard's group is unknown.
    pub(super) fn enter(
        &self,
        selection: Selection,
        from: Vec<(ShardId, Option<Revision>)>,
    ) -> Result<(WatcherId, mpsc::Receiver<Message>), Error> {
        let map = self.router.routes.map()?;
        let home = |shard| self.router.routes.group_of(&map, shard);
        if let Some((shard, _)) = from.iter().find(|(shard, _)| home(*shard).is_none()) {
            return Err(Error::new(Code::Unavailable, format!("no group serves {shard}")));
        }
        let mut audience = self.lock();
        if audience.is_closed() {
            return Err(Error::new(Code::Unavailable, "the node is stopping"));
        }
        if audience.len() >= WATCHERS_MAX {
            return Err(Error::new(
                Code::Overloaded,
                format!("this node already has {WATCHERS_MAX} watchers"),
            ));
        }
        let entered = audience.enter(selection, from, |shard| home(shard).unwrap_or_default());
        drop(audience);
        self.asks.send_replace(());
        Ok(entered)
    }

    pub(super) fn leave(&self, id: WatcherId) {
        self.lock().leave(id);
    }

    fn lock(&self) -> MutexGuard<'_, Audience> {
        self.audience.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn remote_answers(&self) -> MutexGuard<'_, BTreeMap<GroupId, Instant>> {
        self.remote_answers.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Runs a reader task for every watched group until it is dropped, which ends all watches.
    pub(crate) async fn run(self: Arc<Self>) {
        let _open = Open(self.clone());
        let mut readers = JoinSet::new();
        let mut asks = self.asks.subscribe();
        let mut due = Instant::now() + PROGRESS_PACE;
        loop {
            asks.borrow_and_update();
            for group in self.lock().take_unasked() {
                readers.spawn(self.clone().read(group));
            }
            let is_watched = self.watchers() > 0;
            tokio::select! {
                changed = asks.changed() => changed.expect("the sender is this hub's own"),
                () = sleep_until(due), if is_watched => {
                    self.lock().tell_progress();
                    due = Instant::now() + PROGRESS_PACE;
                }
                Some(ended) = readers.join_next() => ended.expect("a reader of changes does not panic"),
            }
        }
    }

    /// Polls one group for as long as it has watchers.
    async fn read(self: Arc<Self>, group: GroupId) {
        let mut asks = self.asks.subscribe();
        let mut was_given_up = false;
        let mut answered = Instant::now();
        loop {
            asks.borrow_and_update();
            let (questions, wanted) = {
                let mut audience = self.lock();
                (audience.questions(group), audience.wanted())
            };
            if questions.is_empty() {
                self.remote_answers().remove(&group);
                return;
            }
            match replica_of(&self.router, group) {
                Some(replica) => {
                    let cursors: Vec<Cursor> = questions.iter().map(|(_, cursor)| *cursor).collect();
                    let mut applied = replica.group.applied();
                    applied.borrow_and_update();
                    let found = look_at(&replica.group, &cursors, Some(&wanted), usize::MAX).await;
                    answered = Instant::now();
                    // A replica whose disk stalls applies nothing, so only a timer shows that it has fallen behind.
                    let fresh_for =
                        self.router.touch_max.saturating_sub(replica.group.lag().unwrap_or_default());
                    // Holding the replica would hide its shutdown from this task.
                    drop(replica);
                    if self.take(group, questions, found).await {
                        sleep(PACE).await;
                        continue;
                    }
                    tokio::select! {
                        applied = applied.changed() => if applied.is_err() {
                            // The replica has ended; another takes its place, here or elsewhere.
                            sleep(RETRY_PACE).await;
                        },
                        _ = asks.changed() => {}
                        () = sleep(WAIT_MAX.min(fresh_for + PACE)) => {}
                    }
                }
                None => {
                    // A poll that a watcher waits for is not interrupted, nor is the one after an interrupted poll.
                    // Otherwise, if watchers arrived faster than replies, nothing would be delivered and no unresponsive
                    // member detected.
                    let joins = questions.iter().any(|(whom, _)| whom.is_some());
                    let is_urgent = joins || was_given_up;
                    let wait = if is_urgent { JOIN_WAIT } else { WAIT_MAX };
                    let asked = tokio::select! {
                        is_answered = self.ask_elsewhere(group, questions, &wanted, wait) => Some(is_answered),
                        () = more_to_ask(&mut asks), if !is_urgent => None,
                        // After an election the node that is asked may be the former leader, which hangs.
                        () = local_replica_is_current(&self.router, group) => None,
                    };
                    was_given_up = asked.is_none();
                    match asked {
                        Some(true) => {
                            answered = Instant::now();
                            self.remote_answers().insert(group, answered);
                        }
                        Some(false) if answered.elapsed() >= SILENCE_MAX => self.lock().give_up(group),
                        Some(false) | None => {}
                    }
                }
            }
        }
    }

    /// Polls a group on other nodes and dispatches the results; returns whether any node answered.
    async fn ask_elsewhere(
        &self,
        group: GroupId,
        mut questions: Questions,
        wanted: &Filter,
        wait: Duration,
    ) -> bool {
        questions.truncate(QUESTIONS_MAX);
        let cursors = questions.iter().map(|(_, cursor)| *cursor).collect();
        let wait_ms = u32::try_from(wait.as_millis()).unwrap_or(u32::MAX);
        let question = Question { group, cursors, wait_ms };
        let found = self.ask(NarrowQuestion { question, wanted: wanted.patterns().to_vec() }).await;
        let is_answered = found.is_some();
        match found {
            Some(found) => drop(self.take(group, questions, found).await),
            None => {
                sleep(RETRY_PACE).await;
                // The group may be gone, with no member left to say where its shards went.
                let asked = questions.iter().map(|(_, cursor)| (cursor.shard, None));
                self.look_elsewhere(group, asked.collect());
            }
        }
        is_answered
    }

    /// Dispatches the results; returns whether any was new.
    async fn take(&self, group: GroupId, questions: Questions, found: Vec<Found>) -> bool {
        let is_news = questions.iter().zip(&found).any(|((_, cursor), found)| found.is_news(cursor));
        let astray = self.lock().take(group, questions.into_iter().zip(found));
        if !astray.is_empty() {
            sleep(SEARCH_PACE).await;
            self.look_elsewhere(group, astray);
        }
        is_news
    }

    /// Redirects the shards that `group` does not serve to their new groups.
    fn look_elsewhere(&self, group: GroupId, astray: BTreeMap<ShardId, Option<GroupId>>) {
        let Ok(map) = self.router.routes.map() else { return };
        let mut audience = self.lock();
        let mut has_moved = false;
        for (shard, to) in astray {
            let known = to.or_else(|| self.router.routes.group_of(&map, shard));
            has_moved |= audience.move_to(shard, known.unwrap_or(group));
        }
        drop(audience);
        if has_moved {
            self.asks.send_replace(());
        }
    }

    /// Tries a group's members on other nodes in turn, the most likely first; `None` if none answers.
    async fn ask(&self, mut question: NarrowQuestion) -> Option<Vec<Found>> {
        let map = self.router.routes.map().ok()?;
        let (group, count) = (question.question.group, question.question.cursors.len());
        let mut asked = BTreeSet::from([self.router.host.node()]);
        let mut time = WAIT_MAX + WAIT_GRACE;
        while let Some(node) = self.router.routes.next_to_ask(&map, group, &asked) {
            asked.insert(node);
            let Some(address) = Routes::peer_of(&map, node) else { continue };
            let found = match self.call(node, &address, &question, time).await {
                Ok(found) => proto::decode::<Vec<Found>>(&found).map_err(|error| error.to_string()),
                Err(error) => {
                    if !matches!(error, CallError::Refused(CallRejection::Overloaded(_))) {
                        self.router.routes.doubt(group, node);
                    }
                    Err(error.to_string())
                }
            };
            match found {
                Ok(found) if found.len() == count => {
                    self.router.routes.answered(group, node);
                    return Some(found);
                }
                Ok(_) => tracing::debug!(%group, %node, "cannot fetch changes: the answer does not fit"),
                Err(why) => tracing::debug!(%group, %node, why, "cannot fetch changes"),
            }
            // The watchers have waited already: the next member answers at once, or is passed over sooner.
            (question.question.wait_ms, time) = (0, WAIT_GRACE);
        }
        None
    }

    /// Polls one node, without the filter if it does not support one.
    async fn call(
        &self,
        node: NodeId,
        address: &str,
        asked: &NarrowQuestion,
        time: Duration,
    ) -> Result<Bytes, CallError> {
        let send =
            |service, body: Vec<u8>| self.router.host.call(node, address, service, Bytes::from(body), time);
        match send(NARROW_WATCH_SERVICE, proto::encode(asked)).await {
            Err(CallError::Refused(CallRejection::Unsupported(_))) => {
                send(WATCH_SERVICE, proto::encode(&asked.question)).await
            }
            answered => answered,
        }
    }
}

/// Waits for new queries, and then a little longer to batch them: another node keeps working on each poll until it has
/// changes, even on one that was cancelled here.
async fn more_to_ask(asks: &mut watch::Receiver<()>) {
    // The sender is the hub's own, which outlives its readers.
    if asks.changed().await.is_ok() {
        sleep(GATHER_PACE).await;
    }
}

/// Resolves once this node has a replica of `group` that is up to date.
async fn local_replica_is_current(router: &Router, group: GroupId) {
    loop {
        sleep(RETRY_PACE).await;
        if replica_of(router, group).is_some() {
            return;
        }
    }
}

/// Closes all watches when it is dropped.
struct Open(Arc<Hub>);

impl Drop for Open {
    fn drop(&mut self) {
        self.0.lock().close();
    }
}

/// This node's replica of a group, unless it is catching up or partitioned and so sees changes late or never.
fn replica_of(router: &Router, group: GroupId) -> Option<Arc<Replica>> {
    let is_up_to_date = |replica: &Arc<Replica>| {
        let lag = replica.group.lag();
        replica.group.has_recovered() && lag.is_some_and(|lag| lag <= router.touch_max)
    };
    router.replicas.get(group).filter(is_up_to_date)
}

/// Reads the changes from a replica.
///
/// If a watcher is ahead of the replica, the replica first catches up to the leader's read index. If the watcher is still
/// ahead, the cluster was restored and its revisions restarted, so the watcher's position is lost.
async fn look_at(
    group: &Group<KvMachine>,
    cursors: &[Cursor],
    wanted: Option<&Filter>,
    payload_bytes_max: usize,
) -> Vec<Found> {
    let look = |machine: &KvMachine| tell(machine, cursors, wanted, payload_bytes_max);
    let found = group.read_stale(look);
    if !cursors.iter().zip(&found).any(|(cursor, found)| found.is_behind(cursor)) {
        return found;
    }
    let confirmed = timeout(CONFIRM_TIME, group.read_following(CONFIRM_TIME, look)).await;
    let Ok(Ok(mut confirmed)) = confirmed else { return found };
    for (cursor, found) in cursors.iter().zip(&mut confirmed) {
        if found.is_behind(cursor)
            && let Found::Changes { revision, .. } = *found
        {
            *found = Found::Forgotten { revision };
        }
    }
    confirmed
}

/// Answers another node's poll once there are changes.
///
/// # Errors
/// [`CallRejection`]; another replica may answer.
pub(crate) async fn serve(router: &Router, body: &[u8], deadline: Duration) -> Result<Bytes, CallRejection> {
    let question = proto::decode(body).map_err(|error| CallRejection::Unsupported(error.to_string()))?;
    answer(router, question, None, deadline).await
}

/// Answers another node's poll once there are matching changes, or many others.
///
/// # Errors
/// [`CallRejection`]; another replica may answer.
pub(crate) async fn serve_narrow(
    router: &Router,
    body: &[u8],
    deadline: Duration,
) -> Result<Bytes, CallRejection> {
    let NarrowQuestion { question, wanted } =
        proto::decode(body).map_err(|error| CallRejection::Unsupported(error.to_string()))?;
    answer(router, question, Some(wanted.into_iter().collect()), deadline).await
}

async fn answer(
    router: &Router,
    Question { group, cursors: asked, wait_ms }: Question,
    wanted: Option<Filter>,
    deadline: Duration,
) -> Result<Bytes, CallRejection> {
    let replica = replica_of(router, group);
    let missing = || CallRejection::Unavailable(format!("no replica of {group} that is up to date is here"));
    let replica = replica.ok_or_else(missing)?;
    let until = Instant::now() + deadline.min(Duration::from_millis(u64::from(wait_ms)));
    let mut applied = replica.group.applied();
    let mut cursors = asked.clone();
    loop {
        applied.borrow_and_update();
        let found = look_at(&replica.group, &cursors, wanted.as_ref(), router.payload_bytes_max).await;
        let is_due = asked.iter().zip(&found).any(|(cursor, found)| found.is_due(cursor));
        if is_due || !matches!(timeout_at(until, applied.changed()).await, Ok(Ok(()))) {
            return Ok(Bytes::from(proto::encode(&found)));
        }
        // Unwanted changes are scanned only once.
        for (cursor, found) in cursors.iter_mut().zip(&found) {
            if let Found::Changes { revision, .. } = found {
                cursor.after = cursor.after.max(Some(*revision));
            }
        }
        sleep(PACE).await;
    }
}

#[cfg(test)]
mod tests;
