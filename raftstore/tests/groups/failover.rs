//! Failover: a leader whose process has crashed is replaced at once, and no other leader is replaced before its lease ends.

use crate::cluster::{Cluster, G, MS, SECOND, Settings};
use crate::membership::boot_learner;
use crate::power::{Death, host_name};
use common::btree::CollectBTree;
use proto::{GroupId, NodeId};
use raftstore::{LinkConfig, RaftRole};
use std::time::Duration;
use tokio::time::sleep;

/// Enough for a failover, and far less than a lease.
const AT_ONCE: Duration = Duration::from_millis(100);

/// Less than what is left of a lease at any time.
const WITHIN_LEASE: Duration = Duration::from_millis(500);

/// A cluster whose messages take 1 to 3 ms, and its leader.
async fn started(settings: Settings) -> (Cluster, u64) {
    let cluster = Cluster::start(settings).await;
    let link = LinkConfig { delay_min: MS, delay_max: 3 * MS, ..LinkConfig::default() };
    cluster.rack.network.set_default_link(link);
    cluster.write_all().await;
    let leader = cluster.leader().await;
    (cluster, leader)
}

/// Three voters and n4 as a learner, and their leader.
async fn started_with_learner(seed: u64) -> (Cluster, u64) {
    let (mut cluster, leader) = started(Settings::new(3, seed)).await;
    boot_learner(&mut cluster, 4).await;
    cluster.write_all().await;
    (cluster, leader)
}

/// Crashes the leader; returns its successor, which must have been elected at once and in the next term.
async fn crash_and_replace(cluster: &mut Cluster, leader: u64) -> u64 {
    let term = cluster.status(leader).term;
    cluster.kill_by(leader, Death::Abrupt);
    sleep(AT_ONCE).await;
    assert_eq!(cluster.terms(), [term + 1].into());
    let [successor] = cluster.leaders()[..] else { panic!("leaders: {:?}", cluster.leaders()) };
    cluster.propose(successor, cluster.fresh("w")).await.unwrap();
    successor
}

/// With three or five voters, one election replaces each crashed leader, and its return causes no other.
#[tokio::test(start_paused = true)]
async fn a_crashed_leader_is_replaced_at_once() {
    for voters in [3, 5] {
        let (mut cluster, mut leader) = started(Settings::new(voters, 200 + voters)).await;
        for _ in 0..5 {
            let successor = crash_and_replace(&mut cluster, leader).await;
            let term = cluster.status(successor).term;
            cluster.boot(leader).await.unwrap();
            cluster.settle().await;
            // An idle group's timers are suspended by then.
            sleep(10 * SECOND).await;
            assert_eq!(cluster.terms(), [term].into());
            leader = successor;
        }
        cluster.end().await;
    }
}

/// The follower with the longer log wins the first election, whichever of the two it is.
#[tokio::test(start_paused = true)]
async fn the_longest_log_wins() {
    for order in [[0, 1], [1, 0]] {
        let (mut cluster, leader) = started(Settings::new(3, 210)).await;
        let [ahead, behind] = order.map(|index| cluster.others(leader)[index]);
        cluster.rack.cut_one_way(leader, behind);
        cluster.write().await;
        cluster.heal();
        assert_eq!(crash_and_replace(&mut cluster, leader).await, ahead);
        cluster.settle().await;
        cluster.end().await;
    }
}

/// A learner confirms the crash, and a voter takes over.
#[tokio::test(start_paused = true)]
async fn a_learner_confirms_and_does_not_campaign() {
    let (mut cluster, leader) = started_with_learner(220).await;
    assert_ne!(crash_and_replace(&mut cluster, leader).await, 4);
    cluster.settle().await;
}

/// All of 200 groups have a leader at once, and both survivors share those of the crashed node.
#[tokio::test(start_paused = true)]
async fn many_groups_fail_over_together() {
    let groups = (1..=200).map(GroupId).collect();
    let mut cluster = Cluster::start(Settings { groups, ..Settings::new(3, 230) }).await;
    let mut led = Vec::new();
    for group in cluster.settings.groups.clone() {
        if cluster.leader_of(group).await == 1 {
            led.push((group, cluster.node(1).groups[&group].status().term));
        }
    }
    cluster.kill_by(1, Death::Abrupt);
    sleep(AT_ONCE).await;
    let successor = |(group, term): &(GroupId, u64)| {
        let statuses = [2, 3].map(|node| cluster.node(node).groups[group].status());
        let leader = statuses.iter().find(|status| status.role == RaftRole::Leader).expect("a leader");
        assert_eq!(leader.term, term + 1);
        leader.node.0
    };
    assert_eq!(led.iter().map(successor).collect_set(), [2, 3].into());
}

