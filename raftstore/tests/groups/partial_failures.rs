//! Leaders that half work, and what their successors must not assume.

use crate::cluster::{Cluster, ELECTION, MS, SECOND, Settings, address_of, eventually, wait_until};
use crate::membership::boot_learner;
use crate::power::{Death, delay};
use raftstore::{Machine, RaftRole};
use std::time::Duration;
use test_support::rounds;
use tokio::time::{Instant, sleep, timeout};

/// Waits until one of `nodes` commits a command.
async fn write_at_any(cluster: &Cluster, nodes: &[u64]) {
    loop {
        for &node in nodes {
            if cluster.group(node).leads() && cluster.propose(node, cluster.fresh("any")).await.is_ok() {
                return;
            }
        }
        sleep(5 * MS).await;
    }
}

/// A leader whose heartbeats arrive, while their replies come too late, steps down, and still knows how old its data is.
#[tokio::test(start_paused = true)]
async fn a_leader_without_timely_replies_steps_down() {
    for (nodes, delay_ms) in [(3, 1_000), (5, 1_000), (3, 1_900)] {
        let cluster = Cluster::start(Settings::new(nodes, 1)).await;
        let leader = cluster.leader().await;
        cluster.write_all().await;
        sleep(300 * MS).await;
        let others = cluster.others(leader);
        for &other in &others {
            cluster.rack.set_link(other, leader, delay(delay_ms * MS));
        }
        let began = Instant::now();
        wait_until("the leader steps down", 2_500 * MS, || cluster.status(leader).role != RaftRole::Leader)
            .await;
        assert!((SECOND..3 * SECOND).contains(&cluster.group(leader).lag().unwrap()));
        timeout(4 * SECOND - began.elapsed(), write_at_any(&cluster, &others)).await.unwrap();
        cluster.check();
        cluster.end().await;
    }
}

/// With a round trip of 500 ms everywhere, a leader stays, and a lost one is replaced within the promised time.
#[tokio::test(start_paused = true)]
async fn slow_links_keep_and_replace_a_leader() {
    for (seed, nodes) in (0..rounds(100, 10)).flat_map(|seed| [(seed, 3), (seed, 5)]) {
        let mut cluster = Cluster::start(Settings::new(nodes, seed)).await;
        let leader = cluster.leader().await;
        cluster.write_all().await;
        sleep(300 * MS).await;
        let term = cluster.status(leader).term;
        cluster.rack.network.set_default_link(delay(250 * MS));
        // Connections between followers are closed after a minute without use.
        sleep(if seed == 0 { 70 * SECOND } else { 3 * SECOND }).await;
        cluster.propose(leader, cluster.fresh("slow")).await.unwrap();
        cluster.read(leader).await.unwrap();
        assert_eq!(cluster.status(leader).term, term);
        cluster.kill_by(leader, Death::Silent);
        let written = timeout(ELECTION, write_at_any(&cluster, &cluster.up())).await;
        assert!(written.is_ok(), "seed {seed}, {nodes} nodes");
        cluster.check();
        cluster.end().await;
    }
}

/// A leader is elected although the syncs of a vote take longer than the longest election timeout.
#[tokio::test(start_paused = true)]
async fn slow_disks_elect_a_leader() {
    for seed in 0..rounds(30, 3) {
        let mut cluster = Cluster::start(Settings::new(3, seed)).await;
        let leader = cluster.leader().await;
        cluster.write_all().await;
        cluster.kill_by(leader, Death::Silent);
        for node in cluster.up() {
            cluster.rack.disk(node).set_sync_delay(500 * MS);
        }
        assert!(timeout(30 * SECOND, write_at_any(&cluster, &cluster.up())).await.is_ok(), "seed {seed}");
        cluster.check();
        cluster.end().await;
    }
}

/// A cluster on links of 500 ms with a log that takes four probes to bisect, and a leader that has just been elected. Its
/// follower lacks the last `missing` entries.
async fn new_leader_of_long_log(missing: u64) -> (Cluster, u64) {
    let mut cluster = Cluster::start(Settings::new(3, 1)).await;
    let former = cluster.leader().await;
    for _ in 0..5_000 {
        cluster.propose(former, cluster.fresh("long")).await.unwrap();
    }
    cluster.write_all().await;
    cluster.rack.cut_one_way(former, former % 3 + 1);
    for _ in 0..missing {
        cluster.propose(former, cluster.fresh("last")).await.unwrap();
    }
    cluster.rack.network.set_default_link(delay(250 * MS));
    cluster.kill_by(former, Death::Silent);
    let leader = eventually("a leader", ELECTION, || {
        cluster.up().into_iter().find(|node| cluster.group(*node).leads())
    })
    .await;
    (cluster, leader)
}

/// However long the log is, a new leader commits within three round trips: two probes, and the entry.
#[tokio::test(start_paused = true)]
async fn a_new_leader_does_not_bisect_its_voters_logs() {
    for missing in [0, 2] {
        let (cluster, leader) = new_leader_of_long_log(missing).await;
        timeout(1_750 * MS, cluster.propose(leader, cluster.fresh("first"))).await.unwrap().unwrap();
        cluster.settle().await;
        cluster.end().await;
    }
}

