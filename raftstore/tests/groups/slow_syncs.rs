//! Groups whose nodes all take seconds for a sync: writes are slow, and nothing else is.

use crate::cluster::{Cluster, MS, SECOND, Settings, eventually};
use crate::journal::Journal;
use crate::power::{Death, delay};
use test_support::rounds;
use tokio::time::{sleep, timeout};

/// The seconds that a sync takes, by node.
const SYNC_SECONDS: [[u32; 3]; 3] = [[1, 1, 1], [3, 3, 3], [1, 2, 3]];

async fn start_slow(settings: Settings, seconds: [u32; 3]) -> (Cluster, u64) {
    let (cluster, leader) = Cluster::with_leader(settings).await;
    cluster.rack.network.set_default_link(delay(MS));
    for node in cluster.nodes() {
        cluster.rack.disk(node).set_sync_delay(seconds[node as usize % 3] * SECOND);
    }
    (cluster, leader)
}

/// Under continuous writes the leader stays, and its reads wait for no sync, even if the log writers' queues are full.
#[tokio::test(start_paused = true)]
async fn slow_syncs_keep_the_leader_and_its_reads() {
    for (seconds, has_full_queues) in SYNC_SECONDS.into_iter().flat_map(|it| [(it, false), (it, true)]) {
        let mut settings = Settings::new(3, 950);
        if has_full_queues {
            settings.storage.queue_bytes_max = 1;
        }
        let (cluster, leader) = start_slow(settings, seconds).await;
        let (terms, mut writes) = (cluster.terms(), Vec::new());
        for round in 0..100 {
            if round == 50 {
                // The other half is confirmed by Raft heartbeats.
                cluster.node(leader).host.keep_groups_awake();
            }
            writes.push(common::task::spawn(cluster.propose(leader, cluster.fresh("w"))));
            sleep(300 * MS).await;
            let acknowledged = cluster.truth().acknowledged_len();
            assert!(timeout(100 * MS, cluster.read(leader)).await.unwrap().unwrap() >= acknowledged);
            // Otherwise a follower may have to wait for room for the entries that it must apply first.
            if !has_full_queues {
                let read = cluster.group(leader % 3 + 1).read_following(SECOND, Journal::len);
                assert!(timeout(900 * MS, read).await.unwrap().unwrap() >= acknowledged);
            }
        }
        for write in writes {
            write.await.unwrap().unwrap();
        }
        assert_eq!(cluster.terms(), terms, "{seconds:?}");
        cluster.check();
        cluster.end().await;
    }
}

/// However the leader is lost, the others elect one, which commits and stays.
#[tokio::test(start_paused = true)]
async fn slow_syncs_elect_a_leader() {
    for (seed, seconds) in (0..rounds(60, 6)).flat_map(|seed| SYNC_SECONDS.map(|it| (seed, it))) {
        let (mut cluster, former) = start_slow(Settings::new(3 + seed % 2 * 2, seed), seconds).await;
        let term = cluster.status(former).term;
        match seed % 3 {
            0 => cluster.kill_by(former, Death::Silent),
            1 => cluster.kill_by(former, Death::Abrupt),
            _ => cluster.group(former).step_down(term, None).await,
        }
        let has_committed = |node: &u64| {
            let status = cluster.status(*node);
            status.term > term && status.applied_index == status.last_index
        };
        let what = format!("a leader commits with seed {seed} and syncs of {seconds:?} s");
        let leader =
            eventually(&what, 40 * SECOND, || cluster.leaders().into_iter().find(has_committed)).await;
        let elected = cluster.status(leader).term;
        for _ in 0..3 {
            cluster.propose(leader, cluster.fresh("w")).await.unwrap();
            cluster.read(leader).await.unwrap();
        }
        assert_eq!(cluster.terms(), [elected].into(), "{what}");
        cluster.check();
        cluster.end().await;
    }
}

/// A leader whose own disk hangs stops taking proposals once its queue is overdrawn, although its followers could commit them.
#[tokio::test(start_paused = true)]
async fn an_overdrawn_queue_holds_proposals() {
    let mut settings = Settings::new(3, 951);
    settings.storage.queue_bytes_max = 1;
    let (cluster, leader) = Cluster::with_leader(settings).await;
    sleep(100 * MS).await;
    cluster.rack.disk(leader).set_sync_delay(20 * SECOND);
    let before = cluster.status(leader).last_index.unwrap();
    for _ in 0..10 {
        common::task::spawn(cluster.propose(leader, cluster.fresh("w")));
        sleep(500 * MS).await;
    }
    assert_eq!(cluster.status(leader).last_index, Some(before + 2));
    cluster.read(leader).await.unwrap();
}