/// A silent member of one group does not delay the failover of another.
#[tokio::test(start_paused = true)]
async fn a_silent_member_delays_only_its_groups() {
    let other = GroupId(2);
    let (mut cluster, leader) = started(Settings { groups: vec![G, other], ..Settings::new(3, 235) }).await;
    boot_learner(&mut cluster, 4).await;
    cluster.kill_by(4, Death::Silent);
    cluster.write_in(other).await;
    let former = cluster.leader_of(other).await;
    cluster.node(former).groups[&other].hand_over(Some(NodeId(leader)), SECOND).await.unwrap();
    cluster.write_in(other).await;
    sleep(SECOND).await;
    assert_eq!([cluster.leader_of(G).await, cluster.leader_of(other).await], [leader; 2]);
    cluster.kill_by(leader, Death::Abrupt);
    sleep(AT_ONCE).await;
    let has_leader = |group| cluster.up().iter().any(|node| cluster.node(*node).groups[&group].leads());
    assert_eq!([G, other].map(has_leader), [false, true]);
}

/// Followers probe the address at which the leader ran, even if they would try an obsolete one next.
#[tokio::test(start_paused = true)]
async fn an_obsolete_address_is_not_probed() {
    let (mut cluster, leader) = started(Settings::new(3, 236)).await;
    cluster.rack.network.power_off("obsolete");
    for follower in cluster.others(leader) {
        cluster.node(follower).host.locate(NodeId(leader), "obsolete:1");
    }
    crash_and_replace(&mut cluster, leader).await;
}

/// A machine that dies silently is replaced only after its lease.
#[tokio::test(start_paused = true)]
async fn a_silent_leader_keeps_its_lease() {
    let (mut cluster, leader) = started(Settings::new(3, 240)).await;
    let before = cluster.terms();
    cluster.kill_by(leader, Death::Silent);
    sleep(WITHIN_LEASE).await;
    assert_eq!(cluster.terms(), before);
    cluster.settle().await;
}

/// A follower that a firewall separates from the leader does not depose it.
#[tokio::test(start_paused = true)]
async fn one_view_deposes_no_leader() {
    let (cluster, leader) = started(Settings::new(3, 250)).await;
    let (before, follower) = (cluster.terms(), cluster.others(leader)[0]);
    cluster.rack.reject(follower, leader);
    cluster.rack.reject(leader, follower);
    sleep(5 * SECOND).await;
    assert_eq!(cluster.terms(), before);
}

/// A leader that refuses all new connections stays as long as one of its own is open.
#[tokio::test(start_paused = true)]
async fn a_leader_that_connects_is_alive() {
    let (cluster, leader) = started(Settings::new(3, 260)).await;
    let before = cluster.terms();
    let followers = cluster.others(leader);
    cluster.rack.reject(followers[0], leader);
    cluster.rack.network.reject(&host_name(followers[1]), &host_name(leader));
    sleep(5 * SECOND).await;
    assert_eq!(cluster.terms(), before);
}

/// While a follower or a learner still hears from the leader and takes itself for current, a quorum behind a firewall waits
/// for the lease.
#[tokio::test(start_paused = true)]
async fn a_member_in_contact_keeps_the_lease() {
    for has_learner in [true, false] {
        let (cluster, leader) =
            if has_learner { started_with_learner(270).await } else { started(Settings::new(5, 270)).await };
        let before = cluster.terms();
        let quorum = cluster.others(leader).split_off(usize::from(!has_learner));
        for &follower in &quorum {
            cluster.rack.reject(follower, leader);
            cluster.rack.reject(leader, follower);
        }
        sleep(WITHIN_LEASE).await;
        assert_eq!(cluster.terms(), before);
        cluster.end().await;
    }
}

/// A leader that restarts during any step of a failover leaves a group with one leader, which then stays.
#[tokio::test(start_paused = true)]
async fn a_quick_restart_is_harmless() {
    let (mut cluster, mut leader) = started(Settings::new(3, 280)).await;
    for down_ms in (0..30).step_by(3) {
        cluster.kill_by(leader, Death::Abrupt);
        sleep(down_ms * MS).await;
        cluster.boot(leader).await.unwrap();
        cluster.settle().await;
        let elected = cluster.terms();
        sleep(2 * SECOND).await;
        assert_eq!(cluster.terms(), elected, "after {down_ms} ms");
        leader = cluster.leader().await;
    }
}
