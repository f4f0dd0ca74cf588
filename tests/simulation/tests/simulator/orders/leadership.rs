//! Leadership moves on request and away from a slow node, and a new node gets work.

use super::cluster::{Cluster, ClusterShape};
use futures_util::future::join_all;
use hyper::Method;
use raftstore::LinkConfig;
use simulation::operator::GroupMembers;
use std::cell::Cell;
use std::time::Duration;
use test_support::TEST_TIMEOUT;
use tokio::time::{Instant, sleep};

const SLOW: Duration = Duration::from_millis(80);

/// Writes twice a second for `seconds`; g1's leader afterwards, and the number of elections.
async fn write_for(cluster: &Cluster, seconds: u64) -> (Option<u64>, u64) {
    let (client, (_, first_term)) = (cluster.connect(1).await, cluster.leader(1).await);
    let until = Instant::now() + Duration::from_secs(seconds);
    while Instant::now() < until {
        client.put("k", "v").await.unwrap();
        sleep(Duration::from_millis(500)).await;
    }
    let (leader, term) = cluster.leader(1).await;
    (leader, term - first_term)
}

/// A leader with a slow disk steps down once, stays a follower while it is slow, and leads again after it recovers.
#[tokio::test(start_paused = true)]
async fn a_leader_with_a_slow_disk_steps_down() {
    let cluster = Cluster::settled().await;
    cluster.disk(1).set_sync_delay(SLOW);
    let (successor, elections) = write_for(&cluster, 20).await;
    assert!(matches!(successor, Some(2 | 3)) && elections == 1, "{successor:?} after {elections} elections");
    assert_eq!(write_for(&cluster, 70).await, (successor, 0));
    cluster.disk(1).set_sync_delay(Duration::ZERO);
    assert_eq!(write_for(&cluster, 10).await, (Some(1), 1));
}

/// An idle leader behind a slow link steps down, and does not get its group back at once when the link recovers.
#[tokio::test(start_paused = true)]
async fn a_leader_behind_a_slow_link_steps_down() {
    let cluster = Cluster::settled().await;
    cluster.set_links(1, LinkConfig { delay_min: SLOW, ..LinkConfig::default() });
    sleep(Duration::from_secs(20)).await;
    let successor = cluster.leader(1).await.0;
    assert!(matches!(successor, Some(2 | 3)), "{successor:?}");
    cluster.set_links(1, LinkConfig::default());
    assert_eq!(write_for(&cluster, 30).await, (successor, 0));
}

/// A leader stays if all disks are equally slow, and if the only faster voter is down.
#[tokio::test(start_paused = true)]
async fn a_leader_without_a_better_voter_stays() {
    let cluster = Cluster::settled().await;
    (1..=3).for_each(|node| cluster.disk(node).set_sync_delay(SLOW));
    assert_eq!(write_for(&cluster, 25).await, (Some(1), 0));
    cluster.disk(3).set_sync_delay(Duration::ZERO);
    assert_eq!(write_for(&cluster, 6).await, (Some(1), 0));
    cluster.stop_node(3).await;
    assert_eq!(write_for(&cluster, 20).await, (Some(1), 0));
}

/// Three leaders in a row give way within seconds when their syncs hang.
#[tokio::test(start_paused = true)]
async fn stalled_leaders_give_way_in_a_row() {
    let cluster = Cluster::settled().await;
    for leader in 1..=3 {
        let other = leader % 3 + 1;
        assert_eq!(cluster.lead(1, leader).await.0, 200);
        sleep(Duration::from_secs(1)).await;
        cluster.disk(leader).set_syncs_stalled(true);
        tokio::join!(cluster.exchange(other, Method::PUT, "/v1/kv/k", "v"), sleep(Duration::from_secs(3)));
        assert!(cluster.leader(other).await.0.is_some_and(|successor| successor != leader), "n{leader}");
        cluster.disk(leader).set_syncs_stalled(false);
        sleep(Duration::from_secs(3)).await;
    }
}

