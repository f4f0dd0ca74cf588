//! The controller's leader is cut off again and again while groups come and go: each successor takes up what its
//! predecessor left, and each predecessor that returns follows.

use super::churn::{Churn, start_clerks};
use super::cluster::{Cluster, five_nodes};
use super::map::Map;
use super::serving::{append_all, keys, write_all};
use std::sync::Arc;
use test_support::rounds;

const CLERKS: u64 = 5;

/// Each round cuts the controller's leader off in the midst of a change, makes another change by its successor, and
/// lets the old leader come back in the midst of that one.
async fn partition_recovery(cluster: Arc<Cluster>, rounds: u64, clerks: u64) {
    write_all(&mut cluster.clerk(), &keys()).await;
    let (clerks, mut churn) = (start_clerks(&cluster, clerks), Churn::new(&cluster));
    for _ in 0..rounds {
        let leader = cluster.controller().await;
        churn.change().await;
        cluster.partition(&[leader]);
        churn.change().await;
        cluster.reconnect(&[leader]);
        churn.change().await;
        let map = Map::settled(&cluster).await;
        assert_eq!(map.groups("serving"), churn.groups.iter().copied().collect());
        map.check_balance();
    }
    clerks.end().await;
    append_all(&mut cluster.clerk(), &keys()).await;
    cluster.end().await;
}

/// PartitionRecovery, reliable, no clerks: five rounds.
#[tokio::test(flavor = "multi_thread")]
async fn partition_recovery_reliable_no_clerks() {
    let cluster = Cluster::start(five_nodes(1, 70)).await;
    partition_recovery(cluster, rounds(5, 2), 0).await;
}

/// PartitionRecovery, unreliable, no clerks: three rounds.
#[tokio::test(flavor = "multi_thread")]
async fn partition_recovery_unreliable_no_clerks() {
    let cluster = Cluster::start(five_nodes(1, 71)).await;
    cluster.make_unreliable();
    partition_recovery(cluster, rounds(3, 1), 0).await;
}

/// PartitionRecovery, reliable, with five clerks: as many rounds as take a minute.
#[tokio::test(flavor = "multi_thread")]
async fn partition_recovery_reliable_clerks() {
    let cluster = Cluster::start(five_nodes(1, 72)).await;
    partition_recovery(cluster, rounds(20, 2), CLERKS).await;
}

/// PartitionRecovery, unreliable, with five clerks: as many rounds as take a minute.
#[tokio::test(flavor = "multi_thread")]
async fn partition_recovery_unreliable_clerks() {
    let cluster = Cluster::start(five_nodes(1, 73)).await;
    cluster.make_unreliable();
    partition_recovery(cluster, rounds(12, 1), CLERKS).await;
}
