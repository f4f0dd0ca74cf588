//! One Raft group as the rest of flotilla sees it: propose, read, look, change its members. Each of these has a file
//! here, and so has what the group's other replicas ask of this one, [`peer`].

mod admission;
mod bootstrap;
mod establishment;
mod hosted;
mod leader_log;
mod leadership;
pub(crate) mod membership;
mod peer;
mod reads;
mod status;

pub(crate) use admission::Admission;
pub use status::{GroupStatus, Role};

use crate::amnesia::continuity::Continuity;
use crate::amnesia::formation::Formation;
use crate::capacity::flow_control::FlowControl;
use crate::consensus::proposer::{Proposer, Took};
use crate::consensus::read_index::ReadIndexer;
use crate::consensus::staleness::Staleness;
use crate::consensus::state_machine::{Raft, SharedMachine};
use crate::consensus::stop_reason;
use crate::error::{ProposeError, ReadError};
use crate::machine::Machine;
use crate::mutation::{Mutation, is_on};
use crate::storage::snapshot::SnapshotStore;
use crate::transport::Transport;
use crate::types::{Address, ReplicaId};
use bytes::Bytes;
use futures_util::Stream;
use openraft::async_runtime::WatchReceiver;
use proto::{GroupId, NodeId};
use std::marker::PhantomData;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, RwLock};
use std::time::Duration;

/// How a replica comes into its group, where the disk holds nothing of it yet.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Standing {
    /// By being given the group's first members, itself among them.
    FirstMember,
    /// By being added to a group that others have.
    Learner,
}

/// The whole of a group's replica on this node, shared by its handles.
pub(crate) struct Inner {
    pub(crate) id: GroupId,
    pub(crate) node: NodeId,
    pub(crate) raft: Raft,
    pub(crate) shared: Arc<SharedMachine>,
    pub(crate) snapshots: SnapshotStore,
    pub(crate) flow: Arc<FlowControl>,
    pub(crate) admission: Arc<Admission>,
    pub(crate) staleness: Arc<Staleness>,
    pub(crate) proposer: Proposer,
    pub(crate) reads: ReadIndexer,
    pub(crate) transport: Arc<Transport>,
    /// Whether the machine holds all that it may have shown before this start; once it does, for good.
    pub(crate) recovered: AtomicBool,
    pub(crate) replica: ReplicaId,
    pub(crate) standing: Standing,
    /// Whether its peers find it. It is silent until other nodes have vouched for the disk (see
    /// [`crate::amnesia::continuity`]), and a first member until it has written down the first members, for it would
    /// not remember after a crash what it answered before.
    pub(crate) established: AtomicBool,
    pub(crate) continuity: Arc<Continuity>,
    pub(crate) formation: Arc<RwLock<Formation>>,
    /// Held while a caller changes the members from here.
    pub(crate) changes: Arc<tokio::sync::Mutex<()>>,
}

/// A handle to a group's replica on this node; cheap to clone.
pub struct Group<M: Machine + ?Sized> {
    pub(crate) inner: Arc<Inner>,
    machine: PhantomData<fn(&M)>,
}

/// The same, whatever its machine: what is done with it here is compiled once, not for each machine.
pub(crate) type AnyGroup = Group<dyn Machine>;

impl<M: Machine + ?Sized> Clone for Group<M> {
    fn clone(&self) -> Self {
        Self::of(self.inner.clone())
    }
}

impl<M: Machine + ?Sized> Group<M> {
    /// The replica's machine must be an `M`.
    pub(crate) fn of(inner: Arc<Inner>) -> Self {
        Self { inner, machine: PhantomData }
    }

    /// The group's id.
    pub fn id(&self) -> GroupId {
        self.inner.id
    }

    /// Whether the machine holds all that it may have shown before this start; once it does, for good.
    pub fn has_recovered(&self) -> bool {
        self.inner.recovered.load(Ordering::Acquire)
    }

    /// The group's time, as this replica would say it should it lead: see [`Moment`](crate::Moment).
    pub fn time_ms(&self) -> u64 {
        self.inner.shared.time_ms()
    }

