//! Quiescence: idle groups share their node's heartbeats, and behave towards callers and faults as if they were awake.

use crate::cluster::{Cluster, ELECTION, MS, SECOND, Settings, eventually, wait_until};
use crate::journal::Journal;
use crate::membership::boot_learner;
use crate::power::Death;
use proto::{GroupId, NodeId};
use raftstore::{LinkConfig, RaftRole, TransportStats};
use std::time::Duration;
use tokio::time::{Instant, sleep};

const HEARTBEAT: Duration = Duration::from_millis(200);

/// Longer than a group takes to go to sleep, and than openraft's leases last after that.
const DOZE: Duration = Duration::from_secs(4);

/// A cluster whose groups sleep, and the first group's leader. Messages take 1 to 3 ms.
async fn asleep(settings: Settings) -> (Cluster, u64) {
    let cluster = Cluster::start(settings).await;
    let link = LinkConfig { delay_min: MS, delay_max: 3 * MS, ..LinkConfig::default() };
    cluster.rack.network.set_default_link(link);
    for group in cluster.settings.groups.clone() {
        cluster.write_in(group).await;
    }
    assert_falls_asleep(&cluster).await;
    let leader = cluster.leader().await;
    (cluster, leader)
}

fn total(cluster: &Cluster, count: impl Fn(TransportStats) -> u64) -> u64 {
    cluster.up().into_iter().map(|node| count(cluster.node(node).host.transport_stats())).sum()
}

/// The Raft heartbeats that all nodes send within `time`.
async fn heartbeats_within(cluster: &Cluster, time: Duration) -> u64 {
    let before = total(cluster, |stats| stats.sent.heartbeats);
    sleep(time).await;
    total(cluster, |stats| stats.sent.heartbeats) - before
}

async fn assert_falls_asleep(cluster: &Cluster) {
    sleep(DOZE).await;
    assert_eq!(heartbeats_within(cluster, SECOND).await, 0, "every group sleeps");
}

/// 500 idle groups cost two messages per pair of nodes and interval, and report their members as heard and fresh.
#[tokio::test(start_paused = true)]
async fn idle_groups_share_their_nodes_heartbeats() {
    let groups = (1..=500).map(GroupId).collect();
    let (cluster, _) = asleep(Settings { groups, ..Settings::new(3, 300) }).await;
    let raft_calls =
        |stats: TransportStats| stats.sent.heartbeats + stats.sent.appends + stats.sent.pre_votes;
    let frames = |stats: TransportStats| stats.heartbeat.frames_sent;
    let before = (total(&cluster, raft_calls), total(&cluster, frames));
    sleep(50 * HEARTBEAT).await;
    assert_eq!(total(&cluster, raft_calls), before.0);
    // A message holds 160 groups, so the three nodes need at most six for each of their two peers, and as many replies.
    let sent = total(&cluster, frames) - before.1;
    assert!((50 * 16..=51 * 24).contains(&sent), "{sent} frames in 50 intervals");
    for status in
        cluster.nodes().into_iter().flat_map(|node| cluster.node(node).groups.values()).map(|it| it.status())
    {
        assert!(status.lag.is_some_and(|lag| lag <= HEARTBEAT + 10 * MS), "{status:?}");
        assert_eq!(status.heard.len(), if status.role == RaftRole::Leader { 2 } else { 0 });
    }
}

/// The first write to a sleeping group succeeds at once and wakes no other. Reads see it, and keep no group awake.
#[tokio::test(start_paused = true)]
async fn work_wakes_only_its_group() {
    let groups = (1..=8).map(GroupId).collect();
    let (cluster, leader) = asleep(Settings { groups, ..Settings::new(3, 301) }).await;
    let began = Instant::now();
    let count = cluster.propose(leader, cluster.fresh("w")).await.unwrap() + 1;
    assert!(began.elapsed() < 20 * MS, "{:?}", began.elapsed());
    let heartbeats = heartbeats_within(&cluster, 4 * HEARTBEAT).await;
    assert!((8..=10).contains(&heartbeats), "{heartbeats} heartbeats");
    assert_falls_asleep(&cluster).await;
    assert_eq!(cluster.read(leader).await, Ok(count));
    assert_eq!(cluster.group(leader % 3 + 1).read_following(SECOND, Journal::len).await, Ok(count));
    sleep(10 * MS).await;
    assert_eq!(heartbeats_within(&cluster, SECOND).await, 0);
}