/// A leader behind a slow link gives way, although both other voters did so within the last minute.
#[tokio::test(start_paused = true)]
async fn a_cooldown_bars_no_successor() {
    let cluster = Cluster::settled().await;
    for leader in 1..=3 {
        assert_eq!(cluster.lead(1, leader).await.0, 200);
        cluster.set_links(leader, LinkConfig { delay_min: SLOW, ..LinkConfig::default() });
        sleep(Duration::from_secs(18)).await;
        assert!(cluster.leader(leader).await.0.is_some_and(|successor| successor != leader), "n{leader}");
        cluster.set_links(leader, LinkConfig::default());
        sleep(Duration::from_secs(5)).await;
    }
}

/// With syncs of 1 to 3 s everywhere the leader stays, even while it is the slowest.
#[tokio::test(start_paused = true)]
async fn equally_slow_disks_move_no_leader() {
    let cluster = Cluster::settled().await;
    for seconds in [[3, 1, 1], [1, 3, 2], [3, 2, 1]] {
        (1..)
            .zip(seconds)
            .for_each(|(node, delay)| cluster.disk(node).set_sync_delay(Duration::from_secs(delay)));
        let before = cluster.leader(1).await;
        for _ in 0..6 {
            assert!(
                cluster.exchange(2, Method::PUT, "/v1/kv/k?timeout=30000", "v").await.status.is_success()
            );
        }
        assert_eq!(cluster.leader(1).await, before, "{seconds:?}");
    }
}

/// A group returns to its preferred leader only once syncs are fast enough for a short election.
#[tokio::test(start_paused = true)]
async fn balancing_waits_for_fast_syncs() {
    let cluster = Cluster::settled().await;
    cluster.disk(1).set_sync_delay(SLOW);
    let (successor, _) = write_for(&cluster, 20).await;
    assert!(matches!(successor, Some(2 | 3)), "{successor:?}");
    (1..=3).for_each(|node| cluster.disk(node).set_sync_delay(Duration::from_secs(1)));
    assert_eq!(write_for(&cluster, 75).await, (successor, 0));
    (1..=3).for_each(|node| cluster.disk(node).set_sync_delay(Duration::ZERO));
    assert_eq!(write_for(&cluster, 20).await, (Some(1), 1));
}

/// Balancing leaves an operator's leader in place, and a node that cannot lead is refused with the reason.
#[tokio::test(start_paused = true)]
async fn a_transfer_lasts_or_is_refused() {
    let cluster = Cluster::settled().await;
    for group in [0, 1, 1] {
        let (status, answer) = cluster.lead(group, 2).await;
        assert_eq!((status, answer["leader"].as_u64()), (200, Some(2)), "{answer}");
    }
    assert_eq!(write_for(&cluster, 15).await, (Some(2), 0));
    let is_refused = async |cluster: &Cluster, group, node, expected: u16, reason: &str| {
        let (status, answer) = cluster.lead(group, node).await;
        assert_eq!((status, answer["outcome"].as_str()), (expected, Some("none")), "{answer}");
        assert!(answer["detail"].as_str().unwrap().contains(reason), "{answer}");
        assert_eq!(cluster.leader(1).await.0, Some(2));
    };
    is_refused(&cluster, 9, 1, 404, "g9").await;
    is_refused(&cluster, 1, 4, 404, "n4").await;
    cluster.start_ready(4).await;
    is_refused(&cluster, 1, 4, 409, "n4 is not a voter of g1; its voters are n1, n2, n3").await;
    cluster.set_links(3, LinkConfig { bytes_per_second: Some(50_000), ..LinkConfig::default() });
    for _ in 0..20 {
        assert!(
            cluster.exchange(2, Method::PUT, "/v1/kv/large", &"x".repeat(10_000)).await.status.is_success()
        );
    }
    is_refused(&cluster, 1, 3, 409, "n3 lags behind").await;
    cluster.set_links(3, LinkConfig::default());
    cluster.disk(3).set_sync_delay(TEST_TIMEOUT);
    write_for(&cluster, 2).await;
    is_refused(&cluster, 1, 3, 409, "n3 lags behind").await;
    cluster.freeze(3);
    is_refused(&cluster, 1, 3, 409, "n3 does not answer").await;
}

