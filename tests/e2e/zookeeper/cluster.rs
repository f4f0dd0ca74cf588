//! Nodes that serve the ZooKeeper endpoint, and the links between them.

use crate::support::zookeeper::ZooKeeperConnection;
use crate::support::{ClusterExt, ShapeExt, one_node};
use tests::{Cluster, ProxiedPeerNetwork, Shape};

pub struct ZooKeeperCluster {
    pub cluster: Cluster,
    pub network: ProxiedPeerNetwork,
    /// By node, from 0.
    pub addresses: Vec<String>,
}

impl ZooKeeperCluster {
    pub async fn prepare(shape: Shape) -> Self {
        let mut cluster = Cluster::prepare(&shape.with(&["services.zookeeper.session_timeout_ms_min=100"]));
        let (network, ports) =
            (ProxiedPeerNetwork::interpose(&mut cluster).await, cluster.enable("zookeeper"));
        let addresses = (0..).zip(cluster.nodes()).map(|(at, _)| ports.address(at)).collect();
        Self { cluster, network, addresses }
    }

    pub async fn start(shape: Shape) -> Self {
        let mut prepared = Self::prepare(shape).await;
        prepared.cluster.start_all().await;
        prepared
    }

    pub async fn start_one() -> (Self, ZooKeeperConnection) {
        let cluster = Self::start(one_node()).await;
        let connection = cluster.open(1).await;
        (cluster, connection)
    }

    pub fn address(&self, node: u64) -> &str {
        &self.addresses[node as usize - 1]
    }

    pub async fn open(&self, node: u64) -> ZooKeeperConnection {
        ZooKeeperConnection::open(self.address(node)).await
    }
}
