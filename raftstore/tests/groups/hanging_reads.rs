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

/// It commits with the other follower and hands over. Then it follows and purges its log, while the read still hangs.
#[tokio::test(start_paused = true)]
async fn a_hanging_read_does_not_block_a_former_leader() {
    for needs_snapshot in [false, true] {
        let mut settings = Settings::new(3, 960);
        settings.storage.tail_bytes_max = 60_000;
        (settings.raft.snapshot_log_bytes_min, settings.raft.log_bytes_kept) = (500_000, 0);
        let (mut cluster, former) = Cluster::with_leader(settings).await;
        let (laggard, successor) = (former % 3 + 1, (former + 1) % 3 + 1);
        cluster.write_all().await;
        let held = cluster.status(laggard).last_index;
        cluster.kill(laggard);
        write_steadily(&cluster, former, 12).await;
        if needs_snapshot {
            write_until_purged(&cluster, former, former, held).await;
        }

        cluster.rack.disk(former).set_read_delay(Duration::MAX);
        cluster.boot(laggard).await.unwrap();
        wait_until("a read hangs", AGREEMENT, || cluster.node(former).host.disk_read_latency() > SECOND)
            .await;
        cluster.write().await;
        cluster.group(former).hand_over(Some(NodeId(successor)), AGREEMENT).await.unwrap();

        write_until_purged(&cluster, successor, former, cluster.status(former).last_index).await;
        cluster.rack.disk(former).set_read_delay(Duration::ZERO);
        cluster.settle().await;
        cluster.end().await;
    }
}
