//! The driver of groups: one task for each group that has members or requests. It works in rounds: check the group's fence,
//! apply all queued requests, act on deadlines, store the group if it must, and only then reply.
//!
//! Two nodes may both believe that they coordinate a group. A task therefore starts by writing a new fencing token, and every
//! round reads the token. A task that finds another one, or cannot reach the store, ends without replying; its clients get
//! `NOT_COORDINATOR` and look again. So a node evicts a member only if no other node has answered that member's heartbeats.

use super::machine::{
    Group, GroupEffects, JoinRequest, JoinedGeneration, MemberAssignment, ReplyTicket, SyncRequest,
};
use super::quota::{GroupGrowth, charge_failure, charge_for, charge_key, delete_with_charge};
use super::record::GroupRecord;
use super::settings::GroupSettings;
use super::store::{GroupFence, GroupStore, routing_key, store_failure};
use crate::broker::Broker;
use crate::error_code::ErrorCode;
use futures_util::TryFutureExt;
use parking_lot::Mutex;
use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::{mpsc, oneshot};
use tokio::time::{Instant, sleep};

/// The most groups that a node has in memory.
const LOADED_GROUPS_MAX: usize = 20_000;

/// The most requests that wait for one group's next round.
const QUEUED_REQUESTS_MAX: usize = 4096;

/// How often a task without requests checks that this node is still the coordinator.
const IDLE_CHECK_INTERVAL_MS: u64 = 500;

struct QueuedRequest {
    growth: Option<GroupGrowth>,
    work: GroupWork,
}

/// A request's work on the group, or its refusal. It returns its reply, which is sent once the round's changes are stored.
type GroupWork = Box<dyn FnOnce(Result<&mut LoadedGroup, ErrorCode>) -> DeferredReply + Send>;
type DeferredReply = Box<dyn FnOnce(&GroupFence) + Send>;

type ReplySender<T> = oneshot::Sender<Result<T, ErrorCode>>;
type ReplyReceiver<T> = oneshot::Receiver<Result<T, ErrorCode>>;

/// The queues of a node's group tasks, by group id.
#[derive(Default)]
struct GroupQueues(Mutex<HashMap<String, mpsc::Sender<QueuedRequest>>>);

/// Runs `work` on the group, in its next round. Returns the result with the fence of the state that was stored then.
pub(super) async fn with_group<T: Send + 'static>(
    broker: &Arc<Broker>,
    group_id: &str,
    growth: Option<GroupGrowth>,
    work: impl FnOnce(&mut LoadedGroup) -> Result<T, ErrorCode> + Send + 'static,
) -> Result<(T, GroupFence), ErrorCode> {
    if !broker.is_coordinator_of(routing_key(group_id).as_bytes()) {
        return Err(ErrorCode::NotCoordinator);
    }
    let (sender, receiver) = oneshot::channel();
    let work: GroupWork = Box::new(move |group| {
        let result = group.and_then(work);
        // The receiver is gone only if the request's connection is.
        Box::new(move |fence| drop(sender.send(result.map(|value| (value, fence.clone())))))
    });
    enqueue(broker, group_id, QueuedRequest { growth, work })?;
    receiver.await.unwrap_or(Err(ErrorCode::NotCoordinator))
}

fn enqueue(broker: &Arc<Broker>, group_id: &str, request: QueuedRequest) -> Result<(), ErrorCode> {
    let queues = broker.host.shared::<GroupQueues>();
    let mut queues = queues.0.lock();
    // A queue is closed here only if its task has panicked.
    if let Some(queue) = queues.get(group_id).filter(|queue| !queue.is_closed()) {
        return queue.try_send(request).map_err(|_| ErrorCode::CoordinatorNotAvailable);
    }
    if queues.len() >= LOADED_GROUPS_MAX {
        return Err(ErrorCode::CoordinatorNotAvailable);
    }
    let (queue, requests) = mpsc::channel(QUEUED_REQUESTS_MAX);
    queue.try_send(request).map_err(|_| ErrorCode::CoordinatorLoadInProgress)?;
    queues.insert(group_id.to_owned(), queue);
    let task = GroupTask {
        broker: broker.clone(),
        store: GroupStore::of(&broker.host),
        group_id: group_id.to_owned(),
        requests,
        started: Instant::now(),
    };
    tokio::spawn(task.run());
    Ok(())
}

