//! Real nodes report their load, and the balancer spreads data and requests over them while clients go on.

use super::cluster::{Cluster, ClusterShape};
use client::Operation;
use hyper::Method;
use kvserver::service::{NodeStatus, ShardListJson};
use proto::shard_of;
use std::time::Duration;
use tokio::time::{Instant, sleep};

/// In simulated time.
const BALANCING_TIME_MAX: Duration = Duration::from_secs(300);

async fn shard_list(cluster: &Cluster) -> ShardListJson {
    serde_json::from_value(cluster.ask(Method::GET, "/v1/cluster/shards", "").await.1).unwrap()
}

/// The bytes in each node's replicas, by its own account.
async fn stored_bytes(cluster: &Cluster, nodes: u64) -> Vec<u64> {
    let mut bytes = Vec::new();
    for node in 1..=nodes {
        let (_, status) = cluster.ask_node(node, Method::GET, "/v1/status", "").await;
        bytes.push(
            serde_json::from_value::<NodeStatus>(status)
                .unwrap()
                .groups
                .iter()
                .map(|group| group.bytes)
                .sum(),
        );
    }
    bytes
}

/// With half the bytes under one tag, growing from three to six nodes leaves the fullest within 1.25 times the mean, and no
/// request fails.
#[tokio::test(start_paused = true)]
async fn skewed_data_spreads_without_a_failed_request() {
    let cluster = Cluster::start(ClusterShape { shards: 24, ..ClusterShape::default() }).await;
    let (client, value) = (cluster.connect(1).await, vec![7; 64 << 10]);
    let keys: Vec<String> = (0..96).flat_map(|key| [format!("{{large}}{key}"), format!("k{key}")]).collect();
    for key in &keys {
        client.put(key, &value).await.unwrap();
    }
    let growth = async {
        for nodes in [4..=4, 5..=6] {
            let (count, until) = (*nodes.end(), Instant::now() + BALANCING_TIME_MAX);
            for node in nodes {
                cluster.start_ready(node).await;
                cluster.node(node).enable_group_spreading();
            }
            let mean = 3 * (keys.len() * value.len()) as u64 / count;
            loop {
                sleep(Duration::from_secs(2)).await;
                let (bytes, list) = (stored_bytes(&cluster, count).await, shard_list(&cluster).await);
                if list.balancing_obstacle.is_none() && bytes.iter().all(|bytes| *bytes <= mean * 5 / 4) {
                    break;
                }
                assert!(Instant::now() < until, "{bytes:?} around {mean}: {list:?}");
            }
        }
    };
    let requests = async {
        for number in 0.. {
            let key = format!("log{}", number % 50);
            client.append(&key, "x").await.unwrap();
            assert_eq!(client.get(&key).await.unwrap().unwrap().bytes.len(), number / 50 + 1);
            sleep(Duration::from_millis(200)).await;
        }
    };
    tokio::select! { () = growth => {}, () = requests => {} }
    for key in &keys {
        assert!(client.get(key).await.unwrap().unwrap().bytes == value, "{key}");
    }
}

/// A node that leads both busy groups hands one over, and the list has the rates that clients cause.
#[tokio::test(start_paused = true)]
async fn a_busy_node_hands_over_a_leader() {
    let cluster = Cluster::start(ClusterShape { groups: 4, shards: 4, ..ClusterShape::default() }).await;
    let client = cluster.connect(1).await;
    let key_in = |shard| {
        (0..).map(|key| format!("k{key}")).find(|key| shard_of(key.as_bytes(), 4).0 == shard).unwrap()
    };
    let keys = [0, 3].map(key_in);
    let has_one_leader = async || {
        let (_, map) = cluster.ask(Method::GET, "/v1/cluster/map", "").await;
        let [first, last] = [0, 3].map(|group| map["groups"][group]["leader"].as_u64());
        first.zip(last).is_none_or(|(first, last)| first == last)
    };
    sleep(Duration::from_secs(10)).await;
    assert!(has_one_leader().await);
    let until = Instant::now() + BALANCING_TIME_MAX;
    while has_one_leader().await {
        let reads = client.batch(keys.iter().cycle().take(1000).map(Operation::get));
        let (replies, ()) = tokio::join!(reads, sleep(Duration::from_secs(1)));
        assert!(replies.iter().all(Result::is_ok) && Instant::now() < until);
    }
    let shards = shard_list(&cluster).await.shards;
    assert!(
        (450.0..550.0).contains(&shards[3].reads_per_second) && shards[1].reads_per_second < 1.0,
        "{shards:?}"
    );
}
