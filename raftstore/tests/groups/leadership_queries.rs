//! Reads that confirm their leader by asking the followers' nodes, for all groups at once.

use crate::cluster::{Cluster, MS, SECOND, Settings};
use crate::journal::Journal;
use crate::power::delay;
use futures_util::future::join_all;
use proto::{GroupId, NodeId};
use raftstore::{RaftRole, TransportStats};
use std::time::Duration;
use tokio::time::{Instant, sleep};

/// Longer than a group takes to go to sleep, after which only its reads send Raft heartbeats.
const DOZE: Duration = Duration::from_secs(4);

/// A cluster with a write in each group, and the first group's leader.
async fn start(settings: Settings, one_way: Duration) -> (Cluster, u64) {
    let cluster = Cluster::start(settings).await;
    cluster.rack.network.set_default_link(delay(one_way));
    for group in cluster.settings.groups.clone() {
        cluster.write_in(group).await;
    }
    sleep(DOZE).await;
    let leader = cluster.leader().await;
    (cluster, leader)
}

fn stats(cluster: &Cluster, node: u64) -> TransportStats {
    cluster.node(node).host.transport_stats()
}

/// The reads of 200 groups take one round trip, two messages to each peer, and no Raft heartbeat.
#[tokio::test(start_paused = true)]
async fn groups_share_a_round() {
    let groups = (1..=200).map(GroupId).collect();
    let (cluster, leader) = start(Settings { groups, ..Settings::new(3, 900) }, MS).await;
    for group in cluster.settings.groups.clone() {
        let replica = &cluster.node(cluster.leader_of(group).await).groups[&group];
        replica.hand_over(Some(NodeId(leader)), SECOND).await.unwrap();
    }
    sleep(DOZE).await;
    let (before, began) = (stats(&cluster, leader), Instant::now());
    let reads = cluster.node(leader).groups.values().map(|group| group.read(Journal::len));
    assert_eq!(join_all(reads).await, vec![Ok(1); 200]);
    assert!(began.elapsed() <= 3 * MS, "{:?}", began.elapsed());
    let after = stats(&cluster, leader);
    assert_eq!(after.sent.heartbeats, before.sent.heartbeats);
    // Node heartbeats may add four, and the scheduler's budget may split the round.
    let frames = after.heartbeat.frames_sent - before.heartbeat.frames_sent;
    assert!((4..=16).contains(&frames), "{frames} frames");
}

/// A leader that has not yet heard of its successor is not confirmed by the followers that have voted since.
#[tokio::test(start_paused = true)]
async fn a_replaced_leader_is_not_confirmed() {
    for seed in 910..915 {
        let (cluster, old) = start(Settings::new(3, seed), MS).await;
        let others = cluster.others(old);
        // Its messages arrive at once, and the replies 30 ms later.
        others.iter().for_each(|other| cluster.rack.set_link(*other, old, delay(30 * MS)));
        let group = cluster.group(old).clone();
        let successor = NodeId(others[0]);
        common::task::spawn(async move { group.hand_over(Some(successor), SECOND).await });
        while cluster.propose(successor.0, cluster.fresh("w")).await.is_err() {
            sleep(MS).await;
        }
        assert_eq!(cluster.status(old).role, RaftRole::Leader, "seed {seed}: it must not know yet");
        assert!(cluster.group(old).read(Journal::len).await.is_err(), "seed {seed}");
        cluster.end().await;
    }
}

/// Of five voters, one follower's confirmation is not enough, and two are.
#[tokio::test(start_paused = true)]
async fn a_read_needs_a_majority() {
    let (cluster, leader) = start(Settings::new(5, 920), MS).await;
    let others = cluster.others(leader);
    others[..2].iter().for_each(|other| cluster.isolate(*other));
    let began = Instant::now();
    // More than a peer may leave unanswered.
    for _ in 0..200 {
        assert_eq!(cluster.read(leader).await, Ok(1));
    }
    assert!(began.elapsed() <= 200 * 3 * MS, "{:?}", began.elapsed());
    cluster.isolate(others[2]);
    assert!(cluster.read(leader).await.is_err());
}

/// On a link that is slower than a query's timeout, at most one read in a second waits for a query in vain.
#[tokio::test(start_paused = true)]
async fn slow_links_fall_back_on_heartbeats() {
    let (cluster, leader) = start(Settings::new(3, 930), 75 * MS).await;
    let began = Instant::now();
    for _ in 0..20 {
        assert_eq!(cluster.read(leader).await, Ok(1));
    }
    assert!(began.elapsed() <= 20 * 152 * MS + 4 * 101 * MS, "{:?}", began.elapsed());
}

/// A read takes one round trip while its followers sync.
#[tokio::test(start_paused = true)]
async fn slow_disks_delay_no_read() {
    let (cluster, leader) = start(Settings::new(3, 940), MS).await;
    cluster.others(leader).iter().for_each(|other| cluster.rack.disk(*other).set_sync_delay(600 * MS));
    let write = common::task::spawn(cluster.propose(leader, cluster.fresh("w")));
    sleep(100 * MS).await;
    let began = Instant::now();
    cluster.group(leader).read(Journal::len).await.unwrap();
    assert!(began.elapsed() <= 3 * MS, "{:?}", began.elapsed());
    write.await.unwrap().unwrap();
}
