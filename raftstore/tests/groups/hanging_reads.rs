//! A leader whose disk hangs while it reads the log or a snapshot for a follower.

use crate::cluster::{AGREEMENT, Cluster, MS, SECOND, Settings, wait_until};
use proto::NodeId;
use std::time::Duration;
use tokio::time::sleep;

/// Commits 10 kB at a time, no faster than the running nodes apply and compact.
async fn write_steadily(cluster: &Cluster, leader: u64, count: u64) {
    for _ in 0..count {
        let ordinal = cluster.propose(leader, cluster.fresh(&"w".repeat(10_000))).await.unwrap();
        cluster.applied(&cluster.up(), ordinal + 1, AGREEMENT).await;
        sleep(50 * MS).await;
    }
}

async fn write_until_purged(cluster: &Cluster, leader: u64, node: u64, beyond: Option<u64>) {
    for _ in 0..200 {
        write_steadily(cluster, leader, 10).await;
        if cluster.status(node).purged_index > beyond {
            return;
        }
    }
    panic!("n{node} does not purge its log");
}

/// Returns a cluster, its leader, and a follower for which the leader has begun a read that takes `delay`.
async fn start_slow_read(needs_snapshot: bool, delay: Duration) -> (Cluster, u64, u64) {
    let mut settings = Settings::new(3, 960);
    settings.storage.tail_bytes_max = 60_000;
    (settings.raft.snapshot_log_bytes_min, settings.raft.log_bytes_kept) = (500_000, 0);
    let (mut cluster, leader) = Cluster::with_leader(settings).await;
    let laggard = leader % 3 + 1;
    cluster.write_all().await;
    let held = cluster.status(laggard).last_index;
    cluster.kill(laggard);
    write_steadily(&cluster, leader, 12).await;
    if needs_snapshot {
        write_until_purged(&cluster, leader, leader, held).await;
    }

    cluster.rack.disk(leader).set_read_delay(delay);
    cluster.boot(laggard).await.unwrap();
    wait_until("a read hangs", AGREEMENT, || cluster.node(leader).host.disk_read_latency() > SECOND).await;
    (cluster, leader, laggard)
}

/// It removes that follower and purges its log in the same term, while the read still hangs.
#[tokio::test(start_paused = true)]
async fn a_hanging_read_for_a_removed_member_blocks_no_purge() {
    let (mut cluster, leader, laggard) = start_slow_read(false, Duration::MAX).await;
    let before = cluster.status(leader);
    cluster.group(leader).remove(NodeId(laggard), AGREEMENT).await.unwrap();
    cluster.kill(laggard);
    write_until_purged(&cluster, leader, leader, before.last_index).await;
    write_steadily(&cluster, leader, 1).await;
    assert_eq!(cluster.status(leader).term, before.term);
}

/// A follower catches up although each read outlasts several calls.
#[tokio::test(start_paused = true)]
async fn a_slow_read_is_resumed() {
    let (cluster, leader, laggard) = start_slow_read(false, 1_200 * MS).await;
    cluster.applied(&[laggard], cluster.len(leader), 60 * SECOND).await;
}

/// It commits with the other follower and hands over. Then it follows and purges its log, while the read still hangs.
#[tokio::test(start_paused = true)]
async fn a_hanging_read_does_not_block_a_former_leader() {
    for needs_snapshot in [false, true] {
        let (cluster, former, laggard) = start_slow_read(needs_snapshot, Duration::MAX).await;
        let successor = laggard % 3 + 1;
        cluster.write().await;
        cluster.group(former).hand_over(Some(NodeId(successor)), AGREEMENT).await.unwrap();

        write_until_purged(&cluster, successor, former, cluster.status(former).last_index).await;
        cluster.rack.disk(former).set_read_delay(Duration::ZERO);
        cluster.settle().await;
        cluster.end().await;
    }
}
