//! How a host learns and stores its cluster's id. The transport checks it.

use super::Host;
use crate::amnesia::cluster_id::save_adopted_cluster;
use crate::error::FatalNodeError;
use crate::transport::{AdoptedCluster, ClusterClaim, PeerCaller};
use proto::{ClusterId, ClusterMap, FormatLevel, NodeId};
use tokio::sync::watch;

impl Host {
    /// The id of this node's cluster; `None` until the node has founded one or seen its map.
    pub fn cluster_id(&self) -> Option<ClusterId> {
        match self.transport.identity().claim() {
            ClusterClaim::Id(id) => Some(id),
            ClusterClaim::Unassigned | ClusterClaim::MemberDisk(_) => None,
        }
    }

    /// Declares that a cluster has admitted this disk. Without an id, other clusters would take it for a new one.
    pub fn claim_membership(&self) {
        self.transport.identity().set_initial_claim(ClusterClaim::MemberDisk(self.incarnation()));
    }

    /// Makes the cluster of `map`, which is at `level`, this node's. Returns `false` if the node belongs to another, and must
    /// ignore the map.
    #[must_use]
    pub fn adopt_cluster(&self, map: &ClusterMap, level: FormatLevel) -> bool {
        let Some(id) = map.cluster_id() else { return true };
        let disks = || map.nodes.iter().map(|view| view.spec.incarnation);
        // A founder derives an id before it sees a map. Only a map that lists its disk may correct that.
        (self.cluster_id().is_none_or(|own| own == id) || disks().any(|disk| disk == self.incarnation()))
            && self.transport.identity().adopt(AdoptedCluster::at_level(id, level), disks())
    }

    /// Stores the [adopted](Self::adopt_cluster) cluster, unless the disk has it.
    ///
    /// # Errors
    /// [`FatalNodeError`] if the disk fails.
    pub async fn save_cluster_id(&self) -> Result<(), FatalNodeError> {
        let mut saved = self.saved_cluster.lock().await;
        if let Some(cluster) = self.transport.identity().adopted().filter(|cluster| *saved != Some(*cluster))
        {
            save_adopted_cluster(&self.disk, cluster).await?;
            *saved = Some(cluster);
        }
        Ok(())
    }

    /// Follows the nodes that have called this one as a member of their cluster since it started.
    pub fn callers(&self) -> watch::Receiver<Vec<PeerCaller>> {
        self.transport.identity().callers()
    }

    /// The nodes of another cluster of the same name that this one has met in the last seconds, with their peer addresses.
    pub fn foreign_nodes(&self) -> Vec<(NodeId, String)> {
        self.transport.identity().foreign_nodes()
    }
}
