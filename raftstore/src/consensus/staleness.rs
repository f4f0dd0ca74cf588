//! How far a replica's state machine lags behind its leader, in time, as reported by stale reads.
//!
//! A leader's messages carry its commit index for as long as no other leader can have been elected (see
//! [`LeaderLeaseExpiredFlag`](crate::transport::raft_client::LeaderLeaseExpiredFlag)). Once this replica has applied that index, it is as
//! fresh as the leader was when it sent the message. A [failover](crate::failover) elects a leader sooner, but only if no member
//! hears from the old one.
//!
//! A message does not say when it was sent. While messages arrive at their interval, that was less than a round trip ago. After
//! a **gap** they may have waited for any time, in the network or while this process was paused. They then count only once the
//! leader has answered a request that began after the gap.

use crate::config::RaftConfig;
use crate::locks::lock_mutex;
use crate::transport::PeerRoundTrips;
use crate::types::{LogId, Vote};
use proto::NodeId;
use std::sync::{Arc, Mutex};
use std::time::Duration;
use tokio::sync::Notify;
use tokio::time::Instant;

/// Tracks how far a follower lags behind its leader's commits.
#[derive(Debug)]
pub(crate) struct StalenessTracker {
    /// A longer time between two messages, beyond a round trip, is a gap.
    interval_max: Duration,
    round_trips: Arc<PeerRoundTrips>,
    state: Mutex<StalenessTrackerState>,
    gap: Notify,
}

#[derive(Clone, Copy, Debug, Default)]
struct StalenessTrackerState {
    /// The highest term whose leader sent a message; older leaders are ignored.
    term: u64,
    /// The highest commit index reported. Entries that queue on a slow link carry older ones than the heartbeats beside them.
    committed: u64,
    /// When the latest message was read.
    heard_at: Option<Instant>,
    /// The end of the latest gap, until the leader has answered.
    gap_at: Option<Instant>,
    /// When this replica was last known to hold all that its leader had committed.
    fresh: Option<Freshness>,
    /// The oldest report whose index is not applied yet, and that index: it becomes `fresh` when it is.
    pending: Option<(Freshness, u64)>,
}

#[derive(Clone, Copy, Debug)]
struct Freshness {
    at: Instant,
    /// The sender, if `at` is when its message arrived.
    sent_by: Option<NodeId>,
}

impl StalenessTrackerState {
    fn advance_to_applied(&mut self, applied: u64) {
        if let Some((fresh, _)) = self.pending.take_if(|(_, committed)| *committed <= applied) {
            self.raise_freshness(fresh);
        }
    }

    fn raise_freshness(&mut self, fresh: Freshness) {
        if self.fresh.is_none_or(|known| known.at <= fresh.at) {
            self.fresh = Some(fresh);
        }
    }

    fn record_report(&mut self, fresh: Freshness, applied: u64) {
        self.advance_to_applied(applied);
        if self.committed <= applied {
            self.raise_freshness(fresh);
        } else if self.pending.is_none() {
            self.pending = Some((fresh, self.committed));
        }
    }
}

impl StalenessTracker {
    pub(crate) fn new(config: &RaftConfig, round_trips: Arc<PeerRoundTrips>) -> Self {
        let interval_max = Duration::from_millis(config.heartbeat_interval_ms) * 3 / 2;
        Self { interval_max, round_trips, state: Mutex::default(), gap: Notify::new() }
    }

    /// Records a message in which the leader with `vote` has committed `committed`, while `applied` is applied here.
    pub(crate) fn record_leader_commit(&self, vote: Vote, committed: LogId, applied: u64) {
        let (term, leader) = (vote.leader_id().term, NodeId(vote.leader_id().voted_for));
        let now = Instant::now();
        let mut state = lock_mutex(&self.state);
        if term < state.term {
            return;
        }
        state.term = term;
        // Until it has committed an entry of its own term, a leader does not know how far its predecessors committed.
        if committed.committed_leader_id().term < term {
            return;
        }
        state.committed = state.committed.max(committed.index());
        let interval = state.heard_at.replace(now).map_or(Duration::ZERO, |heard_at| now - heard_at);
        if interval > self.interval_max && interval > self.interval_max + self.round_trips.to_peer(leader) {
            state.gap_at = Some(now);
            self.gap.notify_one();
        }
        if state.gap_at.is_none() {
            state.record_report(Freshness { at: now, sent_by: Some(leader) }, applied);
        }
    }

    /// Records the read index that a leader has confirmed for a request that began at `requested_at`.
    pub(crate) fn record_read_index(&self, requested_at: Instant, index: u64, applied: u64) {
        let mut state = lock_mutex(&self.state);
        state.gap_at.take_if(|gap_at| *gap_at <= requested_at);
        state.committed = state.committed.max(index);
        state.record_report(Freshness { at: requested_at, sent_by: None }, applied);
    }

