//! The faults under which Redis histories are checked.

use crate::support::{ClusterExt, until};
use std::time::Duration;
use tests::{Cluster, Ports, ProxiedPeerNetwork, Shape, rounds};

const SLOW_ROUND_TRIP: Duration = Duration::from_millis(15);

/// A cluster that serves Redis clients, and the links between its nodes.
pub(super) struct FaultyRedisCluster {
    cluster: Cluster,
    network: ProxiedPeerNetwork,
}

impl FaultyRedisCluster {
    pub(super) async fn start(shape: Shape) -> (Self, Ports) {
        let mut cluster = Cluster::prepare(&shape.with_fast_elections());
        let (network, ports) = (ProxiedPeerNetwork::interpose(&mut cluster).await, cluster.enable("redis"));
        cluster.start_all().await;
        (Self { cluster, network }, ports)
    }

    /// Kills the first group's leader, pauses the next until it is replaced, and slows all links down. Before, during and after each fault,
    /// the count of `successes` must grow by `step`.
    pub(super) async fn inflict_faults(&mut self, step: usize, successes: impl Fn() -> usize) {
        let progress = async || {
            let target = successes() + step;
            until("commands succeed", async || successes() >= target).await;
        };
        progress().await;
        for _ in 0..rounds(3, 1) {
            self.cluster.kill_leader(1).await;
            progress().await;
            self.cluster.start_all().await;
            progress().await;

            let leader = self.cluster.leader(1).await;
            self.cluster.node(leader).signal("STOP");
            progress().await;
            self.cluster.node(leader).signal("CONT");
            progress().await;

            self.network.slow_down(SLOW_ROUND_TRIP);
            progress().await;
            self.network.slow_down(Duration::ZERO);
            progress().await;
        }
    }
}
