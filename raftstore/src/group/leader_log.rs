//! One log line for each new leader that a replica learns of, with group and term.

use crate::types::Vote;
use proto::{GroupId, NodeId};

/// The target of the lines of replicas that do not lead themselves, so that a process with several nodes can leave them out.
const FOLLOWER_TARGET: &str = "raftstore::group::leader_log::follower";

/// See the [module](self).
pub(super) struct LeaderChangeLogger {
    node: NodeId,
    group: GroupId,
    /// The latest term whose leader is known; a term has at most one.
    term: Option<u64>,
}

impl LeaderChangeLogger {
    /// A leader that `stored_vote` names is from before the replica's start, and so is not new.
    pub(super) fn new(node: NodeId, group: GroupId, stored_vote: Option<Vote>) -> Self {
        let term = stored_vote.filter(|vote| vote.committed).map(|vote| vote.leader_id.term);
        Self { node, group, term }
    }

    /// Logs the leader that `vote` names, unless it was known before. The vote must be durable, or a restart repeats the line.
    pub(super) fn log_if_new_leader(&mut self, vote: Vote) {
        let (leader, term) = (NodeId(vote.leader_id.voted_for), vote.leader_id.term);
        if !vote.committed || self.term >= Some(term) {
            return;
        }
        self.term = Some(term);
        let (node, group) = (self.node, self.group);
        if leader == node {
            tracing::info!(%node, %group, term, %leader, "new leader elected");
        } else {
            tracing::info!(target: FOLLOWER_TARGET, %node, %group, term, %leader, "following a new leader");
        }
    }
}