    /// Records that a quorum confirmed this replica as leader so long ago, for the time after it steps down.
    pub(crate) fn record_own_quorum(&self, time_since: Duration) {
        if let Some(at) = Instant::now().checked_sub(time_since) {
            lock_mutex(&self.state).raise_freshness(Freshness { at, sent_by: None });
        }
    }

    /// Resolves while a gap waits for [`record_read_index`](Self::record_read_index). For a single caller.
    pub(crate) async fn wait_for_gap(&self) {
        while lock_mutex(&self.state).gap_at.is_none() {
            self.gap.notified().await;
        }
    }

    /// The lag with `applied` applied, without a message's transit; `None` if no leader has reported since the start.
    pub(crate) fn lag(&self, applied: u64) -> Option<Duration> {
        self.freshness(applied).map(|fresh| fresh.at.elapsed())
    }

    /// The same with a round trip for the transit.
    pub(crate) fn lag_with_transit(&self, applied: u64) -> Option<Duration> {
        let Freshness { at, sent_by } = self.freshness(applied)?;
        Some(at.elapsed() + sent_by.map_or(Duration::ZERO, |leader| self.round_trips.to_peer(leader)))
    }

    fn freshness(&self, applied: u64) -> Option<Freshness> {
        let mut state = lock_mutex(&self.state);
        state.advance_to_applied(applied);
        state.fresh
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::types::CommittedLeaderId;

    fn id(term: u64, index: u64) -> LogId {
        LogId::new(CommittedLeaderId::new(term), index)
    }

    fn leader(term: u64) -> Vote {
        Vote::new_committed(term, 1)
    }

    fn tracker() -> StalenessTracker {
        StalenessTracker::new(&RaftConfig::default(), Arc::default())
    }

    async fn pass(ms: u64) {
        tokio::time::advance(Duration::from_millis(ms)).await;
    }

    /// The lag counts from the last message whose index is applied, not from the last message.
    #[tokio::test(start_paused = true)]
    async fn counts_from_what_was_applied() {
        let staleness = tracker();
        assert_eq!(staleness.lag(0), None);
        staleness.record_leader_commit(leader(1), id(1, 5), 5);
        pass(10).await;
        assert_eq!(staleness.lag(5), Some(Duration::from_millis(10)));
        staleness.record_leader_commit(leader(1), id(1, 8), 5);
        pass(10).await;
        staleness.record_leader_commit(leader(1), id(1, 9), 5);
        assert_eq!(staleness.lag(7), Some(Duration::from_millis(20)));
        assert_eq!(staleness.lag(8), Some(Duration::from_millis(10)));
    }

    /// After a gap no message counts until the leader has answered a request that began after it.
    #[tokio::test(start_paused = true)]
    async fn messages_after_a_gap_may_be_old() {
        let (staleness, before) = (tracker(), Instant::now());
        staleness.record_leader_commit(leader(1), id(1, 5), 5);
        pass(8_000).await;
        staleness.record_leader_commit(leader(1), id(1, 5), 5);
        staleness.record_read_index(before, 5, 5);
        staleness.record_leader_commit(leader(1), id(1, 5), 5);
        assert_eq!(staleness.lag(5), Some(Duration::from_secs(8)));
        staleness.wait_for_gap().await;
        staleness.record_read_index(Instant::now(), 9, 5);
        staleness.record_leader_commit(leader(1), id(1, 6), 6);
        assert_eq!(staleness.lag(6), Some(Duration::from_secs(8)), "the backlog is older than the answer");
        assert_eq!(staleness.lag(9), Some(Duration::ZERO));
    }

    /// On a slow link a round trip is added, and is no gap.
    #[tokio::test(start_paused = true)]
    async fn the_transit_counts() {
        let (staleness, round_trip) = (tracker(), Duration::from_millis(500));
        staleness.round_trips.record(NodeId(1), round_trip);
        staleness.record_leader_commit(leader(1), id(1, 5), 5);
        pass(500).await;
        staleness.record_leader_commit(leader(1), id(1, 5), 5);
        assert_eq!(staleness.lag_with_transit(5), Some(round_trip));
    }

    /// A deposed leader's messages do not make a replica look fresh.
    #[tokio::test(start_paused = true)]
    async fn a_deposed_leader_says_nothing() {
        let staleness = tracker();
        staleness.record_leader_commit(leader(2), id(2, 5), 5);
        pass(10).await;
        staleness.record_leader_commit(leader(1), id(1, 5), 5);
        assert_eq!(staleness.lag(5), Some(Duration::from_millis(10)));
    }

    /// A leader that has committed nothing yet does not make a replica look fresh: the one before it may have
    /// come further.
    #[tokio::test(start_paused = true)]
    async fn a_new_leader_says_nothing() {
        let staleness = tracker();
        staleness.record_leader_commit(leader(2), id(1, 5), 5);
        assert_eq!(staleness.lag(5), None);
        staleness.record_leader_commit(leader(2), id(2, 6), 6);
        assert_eq!(staleness.lag(6), Some(Duration::ZERO));
    }
}
