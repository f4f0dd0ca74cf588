//! A leader's side of [quiescence](super): when its group goes to sleep and wakes, and the acknowledgements that openraft does
//! not see meanwhile.
//!
//! Must never vouch for a leader that could not send Raft heartbeats. So work wakes the group before it reaches openraft, and
//! the group sleeps again only after every member has answered a Raft heartbeat that was sent later. A leader that is stuck on
//! its disk, or in a transfer, stays awake and silent, and is replaced.
//!
//! Takes its lock only after openraft's metrics, never before.

use super::message::QuiescentGroupHeartbeat;
use crate::config::RaftConfig;
use crate::consensus::state_machine::adapter::Raft;
use crate::locks::lock_mutex;
use crate::types::{LogId, MetricsReceiver, TypeConfig, Vote};
use openraft::async_runtime::WatchReceiver;
use openraft::raft::linearizable_read::LinearizerOption;
use openraft::{Instant as _, RaftMetrics, ServerState};
use proto::{GroupId, NodeId};
use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;
use tokio::sync::Notify;
use tokio::time::Instant;

/// The heartbeat intervals without work before a group sleeps. More than the age of an acknowledgement that `begin_period`
/// accepts, so that those are newer than the latest work.
const IDLE_HEARTBEATS_MIN: u32 = 5;

/// See the [module](self).
pub(crate) struct LeaderQuiescence {
    raft: Raft,
    metrics: MetricsReceiver,
    heartbeat_interval: Duration,
    /// A member that is silent this long wakes the group, in time for a Raft heartbeat within the lease.
    silence_max: Duration,
    lease: Duration,
    /// Whether the replica leads and its ticker runs.
    is_leading: AtomicBool,
    state: Mutex<LeaderQuiescenceState>,
    woken: Notify,
}

#[derive(Default)]
struct LeaderQuiescenceState {
    /// The first tick after the latest work; `None` until that tick.
    idle_since: Option<Instant>,
    /// When the confirmation round in flight began.
    read_started: Option<Instant>,
    /// If set, `latest` is too.
    is_quiescent: bool,
    /// Whether openraft may consider the lease expired: since the last write, the group has slept or its quorum was late.
    needs_lease: bool,
    /// Kept after the group wakes, because its acknowledgements stay true.
    latest: Option<QuiescentPeriod>,
}

/// A group's state from going to sleep until waking.
struct QuiescentPeriod {
    vote: Vote,
    last_log_id: LogId,
    followers: Vec<QuiescentFollower>,
}

struct QuiescentFollower {
    node: NodeId,
    mailbox: GroupId,
    is_voter: bool,
    /// When the latest heartbeat that it has acknowledged was sent.
    acked_at: Instant,
}

impl QuiescentPeriod {
    /// The latest time that a quorum has acknowledged; `None` if the leader is the only voter.
    fn quorum_acked_at(&self) -> Option<Instant> {
        let acks = || self.followers.iter().filter(|it| it.is_voter).map(|it| it.acked_at);
        let needed = acks().count().div_ceil(2);
        acks().filter(|at| acks().filter(|other| other >= at).count() >= needed).max()
    }
}

impl LeaderQuiescence {
    pub(super) fn new(raft: Raft, config: &RaftConfig) -> Self {
        let heartbeat_interval = Duration::from_millis(config.heartbeat_interval_ms);
        Self {
            metrics: raft.metrics(),
            raft,
            heartbeat_interval,
            silence_max: Duration::from_millis(config.election_timeout_ms_min),
            lease: config.leader_lease(),
            is_leading: AtomicBool::new(false),
            state: Mutex::default(),
            woken: Notify::new(),
        }
    }

    /// Wakes the group after a change of the replica's role, vote or membership.
    pub(crate) fn set_leading(&self, is_leading: bool) {
        self.is_leading.store(is_leading, Ordering::Relaxed);
        self.wake();
    }

    /// Resumes Raft heartbeats, and restarts the idle time.
    pub(crate) fn wake(&self) {
        self.wake_locked(&mut lock_mutex(&self.state));
    }

    fn wake_locked(&self, state: &mut LeaderQuiescenceState) {
        state.idle_since = None;
        if std::mem::take(&mut state.is_quiescent) {
            self.woken.notify_one();
        }
    }

    /// Makes the next write wait for a quorum, if the lease may end before the next heartbeat. openraft would refuse it.
    pub(crate) fn renew_before_write_if_due(&self, time_since_quorum: Duration) {
        if time_since_quorum + self.heartbeat_interval >= self.lease {
            lock_mutex(&self.state).needs_lease = true;
        }
    }

    /// Wakes the group for a new log entry. After a sleep this takes a round trip, because openraft accepts entries only
    /// within its own lease.
    pub(crate) async fn wake_for_write(&self) {
        let needs_lease = {
            let mut state = lock_mutex(&self.state);
            self.wake_locked(&mut state);
            state.needs_lease
        };
        if needs_lease {
            let option = LinearizerOption::new(Some(self.lease - self.heartbeat_interval), true);
            // Boxed, to keep it out of the future of every write.
            if let Err(error) = Box::pin(self.raft.get_read_linearizer(option)).await {
                tracing::debug!(%error, "the lease of a woken leader was not renewed");
            }
            let mut state = lock_mutex(&self.state);
            self.wake_locked(&mut state);
            state.needs_lease = false;
        }
    }

    /// Records the start or end of a read's confirmation round. It wakes the group only if it outlasts a heartbeat interval.
    pub(crate) fn set_read_in_flight(&self, is_in_flight: bool) {
        lock_mutex(&self.state).read_started = is_in_flight.then(Instant::now);
    }

