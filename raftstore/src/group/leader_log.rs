//! One log line for each new leader that a replica learns of, with group and term.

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
    /// `term` is that of the leader that the replica remembers from before its start, which is not new.
    pub(super) fn new(node: NodeId, group: GroupId, term: Option<u64>) -> Self {
        Self { node, group, term }
    }

    /// Logs `leader` unless the leader of `term` was known before.
    pub(super) fn log_if_new_leader(&mut self, leader: NodeId, term: u64) {
        if self.term >= Some(term) {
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
