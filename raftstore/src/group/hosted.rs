//! A group's replica as the host drives it, without knowing its machine.

use super::AnyGroup;
use super::catch_up::LeaderSizes;
use crate::consensus::quiescence::ReplicaQuiescence;
use crate::consensus::quiescence::message::QuiescentGroupHeartbeat;
use crate::failover::candidacy::ReplicaElectionState;
use crate::replicas::HostedReplica;
use crate::transport::{CallRejection, RaftMessageHandler};
use crate::types::{RaftMemberAddresses, ReplicaIncarnationId, Vote};
use bytes::Bytes;
use futures_util::future::{BoxFuture, FutureExt};
use proto::{GroupId, NodeId};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

impl HostedReplica for AnyGroup {
    fn group_id(&self) -> GroupId {
        self.id()
    }

    fn message_handler(&self) -> Arc<dyn RaftMessageHandler> {
        self.inner.clone()
    }

    fn incarnation_id(&self) -> Option<ReplicaIncarnationId> {
        AnyGroup::replica_incarnation_id(self)
    }

    fn add_voter_addresses(&self, addresses: &mut BTreeMap<NodeId, String>) {
        AnyGroup::add_voter_addresses(self, addresses);
    }

    fn encode_committed_membership(&self) -> Bytes {
        AnyGroup::encode_committed_membership(self)
    }

    fn read_index(&self) -> BoxFuture<'static, Bytes> {
        let group = self.clone();
        async move { group.serve_read_index().await }.boxed()
    }

    fn serve_catch_up(&self, snapshot_after: Option<u64>) -> Bytes {
        if let Some(index) = snapshot_after {
            self.inner.snapshot_requests.request_after(index);
        }
        LeaderSizes { machine: self.inner.shared.size(), snapshot: self.inner.shared.snapshot_size() }
            .encode()
    }

    fn serve_value(&self, question: Bytes) -> BoxFuture<'static, Result<Bytes, CallRejection>> {
        let reader = self.inner.value_reader.clone();
        async move { reader.serve(question).await }.boxed()
    }

    fn data_bytes(&self) -> Option<u64> {
        self.has_recovered().then(|| self.inner.shared.data_bytes())
    }

    fn member_addresses(&self) -> BTreeMap<NodeId, RaftMemberAddresses> {
        self.status().members
    }

    fn yield_leadership_if_full(&self) -> BoxFuture<'_, ()> {
        AnyGroup::yield_leadership_if_full(self).boxed()
    }

    fn transfer_leadership(&self, deadline: Duration) -> BoxFuture<'_, ()> {
        async move {
            // A lone voter has no other to transfer leadership to, which is not an error.
            let is_alone = self.status().voters.len() <= 1;
            if is_alone {
                return;
            }
            if let Err(reason) = AnyGroup::hand_over(self, None, deadline).await {
                tracing::info!(group = %self.id(), %reason, "leadership was not handed over");
            }
        }
        .boxed()
    }

    fn retry_replication(&self, node: NodeId) -> BoxFuture<'_, ()> {
        async move {
            if self.leads() && self.inner.raft.trigger().reset_backoff([node.0]).await.is_err() {
                tracing::debug!(group = %self.id(), %node, "replication not retried: the group has stopped");
            }
        }
        .boxed()
    }

    fn vote_for_leader(&self, leader: NodeId) -> Option<Vote> {
        AnyGroup::vote_for_leader(self, leader)
    }

    fn election_state(&self) -> BoxFuture<'_, Option<ReplicaElectionState>> {
        AnyGroup::election_state(self).boxed()
    }

    fn quiescence(&self) -> &ReplicaQuiescence {
        &self.inner.quiescence
    }

    fn confirm_node_heartbeat(&self, leader: NodeId, heartbeat: QuiescentGroupHeartbeat) -> bool {
        let QuiescentGroupHeartbeat { term, index, .. } = heartbeat;
        let committed = self.inner.quiescence.follower.confirm(leader, term, index);
        let vote = Vote::new_committed(term, leader.0);
        committed.inspect(|id| self.inner.staleness.record_leader_commit(vote, *id, index)).is_some()
    }

    fn confirms_leader(&self, leader: NodeId, term: u64) -> bool {
        self.inner.confirms_leader(leader, term)
    }

    fn shutdown(&self) -> BoxFuture<'_, ()> {
        AnyGroup::shutdown(self).boxed()
    }
}
