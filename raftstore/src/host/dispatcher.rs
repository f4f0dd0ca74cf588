//! Routes what other nodes send: frames to the replica they are addressed to, requests to their service.

use crate::amnesia::continuity;
use crate::amnesia::formation::Formation;
use crate::amnesia::witness::Witness;
use crate::capacity::refusing_nodes::RefusingNodes;
use crate::group::membership;
use crate::locks::{read, write};
use crate::mutation::{Mutation, is_on};
use crate::replicas::{Hosted, Replicas};
use crate::services::{self, Services};
use crate::transport::{Inbound, Refusal, Replica};
use bytes::Bytes;
use futures_util::future::{BoxFuture, FutureExt, ready};
use proto::{GroupId, NodeId};
use std::sync::{Arc, OnceLock, RwLock};
use std::time::Duration;

/// Handles the transport's inbound traffic; shared with the transport so that the host itself need not be.
pub(super) struct Dispatcher {
    pub(super) replicas: Arc<Replicas>,
    /// This disk's incarnation and the cluster's initial members, shared with the groups.
    pub(super) formation: Arc<RwLock<Formation>>,
    pub(super) refusing: Arc<RefusingNodes>,
    /// The disk positions that peers have reported.
    pub(super) witness: Arc<Witness>,
    /// The services of the host's user.
    services: OnceLock<Arc<dyn Services>>,
}

impl Dispatcher {
    /// Creates a dispatcher with no replicas.
    pub(super) fn new(formation: Formation, witness: Witness) -> Arc<Self> {
        Arc::new(Self {
            replicas: Arc::default(),
            formation: Arc::new(RwLock::new(formation)),
            refusing: Arc::default(),
            witness: Arc::new(witness),
            services: OnceLock::new(),
        })
    }

    pub(super) fn formation(&self) -> Formation {
        read(&self.formation).clone()
    }

    pub(super) fn set_formation(&self, formation: Formation) {
        *write(&self.formation) = formation;
    }

    /// Sets the services of the host's user; whether there were none before.
    pub(super) fn set_services(&self, services: Arc<dyn Services>) -> bool {
        self.services.set(services).is_ok()
    }

    /// This node's replica of the requested group.
    fn asked(&self, question: Bytes) -> Result<Arc<dyn Hosted>, Refusal> {
        let group = membership::asked_group(question);
        let group = group.map_err(|error| Refusal::Unsupported(error.to_string()))?;
        self.replicas
            .of(group)
            .ok_or_else(|| Refusal::Unavailable(format!("this node has no replica of {group}")))
    }

    /// Returns this node's replica id to a leader that wants to add it as a member.
    fn replica_id(&self, question: Bytes) -> Result<Bytes, Refusal> {
        let silent = || Refusal::Unavailable("the replica does not take part in its group yet".into());
        let replica = self.asked(question)?;
        if self.replicas.is_claimed(replica.group()) && !is_on(Mutation::CountOnDroppedReplicas) {
            return Err(Refusal::Unavailable("the replica is being opened or dropped".into()));
        }
        replica.replica_id().map(membership::tell_replica).ok_or_else(silent)
    }

    fn read_index(&self, question: Bytes) -> BoxFuture<'static, Result<Bytes, Refusal>> {
        let replica = self.asked(question);
        async move { Ok(replica?.read_index().await) }.boxed()
    }

    fn position(&self, from: NodeId, body: Bytes) -> BoxFuture<'static, Result<Bytes, Refusal>> {
        let witness = self.witness.clone();
        // Continues if the requester cancels, so that its next request finds the write done.
        let served = tokio::spawn(async move { continuity::serve(&witness, from, body).await });
        async move { served.await.unwrap_or_else(|error| Err(Refusal::Unavailable(error.to_string()))) }
            .boxed()
    }
}

impl Inbound for Dispatcher {
    /// Frames are addressed to a replica, not to a group: see [`crate::group::membership`].
    fn replica(&self, mailbox: GroupId) -> Option<Arc<dyn Replica>> {
        let replica = self.replicas.at(mailbox)?;
        replica.replica_id().is_some().then(|| replica.replica())
    }

    fn call(
        &self,
        from: NodeId,
        service: u8,
        body: Bytes,
        deadline: Duration,
    ) -> BoxFuture<'static, Result<Bytes, Refusal>> {
        match (service, self.services.get()) {
            (services::READ_INDEX, _) => self.read_index(body),
            (services::FORMATION, _) => ready(Ok(self.formation().tell())).boxed(),
            (services::REPLICA, _) => ready(self.replica_id(body)).boxed(),
            (services::MEMBERS, _) => ready(self.asked(body).map(|replica| replica.tell_members())).boxed(),
            (services::INTAKE, _) => {
                self.refusing.heard(from, &body);
                ready(Ok(Bytes::new())).boxed()
            }
            (services::POSITION, _) => self.position(from, body),
            (_, Some(services)) => services.call(from, service, body, deadline),
            (_, None) => ready(Err(Refusal::Unavailable("the node is starting".into()))).boxed(),
        }
    }
}
