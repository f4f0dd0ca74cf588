//! Confirms a leader for its reads by asking its followers' nodes, with one message for all groups that ask at the same time.
//!
//! ```text
//! query   (mailbox u64 · term u64) for each group
//! reply   confirmed u8 for each group, in order
//! ```
//! A node confirms a group if its replica's durable vote is still for the sender in that term. A vote is durable before it
//! counts, so once a majority has confirmed, no later leader had been elected when the query was sent. No clock is involved,
//! and the follower's openraft does not wake.
//!
//! This is only a fast path. Whatever it cannot confirm quickly, [`read_index`](super::read_index) leaves to Raft heartbeats:
//! a new leader, a joint membership, slow links, and peers of an earlier release, which reject the query.

use super::state_machine::adapter::Raft;
use crate::codec::{DecodeResult, take_u64};
use crate::config::RaftConfig;
use crate::consensus::quiescence::message::{GROUPS_PER_MESSAGE_MAX, is_confirmed};
use crate::locks::lock_mutex;
use crate::mutation::{Mutation, is_on};
use crate::services;
use crate::transport::{LaneKind, PeerRoundTrips, PeerTransport};
use crate::types::{ServerMetricsReceiver, TypeConfig, Vote};
use bytes::Bytes;
use common::batching::yield_while_queue_grows;
use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use openraft::async_runtime::WatchReceiver;
use openraft::{RaftState, ServerState};
use proto::{GroupId, NodeId};
use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;
use tokio::sync::mpsc;
use tokio::time::{Instant, timeout};

/// A peer that leaves this many queries unanswered gets no more, so that they never crowd heartbeats out of their lane.
const QUERIES_IN_FLIGHT_MAX: usize = 64;

/// After a failed query, a group uses Raft heartbeats for this many timeouts, so that few reads wait for both.
const PAUSE_TIMEOUTS: u32 = 10;

/// What a follower's node is asked: whether the replica at `mailbox` follows the sender in `term`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct LeadershipClaim {
    pub(crate) mailbox: GroupId,
    pub(crate) term: u64,
}

/// A claim on its way to `peer`. Anything but a confirmation drops `confirmations`.
struct PendingClaim {
    peer: NodeId,
    claim: LeadershipClaim,
    confirmations: mpsc::Sender<()>,
}

/// The handle to a node's task that sends the queries; cheap to clone.
#[derive(Clone)]
pub(crate) struct LeadershipQuerySender {
    /// Bounded by the groups' rounds in flight.
    claims: mpsc::UnboundedSender<PendingClaim>,
    round_trips: Arc<PeerRoundTrips>,
    timeout: Duration,
    is_enabled: Arc<AtomicBool>,
}

/// One group's use of its node's queries.
pub(crate) struct LeadershipConfirmer {
    group: GroupId,
    role: ServerMetricsReceiver,
    sender: LeadershipQuerySender,
    paused_until: Mutex<Instant>,
}

/// A leader's state at one moment.
struct LeaderView {
    commit_index: u64,
    /// The other voters.
    followers: Vec<(NodeId, LeadershipClaim)>,
}

impl LeadershipQuerySender {
    /// Returns the handle and its task.
    pub(crate) fn new(
        transport: Arc<PeerTransport>,
        config: &RaftConfig,
        is_enabled: Arc<AtomicBool>,
    ) -> (Self, impl Future<Output = ()> + use<>) {
        let (claims, waiting) = mpsc::unbounded_channel();
        let timeout = Duration::from_millis(config.heartbeat_interval_ms) / 2;
        let sender = Self { claims, round_trips: transport.round_trips().clone(), timeout, is_enabled };
        (sender, send_queries(transport, waiting, timeout))
    }
}

impl LeadershipConfirmer {
    pub(crate) fn new(group: GroupId, raft: &Raft, sender: LeadershipQuerySender) -> Self {
        Self { group, role: raft.server_metrics(), sender, paused_until: Mutex::new(Instant::now()) }
    }

    /// The read index, if a majority confirms this leader in queries that are sent from now on.
    pub(super) async fn try_read_index(&self, raft: &Raft) -> Option<u64> {
        let (LeadershipQuerySender { claims, round_trips, is_enabled, .. }, group) =
            (&self.sender, self.group);
        let node = {
            let role = self.role.borrow_watched();
            (role.state == ServerState::Leader).then_some(role.id)?
        };
        if !is_enabled.load(Ordering::Relaxed) || Instant::now() < *lock_mutex(&self.paused_until) {
            return None;
        }
        // Not from the metrics: followers may learn a commit index, and show its writes, before those are updated.
        let view = raft.with_raft_state(move |state| view_as_leader(group, node, state)).await.ok()?;
        let LeaderView { commit_index, mut followers } = view?;
        let needed = followers.len().div_ceil(2);
        if needed == 0 || is_on(Mutation::BelieveOldAnswers) {
            return Some(commit_index);
        }
        followers.retain(|(peer, _)| round_trips.to_peer(*peer) < self.sender.timeout / 2);
        if followers.len() < needed {
            return None;
        }
        let (confirmations, mut confirmed) = mpsc::channel(followers.len());
        for (peer, claim) in followers {
            claims.send(PendingClaim { peer, claim, confirmations: confirmations.clone() }).ok()?;
        }
        drop(confirmations);
        let quorum = async {
            for _ in 0..needed {
                confirmed.recv().await?;
            }
            Some(commit_index)
        };
        let index = timeout(self.sender.timeout, quorum).await.ok().flatten();
        if index.is_none() {
            *lock_mutex(&self.paused_until) = Instant::now() + PAUSE_TIMEOUTS * self.sender.timeout;
        }
        index
    }
}

