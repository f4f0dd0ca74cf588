//! The log entries in memory: they stay while somebody needs them, and no longer.

use crate::cluster::{AGREEMENT, Cluster, Settings, wait_until};

const TAIL_BYTES_MAX: u64 = 1 << 20;

/// A leader keeps in memory what a stopped follower lacks, and sends it from there. Every replica frees what all have.
#[tokio::test(start_paused = true)]
async fn entries_stay_in_memory_only_while_needed() {
    let mut settings = Settings::new(3, 90);
    settings.storage.tail_bytes_max = TAIL_BYTES_MAX as usize;
    let (mut cluster, leader) = Cluster::with_leader(settings).await;
    let (laggard, follower) = (leader % 3 + 1, (leader + 1) % 3 + 1);
    cluster.kill(laggard);
    for _ in 0..50 {
        cluster.propose(leader, cluster.fresh(&"w".repeat(10_000))).await.unwrap();
    }
    let is_freed =
        |cluster: &Cluster, node| cluster.node(node).host.storage_stats().tail_bytes <= TAIL_BYTES_MAX / 32;
    wait_until("the follower frees its entries", AGREEMENT, || is_freed(&cluster, follower)).await;
    assert!(cluster.node(leader).host.storage_stats().tail_bytes > 500_000);
    cluster.boot(laggard).await.unwrap();
    cluster.write_all().await;
    wait_until("all free their entries", 3 * AGREEMENT, || (1..=3).all(|node| is_freed(&cluster, node)))
        .await;
    assert_eq!(cluster.node(leader).host.storage_stats().disk_reads, 0);
    cluster.settle().await;
}
