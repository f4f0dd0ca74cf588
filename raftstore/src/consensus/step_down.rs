//! Ends a leader's term without waiting for anybody.
//!
//! An openraft leader stays one until it sees a later vote. So it offers its leadership to a follower, and then votes for that
//! follower in the next term, as it would on request. The vote counts only if the follower does ask, and its log is checked
//! then. If the offer is lost, the followers elect after their timeouts.
//!
//! The offer queues behind the leader's entries, and holds only for a follower that has them all. So a leader that still has a
//! quorum also announces its vote on the heartbeat lane. The successor campaigns at once. The others cast the same vote, after
//! which late entries neither renew their leases nor make their logs longer than the successor's.

use super::state_machine::adapter::Raft;
use crate::transport::PeerTransport;
use crate::types::{Vote, VoteRequest};
use openraft::ServerState;
use openraft::async_runtime::WatchReceiver;
use proto::{GroupId, NodeId};

/// Steps down in favour of `successor`, or else of the voter with the longest log. Does nothing unless the replica leads in
/// `term` and has another voter.
pub(crate) async fn step_down(
    raft: &Raft,
    term: u64,
    successor: Option<NodeId>,
    announce: Option<(&PeerTransport, GroupId)>,
) {
    let Some(successor) = choose_successor(raft, term, successor) else { return };
    let stepped_down = async {
        raft.trigger().transfer_leader(successor).await.ok()?;
        // The log no longer grows.
        let last_log_id = raft.with_raft_state(|state| state.log_ids.last().copied()).await.ok()?;
        let request = VoteRequest::new(Vote::new(term + 1, successor), last_log_id);
        let from = Vote::new_committed(term, *raft.node_id());
        let request = VoteRequest { leadership_transfer_from: Some(from), ..request };
        if let Some((transport, group)) = announce {
            let metrics = raft.server_metrics().borrow_watched().clone();
            let membership = metrics.membership_config.membership();
            let others = membership.voter_ids().filter(|voter| *voter != metrics.id);
            for voter in others.filter_map(|voter| Some((voter, membership.get_node(&voter)?))) {
                transport.announce_step_down(group, voter, from, &request);
            }
        }
        raft.vote(request).await.ok()
    };
    if stepped_down.await.is_none() {
        tracing::debug!(term, "the replica stopped while it stepped down");
    }
}

fn choose_successor(raft: &Raft, term: u64, preferred: Option<NodeId>) -> Option<u64> {
    let metrics = raft.metrics();
    let metrics = metrics.borrow_watched();
    if metrics.state != ServerState::Leader || metrics.current_term != term {
        return None;
    }
    let matched = |voter: &u64| *metrics.replication.as_ref()?.get(voter)?;
    let acked_at = |voter: &u64| metrics.heartbeat.as_ref()?.get(voter)?.as_deref().copied();
    let others = metrics.membership_config.membership().voter_ids().filter(|voter| *voter != metrics.id);
    others.max_by_key(|voter| (Some(NodeId(*voter)) == preferred, matched(voter), acked_at(voter)))
}
