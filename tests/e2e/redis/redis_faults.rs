//! The faults under which Redis histories are checked.

use crate::support::{ClusterExt, RedisConnection, until};
use futures_util::future::join_all;
use std::time::Duration;
use tests::{Cluster, Ports, ProxiedPeerNetwork, Shape, rounds};

const SLOW_ROUND_TRIP: Duration = Duration::from_millis(15);

/// A cluster that serves Redis clients, and the links between its nodes.
pub(super) struct FaultyRedisCluster {
    pub(super) cluster: Cluster,
    network: ProxiedPeerNetwork,
}

impl FaultyRedisCluster {
    pub(super) async fn start(shape: Shape) -> (Self, Ports) {
        let mut cluster = Cluster::prepare(&shape.with_fast_elections());
        let (network, ports) = (ProxiedPeerNetwork::interpose(&mut cluster).await, cluster.enable("redis"));
        cluster.start_all().await;
        (Self { cluster, network }, ports)
    }

    /// Slows all links down, kills the first group's leader, and pauses the next until it is replaced. Before, during and after each
    /// fault, the count of `successes` must grow by `step`.
    ///
    /// A stall turns a node's fast paths off for a while. So each fault waits until the statistic `fast_path` grows.
    pub(super) async fn inflict_faults(
        &mut self,
        (ports, fast_path): (&Ports, &str),
        step: usize,
        successes: impl Fn() -> usize,
    ) {
        let progress = async || {
            let target = successes() + step;
            until("commands succeed", async || successes() >= target).await;
        };
        let of_node =
            async |node| statistic(RedisConnection::open(&ports.address(node)).await, fast_path).await;
        let fast_commands = async || join_all((0..3).map(of_node)).await.into_iter().sum::<u64>();
        let fast_progress = async || {
            progress().await;
            let before = fast_commands().await;
            until(fast_path, async || fast_commands().await > before).await;
        };
        for _ in 0..rounds(3, 1) {
            fast_progress().await;
            self.network.slow_down(SLOW_ROUND_TRIP);
            fast_progress().await;
            self.network.slow_down(Duration::ZERO);

            fast_progress().await;
            self.cluster.kill_leader(1).await;
            progress().await;
            self.cluster.start_all().await;

            fast_progress().await;
            let leader = self.cluster.leader(1).await;
            self.cluster.node(leader).signal("STOP");
            progress().await;
            self.cluster.node(leader).signal("CONT");
        }
        progress().await;
    }
}

/// A field of `INFO stats`. It closes `redis`.
pub(super) async fn statistic(mut redis: RedisConnection, field: &str) -> u64 {
    redis.send("INFO stats").await;
    let line = redis.0.line_with(field).await;
    line.trim_end().rsplit(':').next().and_then(|count| count.parse().ok()).expect("a count")
}