/// `None` unless `node` leads as a voter of a uniform membership, and has committed an entry in its term. Before that, its commit
/// index may lack entries that an earlier leader has committed.
fn view_as_leader(group: GroupId, node: u64, state: &RaftState<TypeConfig>) -> Option<LeaderView> {
    let committed = state.local_committed()?;
    let term = committed.committed_leader_id().term;
    let membership = state.membership_state.effective().membership();
    let [voters] = &membership.get_joint_config()[..] else { return None };
    let leads =
        state.server_state == ServerState::Leader && *state.vote_ref() == Vote::new_committed(term, node);
    if !leads || !voters.contains(&node) {
        return None;
    }
    let followers = voters.iter().filter(|voter| **voter != node).map(|voter| {
        let mailbox = membership.get_node(voter)?.replica.frame_group_address(group);
        Some((NodeId(*voter), LeadershipClaim { mailbox, term }))
    });
    Some(LeaderView { commit_index: committed.index(), followers: followers.collect::<Option<_>>()? })
}

async fn send_queries(
    transport: Arc<PeerTransport>,
    mut waiting: mpsc::UnboundedReceiver<PendingClaim>,
    timeout: Duration,
) {
    let (mut queries, mut in_flight) = (FuturesUnordered::new(), BTreeMap::<NodeId, usize>::new());
    loop {
        tokio::select! {
            biased;
            Some(peer) = queries.next() => *in_flight.entry(peer).or_default() -= 1,
            first = waiting.recv() => {
                let Some(first) = first else { return };
                yield_while_queue_grows(|| waiting.len()).await;
                let claims = [first].into_iter().chain(std::iter::from_fn(|| waiting.try_recv().ok()));
                for (peer, claims) in split_into_queries(claims) {
                    let count = in_flight.entry(peer).or_default();
                    if *count < QUERIES_IN_FLIGHT_MAX {
                        *count += 1;
                        queries.push(ask_peer(&transport, peer, claims, timeout));
                    }
                }
            }
        }
    }
}

fn split_into_queries(claims: impl Iterator<Item = PendingClaim>) -> Vec<(NodeId, Vec<PendingClaim>)> {
    let mut queries: Vec<(NodeId, Vec<PendingClaim>)> = Vec::new();
    for claim in claims {
        match queries.iter_mut().rfind(|(peer, _)| *peer == claim.peer) {
            Some((_, claims)) if claims.len() < GROUPS_PER_MESSAGE_MAX => claims.push(claim),
            _ => queries.push((claim.peer, vec![claim])),
        }
    }
    queries
}

/// Returns `peer` once the query is no longer in flight.
async fn ask_peer(
    transport: &PeerTransport,
    peer: NodeId,
    claims: Vec<PendingClaim>,
    timeout: Duration,
) -> NodeId {
    let query = encode_query(claims.iter().map(|pending| pending.claim));
    match transport.call_on_lane(LaneKind::Heartbeat, peer, services::LEADERSHIP_QUERY, query, timeout).await
    {
        Ok(reply) => {
            for (position, pending) in claims.iter().enumerate() {
                if is_confirmed(&reply, position) && pending.confirmations.try_send(()).is_err() {
                    tracing::trace!(%peer, "a confirmation came after its round had ended");
                }
            }
        }
        Err(error) => tracing::trace!(%peer, %error, "a leadership query was not answered"),
    }
    peer
}

fn encode_query(claims: impl Iterator<Item = LeadershipClaim>) -> Bytes {
    let mut bytes = Vec::with_capacity(claims.size_hint().0 * 2 * size_of::<u64>());
    for word in claims.flat_map(|claim| [claim.mailbox.0, claim.term]) {
        bytes.extend_from_slice(&word.to_le_bytes());
    }
    bytes.into()
}

/// Builds the reply to a query, asking `confirm` about each group.
pub(crate) fn answer_leadership_query(
    mut query: &[u8],
    mut confirm: impl FnMut(LeadershipClaim) -> bool,
) -> DecodeResult<Bytes> {
    let mut reply = Vec::new();
    while !query.is_empty() {
        let mut word = || take_u64(&mut query, "leadership query");
        reply.push(u8::from(confirm(LeadershipClaim { mailbox: GroupId(word()?), term: word()? })));
    }
    Ok(reply.into())
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Both messages keep their layout, and a query that is cut short is an error.
    #[test]
    fn layouts_do_not_drift() {
        let claims = [7, 258].map(|id| LeadershipClaim { mailbox: GroupId(id), term: 3 });
        let query = encode_query(claims.into_iter());
        assert_eq!(query, [7_u64, 3, 258, 3].map(u64::to_le_bytes).concat());
        assert_eq!(answer_leadership_query(&query, |claim| claim == claims[1]).unwrap()[..], [0, 1]);
        assert!(answer_leadership_query(&query[..31], |_| true).is_err());
    }
}