/// A group in its task's memory, with the requests that wait for a rebalance.
pub(super) struct LoadedGroup {
    pub group: Group,
    /// The time of this round.
    pub now_ms: u64,
    fence: GroupFence,
    /// The size that is paid for. A group that an earlier release has stored pays only when it grows.
    charged_bytes: u64,
    /// Set while the group has members and the stored fencing token is another task's.
    must_claim: bool,
    pause_count: u64,
    last_ticket: u64,
    joins: BTreeMap<ReplyTicket, ReplySender<JoinedGeneration>>,
    syncs: BTreeMap<ReplyTicket, ReplySender<MemberAssignment>>,
}

impl LoadedGroup {
    pub(super) fn join(&mut self, request: JoinRequest) -> ReplyReceiver<JoinedGeneration> {
        let (ticket, (sender, receiver)) = (self.next_ticket(), oneshot::channel());
        self.joins.insert(ticket, sender);
        self.group.join(ticket, request, self.now_ms);
        receiver
    }

    pub(super) fn sync(&mut self, request: SyncRequest) -> ReplyReceiver<MemberAssignment> {
        let (ticket, (sender, receiver)) = (self.next_ticket(), oneshot::channel());
        self.syncs.insert(ticket, sender);
        self.group.sync(ticket, request, self.now_ms);
        receiver
    }

    fn next_ticket(&mut self) -> ReplyTicket {
        self.last_ticket += 1;
        ReplyTicket(self.last_ticket)
    }
}

fn send_replies<T>(
    waiting: &mut BTreeMap<ReplyTicket, ReplySender<T>>,
    replies: Vec<(ReplyTicket, Result<T, ErrorCode>)>,
) {
    for (ticket, reply) in replies {
        // A member that has closed its connection stays until its session ends.
        drop(waiting.remove(&ticket).expect("each ticket gets one reply").send(reply));
    }
}

struct GroupTask {
    broker: Arc<Broker>,
    store: GroupStore,
    group_id: String,
    requests: mpsc::Receiver<QueuedRequest>,
    started: Instant,
}

impl GroupTask {
    async fn run(mut self) {
        let stopping = self.broker.host.stopping();
        let has_retired = tokio::select! {
            ended = self.coordinate() => ended.is_ok(),
            () = stopping => false,
        };
        if !has_retired {
            self.broker.host.shared::<GroupQueues>().0.lock().remove(&self.group_id);
        }
    }

    /// Runs rounds until the group needs no task, or this node must stop coordinating it.
    async fn coordinate(&mut self) -> Result<(), ErrorCode> {
        let mut loaded = self.load().await?;
        let mut requests = Vec::new();
        loop {
            while requests.len() < QUEUED_REQUESTS_MAX
                && let Ok(request) = self.requests.try_recv()
            {
                requests.push(request);
            }
            self.run_round(&mut loaded, requests).await?;
            let deadline_ms = loaded.group.next_deadline_ms();
            if deadline_ms.is_none()
                && !loaded.fence.is_stored()
                && std::mem::take(&mut loaded.charged_bytes) > 0
            {
                delete_with_charge(&self.broker, &loaded.fence, &self.group_id).await?;
            }
            if deadline_ms.is_none() && self.try_retire() {
                return Ok(());
            }
            requests = self.wait_for_work(deadline_ms.unwrap_or(0)).await?;
            if !self.store.is_current(&loaded.fence).await.map_err(store_failure)? {
                return Err(ErrorCode::NotCoordinator);
            }
        }
    }

    async fn load(&self) -> Result<LoadedGroup, ErrorCode> {
        let key = charge_key(&self.group_id);
        let (record, charge) = tokio::try_join!(
            self.store.load(&self.group_id).map_err(store_failure),
            self.broker.group_quota.read(&key).map_err(charge_failure),
        )?;
        let fence = GroupFence::of(&self.group_id, record.as_ref());
        let GroupRecord { summary, members, .. } = record.unwrap_or_default();
        let (pause_count, now_ms) = (self.broker.host.pause_count(), self.now_ms());
        let must_claim = !members.is_empty();
        let group = Group::restore(GroupSettings::of(&self.broker.host), summary, members, now_ms);
        let uncharged_bytes = if fence.is_stored() { charge_for(group.content_bytes()) } else { 0 };
        Ok(LoadedGroup {
            must_claim,
            group,
            charged_bytes: charge.bytes().unwrap_or(uncharged_bytes),
            now_ms,
            fence,
            pause_count,
            last_ticket: 0,
            joins: BTreeMap::new(),
            syncs: BTreeMap::new(),
        })
    }

