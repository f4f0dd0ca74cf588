//! A follower's side of [quiescence](super): the lease that node heartbeats renew, and the election that they postpone.
//!
//! Only a Raft heartbeat starts a lease; a node heartbeat renews one that has not lapsed. So a replica that has restarted, or
//! that may have voted since, refuses until openraft has accepted the leader again.
//!
//! Takes its lock only after openraft's metrics, never before.

use crate::config::RaftConfig;
use crate::locks::lock_mutex;
use crate::types::{LogId, MetricsReceiver, Vote};
use openraft::async_runtime::WatchReceiver;
use proto::NodeId;
use std::sync::Mutex;
use std::sync::atomic::AtomicBool;
use std::time::Duration;
use tokio::sync::Notify;
use tokio::time::Instant;

/// See the [module](self).
pub(crate) struct FollowerQuiescence {
    metrics: MetricsReceiver,
    lease: Duration,
    /// From a heartbeat to the start of the election timeout.
    election_delay: Duration,
    contact: Mutex<Option<LeaderContact>>,
    revoked: Notify,
    /// Whether a vote request went to openraft since the election timer last asked for its state.
    pub(crate) is_vote_requested: AtomicBool,
}

/// What this replica has heard from the leader of one term.
#[derive(Clone, Copy)]
struct LeaderContact {
    vote: Vote,
    /// The latest heartbeat of either kind.
    heard_at: Instant,
    /// The latest node heartbeat, and the end of the log then.
    quiescent: Option<(Instant, LogId)>,
    /// Whether the leader is being replaced by a transfer; its lease is void for good.
    is_revoked: bool,
}

impl FollowerQuiescence {
    pub(super) fn new(metrics: MetricsReceiver, config: &RaftConfig) -> Self {
        Self {
            metrics,
            lease: config.leader_lease(),
            election_delay: config.election_timeout_max(),
            contact: Mutex::default(),
            revoked: Notify::new(),
            is_vote_requested: AtomicBool::new(false),
        }
    }

    /// Records a Raft heartbeat that arrived at `heard_at` and that openraft has accepted.
    pub(crate) fn record_raft_heartbeat(&self, vote: Vote, heard_at: Instant) {
        match &mut *lock_mutex(&self.contact) {
            Some(contact) if contact.vote == vote => contact.heard_at = contact.heard_at.max(heard_at),
            Some(contact) if contact.vote > vote => {}
            contact => *contact = Some(LeaderContact { vote, heard_at, quiescent: None, is_revoked: false }),
        }
    }

    /// Renews the lease if this replica follows `leader` in `term`, and has applied its whole log, which ends at `index`.
    /// Returns that entry's id.
    pub(crate) fn confirm(&self, leader: NodeId, term: u64, index: u64) -> Option<LogId> {
        let vote = Vote::new_committed(term, leader.0);
        let last = {
            let metrics = self.metrics.borrow_watched();
            let follows = metrics.running_state.is_ok() && metrics.vote == vote;
            let is_last = |id: &LogId| id.index() == index && id.committed_leader_id().term == term;
            metrics
                .last_applied
                .filter(|id| follows && is_last(id) && metrics.last_log_index == Some(index))?
        };
        let mut contact = lock_mutex(&self.contact);
        let now = Instant::now();
        let contact = contact
            .as_mut()
            .filter(|it| it.vote == vote && !it.is_revoked && now < it.heard_at + self.lease)?;
        (contact.heard_at, contact.quiescent) = (now, Some((now, last)));
        Some(last)
    }

    /// Ends the lease of the leader with `vote`, which transfers its leadership.
    pub(crate) fn revoke_lease(&self, vote: Vote) {
        if let Some(contact) = lock_mutex(&self.contact).as_mut().filter(|contact| contact.vote == vote) {
            contact.is_revoked = true;
            self.revoked.notify_one();
        }
    }

    /// Resolves when a revocation may have moved the [start of the election timeout](Self::election_timeout_start).
    pub(crate) async fn wait_for_revocation(&self) {
        self.revoked.notified().await;
    }

    /// From when the election timeout counts, if node heartbeats have postponed it.
    pub(crate) fn election_timeout_start(&self) -> Option<Instant> {
        let contact = self.current_contact()?;
        let (at, _) = contact.quiescent?;
        Some(if contact.is_revoked { at } else { at + self.election_delay })
    }

    /// The vote and last log id, while a lease from a node heartbeat lasts.
    pub(super) fn leased_vote(&self) -> Option<(Vote, LogId)> {
        let contact = self.current_contact()?;
        let (at, last) = contact.quiescent?;
        (!contact.is_revoked && at.elapsed() < self.lease).then_some((contact.vote, last))
    }

    /// The contact with the leader, unless the replica's vote has changed since.
    fn current_contact(&self) -> Option<LeaderContact> {
        let vote = self.metrics.borrow_watched().vote;
        lock_mutex(&self.contact).filter(|contact| contact.vote == vote)
    }
}