    /// Has the log say what time it is, where something in the machine ends with time and the last command is `lag_max` old. The
    /// group's time goes on from its last command where a replica that has just started comes to lead.
    ///
    /// # Errors
    /// As [`propose`](Self::propose).
    pub async fn log_time(&self, lag_max: Duration) -> Result<(), ProposeError> {
        match self.inner.shared.time_command(lag_max).filter(|_| !is_on(Mutation::LoseTimeInRestarts)) {
            Some(command) => self.inner.proposer.propose(command).await.map(drop),
            None => Ok(()),
        }
    }

    /// Who leads, as far as this replica knows.
    pub fn leader(&self) -> Option<NodeId> {
        let metrics = self.inner.raft.server_metrics();
        metrics.borrow_watched().current_leader.map(NodeId)
    }

    /// Whether this replica leads, as far as it knows. Cheaper than [`status`](Self::status).
    pub fn leads(&self) -> bool {
        self.leader() == Some(self.inner.node)
    }

    /// Where a member is reached.
    pub fn address_of(&self, node: NodeId) -> Option<Address> {
        let metrics = self.inner.raft.server_metrics();
        let metrics = metrics.borrow_watched();
        metrics.membership_config.membership().get_node(&node.0).map(|member| member.address.clone())
    }

    /// Which replica this is, once it takes part in its group.
    pub(crate) fn replica_id(&self) -> Option<ReplicaId> {
        self.inner.established.load(Ordering::Acquire).then_some(self.inner.replica)
    }

    /// The members with a vote, and where they are reached.
    pub(crate) fn voters(&self) -> Vec<(NodeId, String)> {
        let metrics = self.inner.raft.server_metrics();
        let metrics = metrics.borrow_watched();
        let membership = metrics.membership_config.membership();
        let address = |voter| membership.get_node(&voter).map(|member| member.address.peer.clone());
        membership.voter_ids().map(|voter| (NodeId(voter), address(voter).unwrap_or_default())).collect()
    }

    /// Proposes a command and waits for the machine's answer, as long as that takes: a caller in a hurry drops
    /// the future, and the outcome is then unknown.
    ///
    /// # Errors
    /// [`ProposeError`] says whether the command may have taken effect.
    pub async fn propose(&self, command: Bytes) -> Result<Bytes, ProposeError> {
        self.inner.proposer.propose(command).await
    }

    /// Proposes several commands at once, as [`propose`](Self::propose) each: an entry carries as many of them as it
    /// can. Gives each one's answer, with its place among them, as they come, and tells `noted` how long those took that
    /// came together.
    pub fn propose_all<'a>(
        &'a self,
        commands: impl IntoIterator<Item = Bytes>,
        noted: impl Fn(Took) + Copy + 'a,
    ) -> impl Stream<Item = (usize, Result<Bytes, ProposeError>)> {
        self.inner.proposer.propose_all(commands, noted)
    }

    /// Follows the index of the last entry that the machine has applied.
    pub fn applied(&self) -> tokio::sync::watch::Receiver<u64> {
        self.inner.shared.applied()
    }

    /// Waits until a leader is known and returns it.
    ///
    /// # Errors
    /// [`ReadError::NoQuorum`] where there is none within `deadline`.
    pub async fn wait_for_leader(&self, deadline: Duration) -> Result<NodeId, ReadError> {
        let mut metrics = self.inner.raft.server_metrics();
        let known = async {
            loop {
                if let Some(leader) = metrics.borrow_and_update().current_leader {
                    return Ok(NodeId(leader));
                }
                if metrics.changed().await.is_err() {
                    return Err(ReadError::Stopped(self.inner.id));
                }
            }
        };
        tokio::time::timeout(deadline, known).await.unwrap_or(Err(ReadError::NoQuorum(self.inner.id)))
    }

    /// Stops the replica. Proposals under way end with an unknown outcome. It stops also where the caller gives up
    /// before it has.
    pub(crate) async fn shutdown(&self) {
        let raft = self.inner.raft.clone();
        // In a task of its own: where the first one to wait for openraft's core gives up, openraft panics
        // in the next caller.
        let stopped = tokio::spawn(async move { raft.shutdown().await });
        if let Err(error) = stopped.await.flatten() {
            tracing::warn!(group = %self.inner.id, %error, "group did not stop cleanly");
        }
    }

    /// Resolves once the replica has stopped: with the reason where it stopped by itself.
    pub(crate) async fn failed(&self) -> Option<String> {
        stop_reason(&self.inner.raft).await
    }
}