/// While leadership goes round, each append takes effect once, and no read at any node misses an acknowledged one.
#[tokio::test(start_paused = true)]
async fn reads_stay_linearizable_across_transfers() {
    let delays = (Duration::from_millis(1), Duration::from_millis(8));
    let cluster = Cluster::start(ClusterShape { shards: 4, delays, ..ClusterShape::default() }).await;
    let (client, acknowledged, is_done) = (cluster.connect(1).await, Cell::new(1), Cell::new(false));
    client.append("log", "x").await.unwrap();
    let transfers = async {
        for round in 0..18 {
            let (status, answer) = cluster.lead(1, round % 3 + 1).await;
            assert_eq!(status, 200, "{answer}");
            sleep(Duration::from_millis(round * 7)).await;
        }
        is_done.set(true);
    };
    let appends = async {
        while !is_done.get() {
            client.append("log", "x").await.unwrap();
            acknowledged.set(acknowledged.get() + 1);
        }
    };
    let read = async |(node, consistency): (u64, &str)| {
        while !is_done.get() {
            let least = acknowledged.get();
            let reply = cluster
                .exchange(node, Method::GET, &format!("/v1/kv/log?consistency={consistency}"), "")
                .await;
            assert_eq!(reply.status, 200, "{reply:?}");
            assert!(reply.body.len() >= least, "n{node} read {} of {least} appends", reply.body.len());
        }
    };
    tokio::join!(
        transfers,
        appends,
        join_all([(1, "linearizable"), (2, "lease"), (3, "follower")].map(read))
    );
    assert!(acknowledged.get() > 18);
    assert_eq!(client.get("log").await.unwrap().unwrap().bytes.len(), acknowledged.get());
}

/// The data groups after `seconds`; at no time does one of them have fewer than three voters.
async fn data_groups_after(cluster: &Cluster, seconds: u64) -> Vec<GroupMembers> {
    let mut groups = Vec::new();
    for _ in 0..seconds {
        sleep(Duration::from_secs(1)).await;
        groups = cluster.groups().await;
        assert!(groups.iter().all(|group| group.voters.len() >= 3), "{groups:?}");
    }
    groups.retain(|group| group.id != 0);
    groups
}

/// With two new nodes, each node holds three of five groups, but only once moves are no longer paused.
#[tokio::test(start_paused = true)]
async fn new_nodes_get_their_share() {
    let cluster = Cluster::start(ClusterShape { shards: 5, ..ClusterShape::default() }).await;
    cluster.ask(Method::PUT, "/v1/cluster/moves", r#"{"paused":true}"#).await;
    for node in [4, 5] {
        cluster.start_node(node).await;
        cluster.node(node).enable_group_spreading();
    }
    assert_eq!(data_groups_after(&cluster, 40).await.len(), 1);
    cluster.ask(Method::PUT, "/v1/cluster/moves", r#"{"paused":false}"#).await;
    let groups = data_groups_after(&cluster, 40).await;
    let held = |node| groups.iter().filter(|group| group.voters.contains(&node)).count();
    assert!(groups.len() == 5 && (1..=5).all(|node| held(node) == 3), "{groups:?}");
}

/// A new node does not bring back a group that the operator removed.
#[tokio::test(start_paused = true)]
async fn a_removed_group_stays_removed() {
    let cluster = Cluster::start(ClusterShape { groups: 2, shards: 4, ..ClusterShape::default() }).await;
    cluster.ask(Method::DELETE, "/v1/cluster/groups/2", "").await;
    assert_eq!(cluster.lacking(TEST_TIMEOUT, |group| group.id != 2).await, []);
    cluster.start_node(4).await;
    cluster.node(4).enable_group_spreading();
    assert_eq!(data_groups_after(&cluster, 40).await.len(), 1);
}

/// A shard that the operator moved stays where it is while groups are added, until `shard rebalance` releases it.
#[tokio::test(start_paused = true)]
async fn a_shard_placed_by_hand_stays() {
    let cluster = Cluster::start(ClusterShape { groups: 2, shards: 4, ..ClusterShape::default() }).await;
    assert_eq!(cluster.ask(Method::POST, "/v1/cluster/shards/0/move", r#"{"to":2}"#).await.0, 200);
    cluster.start_node(4).await;
    cluster.node(4).enable_group_spreading();
    let target = async || {
        cluster.ask(Method::GET, "/v1/cluster/shards", "").await.1["shards"][0]["target"].as_u64().unwrap()
    };
    assert_eq!((data_groups_after(&cluster, 45).await.len(), target().await), (4, 2));
    cluster.ask(Method::POST, "/v1/cluster/rebalance", "").await;
    assert_ne!(target().await, 2);
}
