//! The controller loses all its nodes, and is rebuilt while shards move, rebuilds compete, and the old nodes return.

use super::cluster::{Cluster, ClusterShape};
use hyper::Method;
use kvserver::service::{ControllerMapJson, ControllerRebuildJson};
use proto::{GroupId, ShardState};
use serde_json::Value;
use std::time::Duration;
use tokio::time::{Instant, sleep};

const SHARDS: u32 = 4;
/// Enough that a throttled move takes minutes.
const KEYS: u32 = 96;
const VALUE: [u8; 15_000] = [7; 15_000];

async fn await_map(cluster: &Cluster, node: u64, is_awaited: impl Fn(&ControllerMapJson) -> bool) {
    let until = Instant::now() + Duration::from_secs(120);
    loop {
        let (_, map) = cluster.ask_node(node, Method::GET, "/v1/cluster/map", "").await;
        if serde_json::from_value(map.clone()).is_ok_and(|map| is_awaited(&map)) {
            return;
        }
        assert!(Instant::now() < until, "n{node}: {map}");
        sleep(Duration::from_millis(200)).await;
    }
}

fn is_settled(map: &ControllerMapJson) -> bool {
    let mut groups = map.groups.iter().chain(&map.controller);
    map.moves.is_empty()
        && groups.all(|it| it.voters.len() == 3 && it.voters == it.replicas && it.state == "serving")
}

async fn change(cluster: &Cluster, node: u64, method: Method, path: &str, body: &str) -> Value {
    let (status, answer) = cluster.ask_node(node, method, &format!("/v1/{path}"), body).await;
    assert_eq!(status, 200, "{path}: {answer}");
    answer
}

async fn rebuild(cluster: &Cluster, node: u64) -> (u16, Value) {
    cluster
        .ask_node(
            node,
            Method::POST,
            &format!("{}?confirm=true&timeout=60000", ControllerRebuildJson::PATH),
            "",
        )
        .await
}