    pub(crate) fn is_quiescent(&self) -> bool {
        lock_mutex(&self.state).is_quiescent
    }

    /// Resolves once the group is awake. For a single caller.
    pub(crate) async fn wait_until_awake(&self) {
        while self.is_quiescent() {
            self.woken.notified().await;
        }
    }

    /// Decides whether `group` sleeps through this heartbeat interval; if so, passes `send` each follower's heartbeat.
    pub(crate) fn tick(
        &self,
        group: GroupId,
        now: Instant,
        mut send: impl FnMut(NodeId, QuiescentGroupHeartbeat),
    ) {
        if !self.is_leading.load(Ordering::Relaxed) {
            return;
        }
        let metrics = self.metrics.borrow_watched();
        let state = &mut *lock_mutex(&self.state);
        let is_read_stuck = state.read_started.is_some_and(|at| now > at + self.heartbeat_interval);
        if is_read_stuck || metrics.running_state.is_err() || metrics.state != ServerState::Leader {
            return self.wake_locked(state);
        }
        if !state.is_quiescent {
            if now < *state.idle_since.get_or_insert(now) + IDLE_HEARTBEATS_MIN * self.heartbeat_interval {
                return;
            }
            let Some(period) = self.begin_period(group, now, &metrics) else { return };
            (state.latest, state.is_quiescent, state.needs_lease) = (Some(period), true, true);
        }
        let is_current = |period: &&QuiescentPeriod| {
            period.vote == metrics.vote
                && metrics.last_log_index == Some(period.last_log_id.index())
                && period.followers.iter().all(|follower| now < follower.acked_at + self.silence_max)
        };
        let Some(period) = state.latest.as_ref().filter(is_current) else { return self.wake_locked(state) };
        let (term, index) = (metrics.current_term, period.last_log_id.index());
        for follower in &period.followers {
            send(follower.node, QuiescentGroupHeartbeat { mailbox: follower.mailbox, term, index });
        }
    }

    /// `None` unless the whole log is applied here and durable on every member, and each has just answered a Raft heartbeat.
    fn begin_period(
        &self,
        group: GroupId,
        now: Instant,
        metrics: &RaftMetrics<TypeConfig>,
    ) -> Option<QuiescentPeriod> {
        let last_log_id = metrics.last_applied?;
        let membership = metrics.membership_config.membership();
        let is_voter = |node: u64| membership.voter_ids().any(|voter| voter == node);
        let is_settled = metrics.last_log_index == Some(last_log_id.index())
            && last_log_id.committed_leader_id().term == metrics.current_term
            && membership.get_joint_config().len() == 1
            && is_voter(metrics.id);
        if !is_settled || metrics.replication.as_ref()?.values().any(|matched| *matched != Some(last_log_id))
        {
            return None;
        }
        let mut followers = Vec::new();
        for (&node, member) in membership.nodes().filter(|(node, _)| **node != metrics.id) {
            let silence = metrics.heartbeat.as_ref()?.get(&node)?.as_ref()?.elapsed();
            let acked_at = now.checked_sub(silence).filter(|_| silence < 2 * self.heartbeat_interval)?;
            let mailbox = member.replica.frame_group_address(group);
            followers.push(QuiescentFollower {
                node: NodeId(node),
                mailbox,
                is_voter: is_voter(node),
                acked_at,
            });
        }
        Some(QuiescentPeriod { vote: metrics.vote, last_log_id, followers })
    }

    /// Records that `node` has confirmed a node heartbeat of `term` that was sent at `sent_at`.
    pub(crate) fn record_confirmation(&self, node: NodeId, term: u64, sent_at: Instant) {
        let mut state = lock_mutex(&self.state);
        let period = state.latest.as_mut().filter(|period| period.vote.leader_id().term == term);
        if let Some(follower) =
            period.and_then(|period| period.followers.iter_mut().find(|it| it.node == node))
        {
            follower.acked_at = follower.acked_at.max(sent_at);
        }
    }

    /// The time since `node` last acknowledged a heartbeat of a quiescent period in `term`.
    pub(crate) fn silence_of(&self, node: NodeId, term: u64) -> Option<Duration> {
        self.read_period(term, |period| {
            period.followers.iter().find(|it| it.node == node).map(|it| it.acked_at.elapsed())
        })
    }

    /// The time since a quorum last acknowledged this leader, by either kind of heartbeat.
    pub(crate) fn time_since_quorum(&self) -> Option<Duration> {
        let (term, by_raft) = {
            let metrics = self.metrics.borrow_watched();
            (metrics.current_term, metrics.last_quorum_acked.as_ref().map(|at| at.elapsed()))
        };
        let by_node = self.read_period(term, QuiescentPeriod::quorum_acked_at).map(|at| at.elapsed());
        by_raft.into_iter().chain(by_node).min()
    }

    /// The vote and last log id, while a lease from node heartbeats lasts.
    pub(super) fn leased_vote(&self) -> Option<(Vote, LogId)> {
        let vote = self.metrics.borrow_watched().vote;
        self.read_period(vote.leader_id().term, |period| {
            (period.quorum_acked_at()?.elapsed() < self.lease).then_some((period.vote, period.last_log_id))
        })
    }

    fn read_period<T>(&self, term: u64, read: impl FnOnce(&QuiescentPeriod) -> Option<T>) -> Option<T> {
        lock_mutex(&self.state)
            .latest
            .as_ref()
            .filter(|period| period.vote.leader_id().term == term)
            .and_then(read)
    }
}
