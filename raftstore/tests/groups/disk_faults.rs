//! Disk failures: the node stops with the reason, the others keep running, and no acknowledged write is lost.

use crate::cluster::{Cluster, ELECTION, Settings};
use raftstore::{DiskFault, FatalNodeError};
use std::time::Duration;
use tokio::time::timeout;

/// One node's disk fails once; everything else works normally.
async fn one_fails(seed: u64, leads: bool, fault: DiskFault, at_sync: bool) {
    let mut cluster = Cluster::start(Settings::new(3, seed)).await;
    for _ in 0..3 {
        cluster.write_all().await;
    }
    let leader = cluster.leader().await;
    let struck = if leads { leader } else { leader % 3 + 1 };
    let disk = cluster.rack.disk(struck);
    match at_sync {
        true => disk.fail_sync(1, fault),
        false => disk.fail_write(1, fault),
    }
    for _ in 0..5 {
        let proposal = cluster.propose(leader, cluster.fresh("d"));
        timeout(Duration::from_secs(2), proposal).await.ok();
    }
    let fatal = cluster.node(struck).failure(ELECTION).await.expect("a node whose disk fails stops");
    let is_expected = match &fatal {
        FatalNodeError::Storage(why) => fault == DiskFault::Failed && why.contains("input/output error"),
        FatalNodeError::Full(why) => fault == DiskFault::Full && why.contains("no storage space"),
        _ => false,
    };
    assert!(is_expected, "{fatal}");

    // Kill the rest of the node, as if its process had exited; its disk works again.
    cluster.kill(struck);
    cluster.leader().await;
    for _ in 0..3 {
        cluster.write_all().await;
    }
    cluster.boot(struck).await.unwrap();
    cluster.settle().await;
    cluster.end().await;
}

/// A sync that fails stops the node, whether it leads or follows.
#[tokio::test(start_paused = true)]
async fn a_failed_sync_stops_the_node() {
    one_fails(80, true, DiskFault::Failed, true).await;
    one_fails(81, false, DiskFault::Failed, true).await;
}

/// A full disk stops the node, whether it leads or follows.
#[tokio::test(start_paused = true)]
async fn a_full_disk_stops_the_node() {
    one_fails(82, true, DiskFault::Full, false).await;
    one_fails(83, false, DiskFault::Full, false).await;
    one_fails(84, true, DiskFault::Full, true).await;
}

/// A failed node sends no misleading replies: proposals after the failure are never acknowledged, and the others make
/// progress even though the node is not shut down.
#[tokio::test(start_paused = true)]
async fn a_failed_leader_is_replaced_while_its_process_lives() {
    let (cluster, leader) = Cluster::with_leader(Settings::new(3, 85)).await;
    cluster.rack.disk(leader).fail_sync(0, DiskFault::Failed);
    let result = timeout(Duration::from_secs(2), cluster.propose(leader, cluster.fresh("d"))).await;
    cluster.node(leader).failure(ELECTION).await.expect("a node whose disk fails stops");
    let after = timeout(Duration::from_secs(2), cluster.propose(leader, cluster.fresh("d"))).await;
    assert!(!matches!(after, Ok(Ok(_))), "{result:?} then {after:?}");
    let read = timeout(Duration::from_secs(2), cluster.read(leader)).await;
    assert!(!matches!(read, Ok(Ok(_))), "{read:?}");
    cluster.isolate(leader);
    let successor = cluster.leader().await;
    assert_ne!(successor, leader);
    cluster.write().await;
    cluster.check();
}
