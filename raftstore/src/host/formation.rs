//! How the initial members learn each other's incarnations; see [`crate::amnesia::formation`].

use super::Host;
use crate::amnesia::formation::IncarnationAndInitialMembers;
use crate::error::FatalNodeError;
use crate::services;
use crate::transport::ClusterClaim;
use crate::types::RaftMemberAddresses;
use bytes::Bytes;
use common::btree::CollectBTree;
use common::task::join_all;
use proto::{ClusterId, Incarnation, NodeId};
use std::collections::BTreeMap;
use std::time::Duration;

/// The timeout for one initial member's reply, and the pause between polling rounds.
const BOOTSTRAP_POLL_INTERVAL: Duration = Duration::from_millis(200);

impl Host {
    /// Waits until the initial members' incarnations are settled, which happens once in a cluster's life; later calls return
    /// at once. After that, groups may be initialized. Settling needs all initial members up at the same time; one that
    /// starts later needs a node that knows them. A node that is not an initial member does not wait.
    ///
    /// Waits for ever in a cluster whose first disks have all been replaced: a caller that can recognize the cluster in another way
    /// drops the future then.
    ///
    /// # Errors
    /// [`FatalNodeError::Amnesia`] if the cluster knows this node by another disk, which was lost together with its votes. The node
    /// may stop, or continue and open groups only as a learner. [`FatalNodeError::Storage`] if the disk fails.
    pub async fn form(&self, members: &BTreeMap<NodeId, RaftMemberAddresses>) -> Result<(), FatalNodeError> {
        self.form_if(members, || std::future::ready(true)).await
    }

    /// As [`form`](Self::form), but the lowest id settles the members only if `is_new_cluster` agrees. It is asked whenever all of
    /// them have answered, before anything is stored or published.
    ///
    /// # Errors
    /// As [`form`](Self::form).
    pub async fn form_if<F: Future<Output = bool>>(
        &self,
        members: &BTreeMap<NodeId, RaftMemberAddresses>,
        is_new_cluster: impl Fn() -> F,
    ) -> Result<(), FatalNodeError> {
        let own = self.dispatcher.incarnation_and_initial_members();
        if own.members.is_some() || !members.contains_key(&self.config.node) {
            return Ok(());
        }
        let _forming = self.dispatcher.begin_forming();
        let settles = members.keys().next() == Some(&self.config.node);
        loop {
            // Poll all of them in each round: one that is down must not block another's reply, and one may have lost its
            // disk since its last reply.
            let mut met = [(self.config.node, own.incarnation)].collect_map();
            let others = members.iter().filter(|(node, _)| **node != self.config.node);
            let requests = others.map(|(&other, address)| async move {
                (other, self.fetch_bootstrap_record(other, address).await)
            });
            for (other, reply) in join_all(requests).await {
                match reply {
                    Some(IncarnationAndInitialMembers { members: Some(settled), .. }) => {
                        return self.adopt_initial_members(settled, other, members).await;
                    }
                    Some(IncarnationAndInitialMembers { incarnation, .. }) => {
                        met.insert(other, incarnation);
                    }
                    None => {
                        tracing::debug!(node = %self.config.node, waits_for = %other, "cluster is not formed yet")
                    }
                }
            }
            if settles && members.keys().all(|node| met.contains_key(node)) && is_new_cluster().await {
                return self.save_initial_members(met).await;
            }
            tokio::time::sleep(BOOTSTRAP_POLL_INTERVAL).await;
        }
    }

    async fn fetch_bootstrap_record(
        &self,
        other: NodeId,
        address: &RaftMemberAddresses,
    ) -> Option<IncarnationAndInitialMembers> {
        let call = self.transport.call_peer_service(
            other,
            &address.peer,
            services::FORMATION,
            Bytes::new(),
            BOOTSTRAP_POLL_INTERVAL,
        );
        let answer = call
            .await
            .inspect_err(|error| tracing::debug!(%other, %error, "a first member has not been reached yet"));
        IncarnationAndInitialMembers::decode_reply(answer.ok()?).ok()
    }

    /// Adopts the list of initial members from `by`.
    async fn adopt_initial_members(
        &self,
        settled: BTreeMap<NodeId, Incarnation>,
        by: NodeId,
        members: &BTreeMap<NodeId, RaftMemberAddresses>,
    ) -> Result<(), FatalNodeError> {
        let (node, at) = (self.config.node, &members[&by].peer);
        match settled.get(&node) {
            Some(known) if *known != self.incarnation() => Err(FatalNodeError::Amnesia { node, by }),
            // This node would initialize its groups with different members than the other nodes.
            Some(_) if !settled.keys().eq(members.keys()) => Err(FatalNodeError::Config(format!(
                "members differ: {by} has formed the cluster of {}, and this node's members are {}; use the same members on \
                 every node",
                format_node_ids(&settled),
                format_node_ids(members)
            ))),
            Some(_) => self.save_initial_members(settled).await,
            None => Err(FatalNodeError::Config(format!(
                "members: {by} has formed the cluster without {node}, and only a new cluster is made of members; to add \
                 {node} to it, start it with --join {at} in place of members"
            ))),
        }
    }

    async fn save_initial_members(
        &self,
        members: BTreeMap<NodeId, Incarnation>,
    ) -> Result<(), FatalNodeError> {
        let id = ClusterId::from_founders(members.values());
        let formation = IncarnationAndInitialMembers {
            members: Some(members),
            ..self.dispatcher.incarnation_and_initial_members()
        };
        formation.save(&self.disk).await?;
        self.transport.identity().set_initial_claim(ClusterClaim::Id(id));
        self.dispatcher.set_incarnation_and_members(formation);
        Ok(())
    }
}

fn format_node_ids<T>(members: &BTreeMap<NodeId, T>) -> String {
    members.keys().map(NodeId::to_string).collect::<Vec<_>>().join(", ")
}