/// A leader that needs no search of its follower's log dates that follower's last sign of life to the first probe.
#[tokio::test(start_paused = true)]
async fn skipped_probes_confirm_no_leader() {
    let (cluster, leader) = new_leader_of_long_log(0).await;
    let (elected_at, follower) =
        (Instant::now(), cluster.up().into_iter().find(|node| *node != leader).unwrap());
    // The first probe is under way, and its reply will come.
    sleep(100 * MS).await;
    cluster.rack.set_link(leader, follower, delay(60 * SECOND));
    sleep(800 * MS).await;
    let lag = cluster.group(leader).lag().unwrap();
    assert!(lag + 100 * MS >= elected_at.elapsed(), "a lag of {lag:?}");
}

/// On slow links a read waits for the heartbeat in flight and for its own, but not for other reads.
#[tokio::test(start_paused = true)]
async fn reads_overlap_on_slow_links() {
    let cluster = Cluster::start(Settings::new(3, 1)).await;
    let leader = cluster.leader().await;
    cluster.write_all().await;
    cluster.read(leader).await.unwrap();
    cluster.rack.network.set_default_link(delay(250 * MS));
    let reads = (0..100).map(async |number| {
        sleep(number * 70 * MS).await;
        timeout(1_200 * MS, cluster.read(leader)).await.unwrap().unwrap();
    });
    futures_util::future::join_all(reads).await;
}

/// A leader whose lease expired just before it became the only voter tells its learners of later commits.
#[tokio::test(start_paused = true)]
async fn a_sole_voter_has_no_expired_lease() {
    for delay_ms in [600, 650, 700, 750] {
        let mut cluster = Cluster::start(Settings::new(3, 1)).await;
        boot_learner(&mut cluster, 4).await;
        let leader = cluster.leader().await;
        cluster.write().await;
        for voter in (1..=3).filter(|voter| *voter != leader) {
            cluster.rack.set_link(voter, leader, delay(delay_ms * MS));
        }
        cluster.group(leader).change_voters(&[proto::NodeId(leader)].into(), ELECTION).await.unwrap();
        let count = cluster.write().await + 1;
        cluster.applied(&[4], count, ELECTION).await;
        cluster.end().await;
    }
}

/// A peer that was slow and is gone does not prolong later requests.
#[tokio::test(start_paused = true)]
async fn a_lost_peer_adds_no_allowance() {
    let mut cluster = Cluster::start(Settings::new(3, 1)).await;
    cluster.leader().await;
    let (host, address) = (cluster.node(1).host.clone(), address_of(3).peer);
    // A refusal of the unknown service measures the round trip too.
    let probe = || host.probe((proto::NodeId(3), &address), 200, bytes::Bytes::new(), 2 * SECOND);
    cluster.rack.set_link(1, 3, delay(400 * MS));
    for _ in 0..2 {
        probe().await.unwrap_err();
    }
    assert!(host.link_allowance(None) > SECOND);
    cluster.kill(3);
    for _ in 0..2 {
        probe().await.unwrap_err();
    }
    assert_eq!(host.link_allowance(None), Duration::ZERO);
}

/// A new leader takes the time from its predecessor's last entry, even if that is not applied yet when its first command comes.
/// Otherwise a lease that the entry grants would end early.
#[tokio::test(start_paused = true)]
async fn a_new_leader_applies_before_it_stamps() {
    let mut cluster = Cluster::start(Settings::new(3, 1)).await;
    let first = cluster.leader().await;
    let (restarted, third) = (first % 3 + 1, (first + 1) % 3 + 1);
    cluster.write_all().await;
    // The restarted replica's clock misses this time.
    sleep(12 * SECOND).await;
    cluster.restart(restarted).await;
    sleep(2 * SECOND).await;
    cluster.group(first).hand_over(Some(proto::NodeId(restarted)), ELECTION).await.unwrap();
    sleep(500 * MS).await;
    cluster.rack.cut(restarted, third);
    cluster.rack.network.set_default_link(delay(5 * MS));
    cluster.propose(restarted, cluster.fresh("grant")).await.unwrap();
    let (granted_ms, granted_at) = (cluster.group(restarted).read_stale(Machine::time_ms), Instant::now());
    cluster.kill_by(restarted, Death::Silent);
    // Its successor hears from a quorum long before its own disk lets it commit.
    cluster.rack.disk(first).set_sync_delay(150 * MS);
    wait_until("the longest log leads", ELECTION, || cluster.group(first).leads()).await;
    write_at_any(&cluster, &[first]).await;
    let passed_ms = cluster.group(first).read_stale(Machine::time_ms) - granted_ms;
    assert!(u128::from(passed_ms) <= granted_at.elapsed().as_millis() + 20, "{passed_ms} ms have passed");
}