/// The controller on n1 to n3, g2 on n4 to n6, and g3 on n7 to n9.
async fn start() -> Cluster {
    let cluster = Cluster::start(ClusterShape { shards: SHARDS, ..ClusterShape::default() }).await;
    for node in 4..=9 {
        cluster.start_ready(node).await;
    }
    change(&cluster, 1, Method::POST, "cluster/groups", r#"{"count":2}"#).await;
    change(&cluster, 1, Method::DELETE, "cluster/groups/1", "").await;
    await_map(&cluster, 1, is_settled).await;
    change(&cluster, 1, Method::POST, "spaces", r#"{"name":"s"}"#).await;
    for key in 0..KEYS {
        let reply = cluster
            .exchange_bytes(
                4,
                Method::PUT,
                &format!("/v1/spaces/s/kv/k{key}"),
                "text/plain",
                VALUE.to_vec().into(),
            )
            .await;
        assert!(reply.status.is_success());
    }
    cluster
}

async fn lose_controller(cluster: &Cluster) {
    sleep(Duration::from_secs(6)).await;
    for node in 1..=3 {
        cluster.stop_node(node).await;
    }
}

/// Every key is there, and exactly one group serves each shard.
async fn check_data(cluster: &Cluster) {
    for key in 0..KEYS {
        assert_eq!(
            cluster.exchange(5, Method::GET, &format!("/v1/spaces/s/kv/k{key}?timeout=20000"), "").await.body,
            VALUE[..]
        );
    }
    let mut served = Vec::new();
    for (node, group) in (4..=9).flat_map(|node| [(node, 2), (node, 3)]) {
        let shards = cluster.node(node).watch().confirmed(GroupId(group)).await.into_iter().flatten();
        served
            .extend(shards.filter(|it| matches!(it.state, ShardState::Serving { .. })).map(|it| it.shard.0));
    }
    served.sort_unstable();
    assert_eq!(served, Vec::from_iter(0..SHARDS));
}

/// Nodes serve after a restart without any replica of the controller, and a rebuilt controller finishes the moves in flight.
#[tokio::test(start_paused = true)]
async fn moves_and_restarts_outlast_the_controller() {
    let cluster = start().await;
    assert_eq!(rebuild(&cluster, 4).await.0, 400);
    change(&cluster, 1, Method::PUT, "cluster/moves", r#"{"copy_bytes_per_second":100,"moves_max":4}"#).await;
    change(&cluster, 1, Method::DELETE, "cluster/groups/2", "").await;
    lose_controller(&cluster).await;
    for node in 4..=9 {
        cluster.stop_node(node).await;
    }
    for node in 4..=9 {
        cluster.start_node(node).await;
    }
    for node in 4..=9 {
        cluster.node(node).ready(Duration::from_secs(20)).await.unwrap();
    }
    check_data(&cluster).await;
    let (status, plan) = rebuild(&cluster, 7).await;
    assert!(status == 200 && plan["moving_shards"] != "", "{plan}");
    change(&cluster, 5, Method::PUT, "cluster/moves", r#"{"copy_bytes_per_second":1000000,"moves_max":4}"#)
        .await;
    await_map(&cluster, 5, is_settled).await;
    check_data(&cluster).await;
    let added = change(&cluster, 5, Method::POST, "cluster/groups", r#"{"count":1}"#).await;
    assert!(added["groups"][0].as_u64() > Some(10_000), "{added}");
}

/// A rebuild can be repeated after a node stalled in it, beside another, and after its founder died. That founder and the first
/// controller return with their quorums, and give way.
#[tokio::test(start_paused = true)]
async fn replaced_controllers_give_way() {
    let cluster = start().await;
    lose_controller(&cluster).await;
    cluster.disk(5).set_sync_delay(Duration::from_secs(15));
    let (_, interrupted) = rebuild(&cluster, 6).await;
    assert_eq!(interrupted["outcome"], "unknown", "{interrupted}");
    cluster.disk(5).set_sync_delay(Duration::ZERO);
    sleep(Duration::from_secs(40)).await;
    let founder = match tokio::join!(biased; rebuild(&cluster, 8), rebuild(&cluster, 9)) {
        (one, other) if one.0 == 200 || other.0 == 200 => {
            8 + u64::from(one.1["epoch"].as_u64() < other.1["epoch"].as_u64())
        }
        _ => {
            assert_eq!(rebuild(&cluster, 9).await.0, 200);
            9
        }
    };
    cluster.stop_node(founder).await;
    sleep(Duration::from_secs(5)).await;
    let (status, plan) = rebuild(&cluster, 4).await;
    assert_eq!(status, 200, "{plan}");
    // The old controller has a leader before it can hear of the new one.
    for node in [founder, 1, 2, 3] {
        cluster.start_node(node).await;
    }
    let distant =
        raftstore::LinkConfig { delay_min: Duration::from_secs(3), ..raftstore::LinkConfig::default() };
    (4..=9).for_each(|node| cluster.set_links(node, distant));
    change(&cluster, 1, Method::DELETE, "cluster/groups/3?timeout=30000", "").await;
    (4..=9).for_each(|node| cluster.set_links(node, raftstore::LinkConfig::default()));
    for node in 1..=9 {
        let is_new = |map: &ControllerMapJson| {
            Some(map.shard_map.epoch) > plan["epoch"].as_u64() && map.groups.len() == 2
        };
        await_map(&cluster, node, |map| {
            is_new(map) && is_settled(map) && map.nodes.iter().all(|it| it.state == "up")
        })
        .await;
    }
    assert_eq!(rebuild(&cluster, 1).await.0, 400);
    check_data(&cluster).await;
    // Only the old nodes are left for the new controller's replicas.
    for node in 4..=9 {
        cluster.tell(node, "drain").await;
    }
    await_map(&cluster, 1, |map| is_settled(map) && map.controller.iter().all(|it| it.voters == [1, 2, 3]))
        .await;
}

/// An old controller that returns with a higher term does not pass its members off as those of the rebuilt one.
#[tokio::test(start_paused = true)]
async fn an_old_controller_does_not_report_to_the_new_one() {
    let cluster = Cluster::start(ClusterShape { groups: 3, shards: SHARDS, ..ClusterShape::default() }).await;
    change(&cluster, 1, Method::PUT, "cluster/replicas", r#"{"replicas":1}"#).await;
    await_map(&cluster, 1, |map| {
        let mut groups = map.groups.iter().chain(&map.controller);
        map.controller.is_some() && groups.all(|it| it.voters.len() == 1 && it.voters == it.replicas)
    })
    .await;
    sleep(Duration::from_secs(10)).await;
    let map = change(&cluster, 1, Method::GET, "cluster/map", "").await;
    let old = map["controller"]["voters"][0].as_u64().unwrap();
    let founder = old % 3 + 1;
    // Each start raises the term.
    for _ in 0..3 {
        cluster.restart_node(old).await;
    }
    cluster.stop_node(old).await;
    let (status, plan) = rebuild(&cluster, founder).await;
    assert_eq!(status, 200, "{plan}");
    // The old replica leads on while its node stores the new map.
    cluster.disk(old).set_sync_delay(Duration::from_millis(400));
    cluster.start_node(old).await;
    sleep(Duration::from_secs(20)).await;
    let map = change(&cluster, founder, Method::GET, "cluster/map", "").await;
    assert_eq!(map["controller"]["voters"][0], founder, "{map}");
    cluster.disk(old).set_sync_delay(Duration::ZERO);
    change(&cluster, founder, Method::PUT, "cluster/replicas", r#"{"replicas":3}"#).await;
    await_map(&cluster, founder, is_settled).await;
}
