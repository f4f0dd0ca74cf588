//! Initializes a group's membership.

use super::{Group, ReplicaJoinMode};
use crate::error::FatalNodeError;
use crate::locks::read_lock;
use crate::types::{Member, MembershipNodeRecord, Node, RaftMemberAddresses, ReplicaIncarnationId};
use common::btree::CollectBTree;
use openraft::errors::{InitializeError, RaftError};
use proto::{Incarnation, NodeId};
use raftstore_machine::Machine;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::Ordering;

impl<M: Machine + ?Sized> Group<M> {
    /// Gives the group its initial members, if it has none. They must be among the cluster's initial nodes, which know each
    /// other's incarnations. Every member may call this, with the same members.
    ///
    /// # Errors
    /// [`FatalNodeError`] if this node has not formed the cluster with all of them, or the group cannot continue. A group that
    /// already has members is left unchanged.
    pub async fn bootstrap(
        &self,
        members: &BTreeMap<NodeId, RaftMemberAddresses>,
    ) -> Result<(), FatalNodeError> {
        let alone = members.keys().eq([&self.inner.node]);
        let mut pinned = BTreeMap::new();
        for (&node, address) in members {
            let own = alone.then_some(self.inner.replica.incarnation);
            let incarnation = own.or_else(|| self.initial_member_incarnation(node)).ok_or_else(|| {
                self.new_fatal_error(&format!(
                    "the cluster has not formed here, or {node} was not among its first members"
                ))
            })?;
            pinned.insert(node, Member { address: address.clone(), incarnation });
        }
        self.bootstrap_pinned(&pinned).await
    }

    fn initial_member_incarnation(&self, node: NodeId) -> Option<Incarnation> {
        let formation = read_lock(&self.inner.formation);
        formation.members.as_ref()?.get(&node).copied()
    }

    /// Like [`bootstrap`](Self::bootstrap), for groups created while the cluster runs: the caller knows each member's
    /// incarnation from when the group was planned. Waits until other nodes have confirmed this node's disk, which may have
    /// held a replica of the group before it was restored from an older copy.
    ///
    /// # Errors
    /// [`FatalNodeError::Group`] if this replica cannot be an initial member: its node's disk has another incarnation or held a
    /// replica of the group before, or it was opened as a learner. The replica has done nothing then, and can be dropped.
    pub async fn bootstrap_pinned(&self, members: &BTreeMap<NodeId, Member>) -> Result<(), FatalNodeError> {
        if self.is_initialized().await? {
            return Ok(());
        }
        self.check_first_member(members)?;
        self.inner.continuity.wait_rollback_ruled_out().await;
        let alone = members.len() == 1;
        let descriptor = |member: &Member| MembershipNodeRecord {
            address: member.address.clone(),
            // A single-member group knows its generation; the members of a larger one must all write identical descriptors.
            replica: ReplicaIncarnationId {
                incarnation: member.incarnation,
                generation: if alone { self.inner.replica.generation } else { 0 },
            },
        };
        let members: BTreeMap<u64, Node> =
            members.iter().map(|(id, member)| (id.0, Arc::new(descriptor(member)))).collect_map();
        match self.inner.raft.initialize(members).await {
            Ok(()) | Err(RaftError::APIError(InitializeError::NotAllowed(_))) => {
                self.inner.established.store(true, Ordering::Release);
                Ok(())
            }
            Err(RaftError::APIError(InitializeError::NotInMembers(_))) => {
                Err(self.new_fatal_error("this node is not among the members"))
            }
            Err(error) => Err(self.new_fatal_error(&error.to_string())),
        }
    }

    fn check_first_member(&self, members: &BTreeMap<NodeId, Member>) -> Result<(), FatalNodeError> {
        let ReplicaIncarnationId { incarnation, generation } = self.inner.replica;
        let why = match members.get(&self.inner.node) {
            None => "this node is not among the members".to_owned(),
            Some(own) if own.incarnation != incarnation => {
                format!("this node's disk is {incarnation}, not {}", own.incarnation)
            }
            Some(_) if self.inner.join_mode == ReplicaJoinMode::Learner => {
                "it was opened as a learner".to_owned()
            }
            Some(_) if generation > 0 && members.len() > 1 => {
                "this disk had a replica of it before".to_owned()
            }
            Some(_) => return Ok(()),
        };
        Err(self.new_fatal_error(&format!("it cannot be a first member: {why}")))
    }

    /// Whether this replica has a log or a snapshot, and with it members.
    ///
    /// # Errors
    /// [`FatalNodeError`] if the group has stopped.
    pub async fn is_initialized(&self) -> Result<bool, FatalNodeError> {
        self.inner.raft.is_initialized().await.map_err(|fatal| self.new_fatal_error(&fatal.to_string()))
    }

    pub(crate) fn new_fatal_error(&self, why: &str) -> FatalNodeError {
        FatalNodeError::Group { group: self.inner.id, why: why.to_owned() }
    }
}
