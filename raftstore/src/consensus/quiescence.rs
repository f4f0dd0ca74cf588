//! Quiescence: a group without work sends no Raft heartbeats, and its replicas' tasks sleep.
//!
//! Instead, at each heartbeat interval the leader's node sends every peer one **node heartbeat**. It lists the quiescent groups
//! that the two share, each with its term and last index, and the reply says which of them the peer confirms. Neither side
//! involves openraft, whose leases therefore lapse; [`leader`] and [`follower`] keep them in its place.
//!
//! ```text
//!             no work for five heartbeats, every member has the whole log and answers heartbeats
//!   awake ───────────────────────────────────────────────────────────────────────────────────────▶ quiescent
//!         ◀───────────────────────────────────────────────────────────────────────────────────────
//!             a write, a transfer, a stuck read, any change of the leader's state, a member that refuses or is silent
//! ```
//!
//! **No message puts a follower to sleep or wakes it**, so none can be lost. A node heartbeat postpones one election by one
//! timeout, exactly as a Raft heartbeat does, and only for the leader and term that the follower already follows. A restarted
//! leader never resumes its term, so they also identify the leader's process.
//!
//! Commits and linearizable reads rely on none of this: a read confirms leadership in a round of its own. A peer of
//! an earlier release rejects node heartbeats, which wakes the group like any refusal.

pub(crate) mod follower;
pub(crate) mod leader;
pub(crate) mod message;

use super::state_machine::adapter::Raft;
use crate::config::RaftConfig;
use crate::types::{VoteRequest, VoteResponse};
use follower::FollowerQuiescence;
use leader::LeaderQuiescence;

/// One replica's part in quiescence, in either role.
pub(crate) struct ReplicaQuiescence {
    pub(crate) leader: LeaderQuiescence,
    pub(crate) follower: FollowerQuiescence,
}

impl ReplicaQuiescence {
    pub(crate) fn new(raft: &Raft, config: &RaftConfig) -> Self {
        Self {
            leader: LeaderQuiescence::new(raft.clone(), config),
            follower: FollowerQuiescence::new(raft.metrics(), config),
        }
    }

    /// Rejects a vote or pre-vote during a lease that node heartbeats have renewed, as openraft does during its own.
    pub(crate) fn reject_during_lease(&self, request: &VoteRequest) -> Option<VoteResponse> {
        let (vote, last_log_id) = self.follower.leased_vote().or_else(|| self.leader.leased_vote())?;
        // By term, as on the wire. A leader that steps down has voted for its successor before its lease here ends.
        let is_transfer =
            request.leadership_transfer_from.is_some_and(|from| from.leader_id.term == vote.leader_id.term);
        (!is_transfer).then(|| VoteResponse::new(vote, Some(last_log_id), false))
    }
}
