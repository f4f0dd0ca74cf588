//! The replicas that run on this node, whatever their machines.
//!
//! Must never let two replicas of one group run at once: a task that opens or drops one claims its group first.

use crate::consensus::quiescence::ReplicaQuiescence;
use crate::consensus::quiescence::message::QuiescentGroupHeartbeat;
use crate::error::FatalNodeError;
use crate::failover::candidacy::ReplicaElectionState;
use crate::locks::{lock_mutex, read_lock, write_lock};
use crate::transport::{CallRejection, RaftMessageHandler};
use crate::types::{RaftMemberAddresses, ReplicaIncarnationId, Vote};
use bytes::Bytes;
use futures_util::future::BoxFuture;
use proto::{GroupId, NodeId};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex, RwLock, RwLockReadGuard, RwLockWriteGuard};
use std::time::Duration;
use tokio::sync::broadcast;

/// A group's replica as the host drives it, independent of its machine type.
pub(crate) trait HostedReplica: Send + Sync {
    fn group_id(&self) -> GroupId;
    fn message_handler(&self) -> Arc<dyn RaftMessageHandler>;
    /// This replica's id, once it participates in its group.
    fn incarnation_id(&self) -> Option<ReplicaIncarnationId>;
    /// Adds the voters known to this replica that `addresses` lacks, with their peer addresses.
    fn add_voter_addresses(&self, addresses: &mut BTreeMap<NodeId, String>);
    /// Encodes the committed membership known to this replica.
    fn encode_committed_membership(&self) -> Bytes;
    fn read_index(&self) -> BoxFuture<'static, Bytes>;
    /// Answers a follower that asks for the state's size, and for a snapshot in place of the entries after an index.
    fn serve_catch_up(&self, snapshot_after: Option<u64>) -> Bytes;
    /// Answers a member whose disk has lost a value.
    fn serve_value(&self, question: Bytes) -> BoxFuture<'static, Result<Bytes, CallRejection>>;
    /// About how many bytes a copy of the machine would take, once it has recovered.
    fn data_bytes(&self) -> Option<u64>;
    fn member_addresses(&self) -> BTreeMap<NodeId, RaftMemberAddresses>;
    /// Transfers leadership if this node leads and rejects new data.
    fn yield_leadership_if_full(&self) -> BoxFuture<'_, ()>;
    fn transfer_leadership(&self, deadline: Duration) -> BoxFuture<'_, ()>;
    /// Resumes replication to a node at once, if this replica leads and is backing off from it.
    fn retry_replication(&self, node: NodeId) -> BoxFuture<'_, ()>;
    /// This replica's vote, if it follows `leader`.
    fn vote_for_leader(&self, leader: NodeId) -> Option<Vote>;
    /// `None` unless the replica takes part in its group.
    fn election_state(&self) -> BoxFuture<'_, Option<ReplicaElectionState>>;
    fn quiescence(&self) -> &ReplicaQuiescence;
    /// Handles its part of a node heartbeat; returns whether it follows `leader` and is up to date.
    fn confirm_node_heartbeat(&self, leader: NodeId, heartbeat: QuiescentGroupHeartbeat) -> bool;
    /// Handles its part of a leadership query.
    fn confirms_leader(&self, leader: NodeId, term: u64) -> bool;
    fn shutdown(&self) -> BoxFuture<'_, ()>;
}

#[derive(Default)]
struct RunningReplicas {
    by_group: BTreeMap<GroupId, Arc<dyn HostedReplica>>,
    /// The same replicas, by the mailbox id that their frames are addressed to.
    by_mailbox: BTreeMap<GroupId, Arc<dyn HostedReplica>>,
}

/// See the [module](self).
#[derive(Default)]
pub(crate) struct ReplicaRegistry {
    running: RwLock<RunningReplicas>,
    /// Groups that are being opened or dropped; those that run are not here.
    claimed: Mutex<BTreeSet<GroupId>>,
}

/// The exclusive right to open or drop a group's replica on this node; released on drop.
pub struct ReplicaClaimGuard {
    replicas: Arc<ReplicaRegistry>,
    group: GroupId,
}

impl ReplicaClaimGuard {
    /// Which group is claimed.
    pub fn group_id(&self) -> GroupId {
        self.group
    }
}

impl Drop for ReplicaClaimGuard {
    fn drop(&mut self) {
        lock_mutex(&self.replicas.claimed).remove(&self.group);
    }
}

impl ReplicaRegistry {
    /// Claims a group until the claim is dropped.
    pub(crate) fn claim_group(self: &Arc<Self>, group: GroupId) -> Result<ReplicaClaimGuard, FatalNodeError> {
        if lock_mutex(&self.claimed).insert(group) {
            return Ok(ReplicaClaimGuard { replicas: self.clone(), group });
        }
        Err(FatalNodeError::Group { group, why: "it is being opened or dropped already".into() })
    }

    /// Whether a group is being opened or dropped.
    pub(crate) fn is_opening_or_dropping(&self, group: GroupId) -> bool {
        lock_mutex(&self.claimed).contains(&group)
    }

    /// The replica of a group, if one is running.
    pub(crate) fn find_by_group(&self, group: GroupId) -> Option<Arc<dyn HostedReplica>> {
        self.lock_read().by_group.get(&group).cloned()
    }

    /// The replica that receives frames for `mailbox`, if it is running.
    pub(crate) fn find_by_mailbox(&self, mailbox: GroupId) -> Option<Arc<dyn HostedReplica>> {
        self.lock_read().by_mailbox.get(&mailbox).cloned()
    }

    /// All replicas that run.
    pub(crate) fn running_replicas(&self) -> Vec<Arc<dyn HostedReplica>> {
        self.lock_read().by_group.values().cloned().collect()
    }

    /// Registers a running replica, so that its peers find it at `mailbox`.
    pub(crate) fn register(&self, replica: Arc<dyn HostedReplica>, mailbox: GroupId) {
        let mut running = self.lock_write();
        running.by_mailbox.insert(mailbox, replica.clone());
        running.by_group.insert(replica.group_id(), replica);
    }

    /// Unregisters a replica.
    pub(crate) fn unregister(&self, group: GroupId) {
        let mut running = self.lock_write();
        running.by_group.remove(&group);
        running.by_mailbox.retain(|_, replica| replica.group_id() != group);
    }

    /// Unregisters all replicas.
    pub(crate) fn clear(&self) {
        *self.lock_write() = RunningReplicas::default();
    }

    /// Makes local leaders resume replication at once to nodes that are `heard` from. Ends with the transport.
    pub(crate) async fn retry_on_reconnect(self: Arc<Self>, mut connects: broadcast::Receiver<NodeId>) {
        loop {
            match connects.recv().await {
                Ok(node) => {
                    for replica in self.running_replicas() {
                        replica.retry_replication(node).await;
                    }
                }
                // Leaders retry the nodes missed here when their own backoff ends.
                Err(broadcast::error::RecvError::Lagged(_)) => {}
                Err(broadcast::error::RecvError::Closed) => return,
            }
        }
    }

    fn lock_read(&self) -> RwLockReadGuard<'_, RunningReplicas> {
        read_lock(&self.running)
    }

    fn lock_write(&self) -> RwLockWriteGuard<'_, RunningReplicas> {
        write_lock(&self.running)
    }
}