    /// Returns the next request, or none at the deadline.
    async fn wait_for_work(&mut self, deadline_ms: u64) -> Result<Vec<QueuedRequest>, ErrorCode> {
        loop {
            let wait_ms = deadline_ms.saturating_sub(self.now_ms()).min(IDLE_CHECK_INTERVAL_MS);
            let request = tokio::select! {
                biased;
                request = self.requests.recv() => request,
                () = sleep(Duration::from_millis(wait_ms)) => None,
            };
            if !self.broker.is_coordinator_of(routing_key(&self.group_id).as_bytes()) {
                return Err(ErrorCode::NotCoordinator);
            }
            if request.is_some() || self.now_ms() >= deadline_ms {
                return Ok(request.into_iter().collect());
            }
        }
    }

    /// Raises the group's charge to what the requests may add. Those whose token cannot pay are refused.
    async fn charge_growth(
        &mut self,
        loaded: &mut LoadedGroup,
        requests: Vec<QueuedRequest>,
    ) -> Result<Vec<(GroupWork, Result<(), ErrorCode>)>, ErrorCode> {
        let (mut admitted, mut content_bytes) = (Vec::new(), None);
        for QueuedRequest { growth, work } in requests {
            let Some(GroupGrowth { caller, added_bytes }) = growth else {
                admitted.push((work, Ok(())));
                continue;
            };
            let grown =
                content_bytes.unwrap_or_else(|| loaded.group.content_bytes()) + added_bytes(&loaded.group);
            let (needed, mut verdict) = (charge_for(grown), Ok(()));
            if needed > loaded.charged_bytes {
                let key = charge_key(&self.group_id);
                verdict = self
                    .broker
                    .group_quota
                    .charge(&key, &caller, needed)
                    .await
                    .map(drop)
                    .map_err(charge_failure);
            }
            match verdict {
                Ok(()) => {
                    (content_bytes, loaded.charged_bytes) = (Some(grown), loaded.charged_bytes.max(needed))
                }
                Err(ErrorCode::GroupMaxSizeReached) => {}
                Err(code) => return Err(code),
            }
            admitted.push((work, verdict));
        }
        Ok(admitted)
    }

    async fn run_round(
        &mut self,
        loaded: &mut LoadedGroup,
        requests: Vec<QueuedRequest>,
    ) -> Result<(), ErrorCode> {
        let requests = self.charge_growth(loaded, requests).await?;
        // The time is read first, so that a pause which it includes is counted below.
        loaded.now_ms = self.now_ms();
        let pause_count = self.broker.host.pause_count();
        if std::mem::replace(&mut loaded.pause_count, pause_count) != pause_count {
            loaded.group.restart_timeouts(self.now_ms());
        }
        let generation = loaded.group.summary().generation;
        let replies: Vec<_> =
            requests.into_iter().map(|(work, verdict)| work(verdict.and(Ok(&mut *loaded)))).collect();
        loaded.group.expire(loaded.now_ms);
        let GroupEffects { must_store, joins, syncs, evicted } = loaded.group.take_effects();
        if std::mem::take(&mut loaded.must_claim) || must_store {
            self.save(loaded).await?;
        }
        send_replies(&mut loaded.joins, joins);
        send_replies(&mut loaded.syncs, syncs);
        replies.into_iter().for_each(|reply| reply(&loaded.fence));
        let group = self.group_id.as_str();
        for member in evicted {
            tracing::info!(group, member, "removed a member that timed out from its consumer group");
        }
        if loaded.group.summary().generation != generation {
            let (generation, members) = (loaded.group.summary().generation, loaded.group.members().count());
            tracing::info!(group, generation, members, "consumer group has a new generation");
        }
        Ok(())
    }

    async fn save(&mut self, loaded: &mut LoadedGroup) -> Result<(), ErrorCode> {
        // Older nodes do not protect the space.
        self.broker.log.check_supported().map_err(|_| ErrorCode::CoordinatorNotAvailable)?;
        let (summary, members) = loaded.group.stored_form();
        let record = GroupRecord {
            group_id: self.group_id.clone(),
            fencing_token: format!("{:032x}", rand::random::<u128>()),
            written_ms: self.broker.host.cluster_time().await.map_err(store_failure)?.latest_ms(),
            summary,
            members,
        };
        if !self.store.save(&loaded.fence, &record).await.map_err(store_failure)? {
            return Err(ErrorCode::NotCoordinator);
        }
        loaded.fence = GroupFence::of(&self.group_id, Some(&record));
        Ok(())
    }

    /// Removes the task's queue if it is empty. Requests are queued under the same lock, so none is lost.
    fn try_retire(&self) -> bool {
        let queues = self.broker.host.shared::<GroupQueues>();
        let mut queues = queues.0.lock();
        self.requests.is_empty() && queues.remove(&self.group_id).is_some()
    }

    fn now_ms(&self) -> u64 {
        u64::try_from(self.started.elapsed().as_millis()).unwrap_or(u64::MAX)
    }
}
