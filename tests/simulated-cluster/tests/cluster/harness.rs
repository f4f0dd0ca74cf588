//! The harness itself.

use proto::GroupId;
use simulated_cluster::{ClusterConfig, CrashKind, SimulatedCluster};

/// A link that two partitions have cut stays cut until both have ended.
#[tokio::test(start_paused = true)]
async fn overlapping_partitions_end_one_at_a_time() {
    let cluster = SimulatedCluster::new(ClusterConfig::default());
    let connected = || [1, 2, 3].map(|node| cluster.reaches_majority(node, &[1, 2, 3]));
    cluster.partition(&[1]);
    cluster.partition(&[2]);
    assert_eq!(connected(), [false; 3]);
    cluster.reconnect(&[1]);
    assert_eq!(connected(), [true, false, true]);
    cluster.heal();
    assert_eq!(connected(), [true; 3]);
}

/// A node returns from a silent crash on what its disk has kept, and a later node joins the same cluster.
#[tokio::test(start_paused = true)]
async fn nodes_crash_return_and_join() {
    raftstore::seed(7);
    let cluster = SimulatedCluster::new(ClusterConfig::default());
    cluster.boot_all().await;
    cluster.wait_until_all_ready().await;
    let leader = cluster.wait_for_leader(GroupId(1)).await;
    let disk = cluster.disk(leader);
    cluster.kill(leader, 1, CrashKind::Silent);
    cluster.reap(leader).await;
    assert!(disk.is_dead() && !cluster.disk(leader).is_dead());
    assert_eq!(cluster.up(), cluster.founders_except(&[leader]));
    cluster.start_ready(leader).await;
    cluster.start_ready(4).await;
    assert_eq!(cluster.node(4).watch().map().unwrap().nodes.len(), 4);
    cluster.tear_down().await;
}