/// A write succeeds at every stage of going to sleep.
#[tokio::test(start_paused = true)]
async fn no_pause_between_writes_fails_one() {
    let (cluster, leader) = asleep(Settings::new(3, 302)).await;
    for pause_ms in (900..2_600).step_by(13) {
        cluster.propose(leader, cluster.fresh("w")).await.unwrap();
        sleep(pause_ms * MS).await;
    }
    cluster.settle().await;
}

/// A leader that is cut off, entirely or in the outgoing direction, is replaced within the usual bounds and serves no read.
#[tokio::test(start_paused = true)]
async fn a_silent_leader_is_replaced_on_time() {
    for seed in 310..330 {
        let (cluster, leader) = asleep(Settings::new(3, seed)).await;
        let (term, others) = (cluster.status(leader).term, [leader % 3 + 1, (leader + 1) % 3 + 1]);
        match seed % 2 {
            0 => cluster.isolate(leader),
            _ => others.iter().for_each(|other| cluster.rack.cut_one_way(leader, *other)),
        }
        let cut_at = Instant::now();
        let campaigns = || (total(&cluster, |stats| stats.sent.votes), cluster.terms());
        let before = campaigns();
        wait_until("an election", ELECTION, || campaigns() != before).await;
        let took = cut_at.elapsed();
        assert!((1_000 * MS..1_600 * MS).contains(&took), "seed {seed}: an election after {took:?}");
        let successor = || others.into_iter().find(|node| cluster.status(*node).role == RaftRole::Leader);
        let successor = eventually("a successor", ELECTION, successor).await;
        assert!(cluster.status(successor).term > term && cluster.read(leader).await.is_err());
        cluster.heal();
        cluster.settle().await;
        cluster.end().await;
    }
}

/// A follower that loses its leader in either direction gets no vote from the others, and the leader reports it as silent.
#[tokio::test(start_paused = true)]
async fn a_follower_that_loses_contact_deposes_nobody() {
    let (cluster, leader) = asleep(Settings::new(3, 330)).await;
    let (before, lost, other) = (cluster.terms(), leader % 3 + 1, (leader + 1) % 3 + 1);
    for (from, to) in [(leader, lost), (lost, leader)] {
        cluster.rack.cut_one_way(from, to);
        sleep(SECOND).await;
        assert_eq!(cluster.status(leader).heard, [NodeId(other)].into());
        assert!(heartbeats_within(&cluster, 5 * SECOND).await >= 25, "the group is awake");
        cluster.heal();
        sleep(2 * SECOND).await;
        assert_falls_asleep(&cluster).await;
        assert_eq!(cluster.terms(), before);
    }
}

/// A follower that is cut off together with its leader reports its lag, although node heartbeats could still reach it.
#[tokio::test(start_paused = true)]
async fn a_minority_knows_its_lag() {
    let (cluster, leader) = asleep(Settings::new(5, 331)).await;
    let beside = leader % 5 + 1;
    cluster.split(&[leader, beside]);
    sleep(5 * SECOND).await;
    for node in [leader, beside] {
        assert!(cluster.group(node).lag() > Some(4 * SECOND), "{:?}", cluster.status(node));
    }
}

