//! A node whose snapshot or log is damaged.

use super::cluster::{Cluster, ClusterShape};
use hyper::Method;
use proto::GroupId;
use raftstore::Disk;
use std::time::Duration;
use test_support::eventually_within;
use tokio::time::sleep;

/// Far less than a node here takes to count as dead.
const REBUILD_TIMEOUT: Duration = Duration::from_secs(45);

/// An idle cluster in which g1 and the controller have snapshots, and n3 is stopped.
async fn cluster_without_third_node() -> Cluster {
    let cluster = Cluster::start(ClusterShape {
        shards: 4,
        configure: |config| (config.raft.snapshot_log_bytes_min, config.raft.log_bytes_kept) = (2_000, 0),
        ..ClusterShape::default()
    })
    .await;
    // By then leadership has gone to the preferred nodes.
    sleep(Duration::from_secs(8)).await;
    for number in 0..80 {
        put(&cluster, &format!("/v1/kv/k{number}"), &"v".repeat(200)).await;
        put(&cluster, "/v1/cluster/nodes", &format!(r#"{{"dead_after_ms":{}}}"#, 600_000 + number)).await;
    }
    sleep(Duration::from_secs(2)).await;
    cluster.stop_node(3).await;
    cluster
}

async fn put(cluster: &Cluster, path: &str, body: &str) {
    let (status, answer) = cluster.ask(Method::PUT, path, body).await;
    assert!(status < 300, "{path}: {answer}");
}

/// Flips a bit in each table whose name begins with `prefix`, and returns their names.
async fn damage(cluster: &Cluster, node: u64, prefix: &str) -> Vec<String> {
    damage_records(cluster, node, prefix, 1).await
}

/// The same in so many first records of each table.
async fn damage_records(cluster: &Cluster, node: u64, prefix: &str, count: usize) -> Vec<String> {
    let mut names = cluster.disk(node).tables().unwrap();
    names.retain(|name| name.starts_with(prefix));
    assert!(!names.is_empty(), "n{node} has no table {prefix}");
    for name in &names {
        let table = cluster.disk(node).open(name).unwrap();
        for (key, value) in table.scan(0, 1 << 20).unwrap().into_iter().take(count) {
            let mut value = value.to_vec();
            *value.last_mut().unwrap() ^= 1;
            table.put(key, &value).unwrap();
        }
        table.sync().await.unwrap();
    }
    names
}

/// Whether n3's metrics name a damage, with this value.
async fn reports_damage(cluster: &Cluster, value: char) -> bool {
    let page = cluster.exchange(3, Method::GET, "/metrics", "").await.body;
    let is_report = |line: &str| {
        line.starts_with("flotilla_group_damaged{") && line.contains("checksum") && line.ends_with(value)
    };
    String::from_utf8_lossy(&page).lines().any(is_report)
}

/// n3 is ready only with its votes, holds what n1 holds, and has removed the `damaged` tables.
async fn assert_rebuilt(cluster: &Cluster, damaged: &[String]) {
    eventually_within(REBUILD_TIMEOUT, "n3 is ready", async || cluster.node(3).replica_readiness().ok())
        .await;
    let map = cluster.node(3).watch().map().unwrap();
    assert!(map.groups.iter().all(|group| group.voters.len() == 3), "{map:?}");
    assert!(reports_damage(cluster, '0').await && !reports_damage(cluster, '1').await);
    let digest = |node| cluster.node(node).watch().digest(GroupId(1));
    eventually_within(REBUILD_TIMEOUT, "the replicas are equal", async || {
        (digest(3) == digest(1)).then_some(())
    })
    .await;
    assert!(damaged.iter().all(|name| cluster.disk(3).open(name).is_err()));
}

/// Damaged data stays, and is named, while the others lack a quorum. They then rebuild the replicas, which survive a restart.
#[tokio::test(start_paused = true)]
async fn a_damaged_replica_is_kept_until_a_quorum_rebuilds_it() {
    for prefix in ["snap-g1", "snap-g0", "log-"] {
        let cluster = cluster_without_third_node().await;
        cluster.stop_node(2).await;
        let damaged = damage(&cluster, 3, prefix).await;
        cluster.start_node(3).await;
        sleep(Duration::from_secs(15)).await;
        let missing = cluster.node(3).replica_readiness().unwrap_err();
        assert!(missing.contains("is damaged") && reports_damage(&cluster, '1').await, "{prefix}: {missing}");
        assert!(damaged.iter().any(|name| cluster.disk(3).open(name).is_ok()), "{prefix}");

        cluster.start_node(2).await;
        assert_rebuilt(&cluster, &damaged).await;
        cluster.restart_node(3).await;
        cluster.stop_node(2).await;
        cluster.connect(1).await.put("after", "v").await.unwrap();
        cluster.tear_down().await;
    }
}

/// A leader that finds its own snapshot damaged keeps running, and sends a new one.
#[tokio::test(start_paused = true)]
async fn a_leader_writes_its_damaged_snapshot_again() {
    let cluster = cluster_without_third_node().await;
    for node in [1, 2] {
        damage(&cluster, node, "snap-g1").await;
    }
    // The replacement of an empty disk waits for no verification, so only the transfer reads the snapshot.
    put(&cluster, "/v1/cluster/nodes", r#"{"dead_after_ms":5000}"#).await;
    cluster.start_node(3).await;
    cluster.replace_disk(3).await;
    let digest = |node| cluster.node(node).watch().digest(GroupId(1));
    eventually_within(2 * REBUILD_TIMEOUT, "the replicas are equal", async || {
        (digest(3) == digest(1)).then_some(())
    })
    .await;
}

/// Before a damaged replica is dropped, the others read their snapshots, and replace a damaged one.
#[tokio::test(start_paused = true)]
async fn the_other_replicas_are_verified_first() {
    let cluster = cluster_without_third_node().await;
    let unnoticed = damage(&cluster, 2, "snap-g1").await;
    let damaged = damage(&cluster, 3, "snap-g1").await;
    cluster.start_node(3).await;
    assert_rebuilt(&cluster, &damaged).await;
    eventually_within(REBUILD_TIMEOUT, "the follower has another snapshot", async || {
        unnoticed.iter().all(|name| cluster.disk(2).open(name).is_err()).then_some(())
    })
    .await;
}

/// A node that the quorum needs replaces its damaged log while it runs. The rebuild goes on, and the node can restart afterwards.
#[tokio::test(start_paused = true)]
async fn a_running_node_replaces_its_damaged_log() {
    let cluster = Cluster::start(ClusterShape::default()).await;
    sleep(Duration::from_secs(8)).await;
    put(&cluster, "/v1/kv/before", "v").await;
    cluster.stop_node(3).await;
    let unnoticed = damage_records(&cluster, 2, "log-", usize::MAX).await;
    let damaged = damage(&cluster, 3, "log-").await;
    cluster.start_node(3).await;
    eventually_within(REBUILD_TIMEOUT, "the damaged segments are gone", async || {
        unnoticed.iter().all(|name| cluster.disk(2).open(name).is_err()).then_some(())
    })
    .await;
    assert_rebuilt(&cluster, &damaged).await;
    cluster.stop_node(1).await;
    cluster.restart_node(2).await;
    assert_eq!(cluster.connect(1).await.get("before").await.unwrap().unwrap().bytes, "v");
}
