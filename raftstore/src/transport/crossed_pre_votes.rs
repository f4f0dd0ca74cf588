//! Prevents split votes on slow links.
//!
//! Followers' timeouts differ by at most a few hundred milliseconds. If messages take that long, two of them send pre-votes
//! that cross, grant each other's, and both become candidates, in term after term. So of two equal requests that cross, the
//! replica with the higher rank refuses the other's.
//!
//! It refuses each peer once per term: its own requests may never arrive.

use crate::locks::lock_mutex;
use crate::types::{LogId, VoteRequest};
use proto::{GroupId, NodeId};
use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};

/// One replica's pre-votes, by peer.
#[derive(Clone, Debug, Default)]
pub(crate) struct CrossedPreVotes(Arc<Mutex<BTreeMap<NodeId, PeerPreVotes>>>);

#[derive(Debug, Default)]
struct PeerPreVotes {
    in_flight: usize,
    /// The term and last log id of the latest request to the peer.
    requested: (u64, Option<LogId>),
    refused_term: u64,
}

/// Counts a request as in flight until it is dropped.
pub(super) struct InflightPreVote<'a>(&'a CrossedPreVotes, NodeId);

impl Drop for InflightPreVote<'_> {
    fn drop(&mut self) {
        lock_mutex(&self.0.0).entry(self.1).and_modify(|peer| peer.in_flight -= 1);
    }
}

impl CrossedPreVotes {
    pub(super) fn begin_request(&self, to: NodeId, request: &VoteRequest) -> InflightPreVote<'_> {
        let mut peers = lock_mutex(&self.0);
        let peer = peers.entry(to).or_default();
        peer.in_flight += 1;
        peer.requested = (request.vote.leader_id().term, request.last_log_id);
        InflightPreVote(self, to)
    }

    /// Whether the replica of `group` on `node` refuses `request` in favour of its own.
    pub(crate) fn refuses(&self, group: GroupId, node: NodeId, request: &VoteRequest) -> bool {
        let (term, candidate) = (request.vote.leader_id().term, NodeId(request.vote.leader_id().voted_for));
        let mut peers = lock_mutex(&self.0);
        peers.get_mut(&candidate).is_some_and(|peer| {
            peer.in_flight > 0
                && peer.requested == (term, request.last_log_id)
                && rank(group, node) > rank(group, candidate)
                && std::mem::replace(&mut peer.refused_term, term) != term
        })
    }
}

/// Differs for all nodes, and favours another one in each group.
fn rank(group: GroupId, node: NodeId) -> u64 {
    node.0.wrapping_add(group.0).wrapping_mul(0x9e37_79b9_7f4a_7c15)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::types::Vote;

    /// Of two requests that cross, exactly one is refused, once; none is while no request is in flight.
    #[test]
    fn one_of_two_is_refused_once() {
        let (group, nodes) = (GroupId(1), [NodeId(1), NodeId(2)]);
        let request = |at: usize, term| VoteRequest::new(Vote::new(term, nodes[at].0), None);
        let replicas = [CrossedPreVotes::default(), CrossedPreVotes::default()];
        let refusals = |term| {
            (0..2).filter(|&at| replicas[at].refuses(group, nodes[at], &request(1 - at, term))).count()
        };
        let send = |term| [0, 1].map(|at| replicas[at].begin_request(nodes[1 - at], &request(at, term)));
        drop(send(5));
        assert_eq!(refusals(5), 0);
        let _in_flight = send(5);
        assert_eq!([refusals(6), refusals(5), refusals(5)], [0, 1, 0]);
    }
}