/// A follower that restarts, however quickly, recovers without an election, and the group goes back to sleep.
#[tokio::test(start_paused = true)]
async fn a_restarted_follower_wakes_its_group() {
    let (mut cluster, leader) = asleep(Settings::new(3, 332)).await;
    let (before, follower) = (cluster.terms(), leader % 3 + 1);
    for downtime in [Duration::ZERO, 10 * SECOND] {
        cluster.kill_by(follower, Death::Abrupt);
        sleep(downtime).await;
        cluster.boot(follower).await.unwrap();
        assert!(heartbeats_within(&cluster, SECOND).await >= 2, "only a Raft heartbeat starts a lease");
        assert_falls_asleep(&cluster).await;
        assert!(cluster.status(follower).recovered && cluster.group(follower).lag() < Some(2 * HEARTBEAT));
        assert_eq!(cluster.terms(), before);
    }
}

/// A node that runs on does not vouch for a replica that it has dropped, whether that followed or led.
#[tokio::test(start_paused = true)]
async fn a_dropped_replica_is_missed() {
    let (mut cluster, leader) = asleep(Settings::new(5, 333)).await;
    let follower = leader % 5 + 1;
    cluster.drop_replica(follower).await;
    sleep(SECOND).await;
    assert!(!cluster.status(leader).heard.contains(&NodeId(follower)));
    cluster.end().await;

    let (mut cluster, leader) = asleep(Settings::new(3, 334)).await;
    cluster.drop_replica(leader).await;
    let leads = |node: &u64| *node != leader && cluster.status(*node).role == RaftRole::Leader;
    eventually("a successor", ELECTION, || cluster.nodes().into_iter().find(leads)).await;
}

/// A group stays awake while any member's disk, the leader's included, has not synced the whole log.
#[tokio::test(start_paused = true)]
async fn a_stalled_disk_keeps_its_group_awake() {
    let (cluster, leader) = asleep(Settings::new(3, 335)).await;
    for stalled in [leader % 3 + 1, leader] {
        cluster.rack.disk(stalled).set_sync_delay(10 * SECOND);
        let write = common::task::spawn(cluster.propose(leader, cluster.fresh("w")));
        sleep(DOZE).await;
        assert!(heartbeats_within(&cluster, SECOND).await >= 5, "n{stalled} has stalled");
        cluster.rack.disk(stalled).set_sync_delay(Duration::ZERO);
        sleep(10 * SECOND).await;
        write.await.unwrap().unwrap();
        assert_falls_asleep(&cluster).await;
    }
}

/// A sleeping group takes a new member at the first attempt, and sleeps again with it.
#[tokio::test(start_paused = true)]
async fn members_change_in_a_sleeping_group() {
    let (mut cluster, leader) = asleep(Settings::new(3, 336)).await;
    boot_learner(&mut cluster, 4).await;
    assert_falls_asleep(&cluster).await;
    assert!(cluster.group(4).lag().is_some_and(|lag| lag < 2 * HEARTBEAT));
    cluster.group(leader).promote(NodeId(4), SECOND).await.unwrap();
    assert_falls_asleep(&cluster).await;
}

/// Leadership moves in one election; if the successor never hears of it, the leader vouches for nothing and is replaced.
#[tokio::test(start_paused = true)]
async fn leadership_moves_in_a_sleeping_group() {
    let (cluster, mut leader) = asleep(Settings::new(3, 337)).await;
    for _ in 0..6 {
        let (term, successor) = (cluster.status(leader).term, leader % 3 + 1);
        cluster.group(leader).hand_over(Some(NodeId(successor)), SECOND).await.unwrap();
        assert_falls_asleep(&cluster).await;
        assert_eq!(cluster.terms(), [term + 1].into());
        leader = successor;
    }
    let successor = leader % 3 + 1;
    cluster.isolate(successor);
    assert!(cluster.group(leader).hand_over(Some(NodeId(successor)), 100 * MS).await.is_err());
    cluster.write().await;
}

/// A crashed leader of a sleeping group is replaced long before its lease ends.
#[tokio::test(start_paused = true)]
async fn a_crash_needs_no_timeout() {
    let (mut cluster, leader) = asleep(Settings::new(3, 338)).await;
    cluster.kill_by(leader, Death::Abrupt);
    eventually("a successor", 100 * MS, || cluster.leaders().pop()).await;
    cluster.settle().await;
}
