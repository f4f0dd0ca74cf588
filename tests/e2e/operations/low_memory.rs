//! A node with a memory limit that comes back full, or after its data was overwritten.

use crate::support::{ClusterExt, ShapeExt, one_node, until};
use client::{Client, Operation, WritePrecondition};
use serde_json::{Value, json};
use std::ops::Range;
use tests::{Cluster, Node, Shape, eventually, http};

/// The limited node holds 160 MiB: twice that does not fit beside what it needs anyway.
const SMALL: u64 = 3;
const LIMIT_BYTES: u64 = 400 << 20;
const VALUES: usize = 1_280;
const VALUE_BYTES: usize = 127 << 10;

const BATCH: usize = 8;

async fn put(client: &Client, keys: Range<usize>) {
    for keys in keys.map(|key| format!("big/{}", key % VALUES)).collect::<Vec<_>>().chunks(BATCH) {
        let puts =
            keys.iter().map(|key| Operation::put(key, vec![b'v'; VALUE_BYTES], WritePrecondition::Any));
        for answer in client.batch(puts).await {
            answer.expect("a majority has room");
        }
    }
}

/// A figure of a node's replica of the data group.
async fn figure(node: &Node, name: &str) -> Option<u64> {
    let status = node.get_json("/v1/status").await?;
    status["groups"]
        .as_array()?
        .iter()
        .find(|group| group["id"] == 1)
        .and_then(|group| Value::as_u64(&group[name]))
}

/// Waits until the limited node has what the others have, within its limit. A stale read there never misses a key.
async fn catches_up(cluster: &mut Cluster, how: &str) {
    let leader = cluster.leader(1).await;
    let target = figure(cluster.node(leader), "applied_index").await.expect("the leader answers");
    let node = &*cluster.node(SMALL);
    let url = format!("http://{}/v1/kv/big/0?consistency=stale", node.http());
    eventually(&format!("it has caught up {how}"), async || {
        let read = http().head(&url).send().await.ok()?;
        assert_ne!(read.status(), 404, "a stale read while the node catches up {how}");
        (figure(node, "applied_index").await? >= target).then_some(())
    })
    .await;
    let peak = node.peak_memory_bytes();
    assert!(peak <= LIMIT_BYTES, "it took {} MiB {how}", peak >> 20);
}

/// A follower that held its data within its limit rejoins within it, by log and by snapshot.
#[tokio::test(flavor = "multi_thread")]
async fn a_follower_rejoins_within_its_memory_limit() {
    let settings = vec!["raft.snapshot_log_bytes_min=8388608".to_owned()];
    let mut cluster = Cluster::prepare(&Shape { settings, ..Shape::default() });
    cluster.node(SMALL).set(&format!("memory_bytes_max={LIMIT_BYTES}"));
    cluster.start_all().await;
    let client = cluster.patient_client().await;
    // Without them the limit holds only while the CPUs are not busy.
    let environment = std::fs::read_to_string(format!("/proc/{}/environ", cluster.node(SMALL).process_id()));
    let environment = environment.expect("the node runs");
    for option in ["PURGE_DELAY", "PAGE_MAX_RECLAIM", "GENERIC_COLLECT", "ARENA_MAX_OBJECT_SIZE"] {
        assert!(environment.contains(&format!("MIMALLOC_{option}=")), "{option}");
    }
    put(&client, 0..VALUES).await;
    catches_up(&mut cluster, "at first").await;

    // Less than is kept behind a snapshot.
    cluster.node(SMALL).stop().await;
    put(&client, 0..64).await;
    cluster.node(SMALL).start();
    catches_up(&mut cluster, "by log").await;

    cluster.node(SMALL).stop().await;
    let (leader, mut written) = (cluster.leader(1).await, 0);
    // Until the leader's log is shorter than what the follower has missed.
    while figure(cluster.node(leader), "log_bytes")
        .await
        .is_none_or(|log| log >= (written * VALUE_BYTES) as u64)
    {
        put(&client, written..written + 64).await;
        written += 64;
    }
    cluster.node(SMALL).start();
    catches_up(&mut cluster, "by snapshot").await;
}

/// Writes long keys with a TTL until the node refuses them.
pub async fn fill_with_keys(cluster: &Cluster, prefix: &str) {
    for batch in 0..2_000 {
        let key = |number| format!("{prefix}/{}/{batch}/{number:01000}", batch % 2);
        let puts = (0..100)
            .map(|number: u32| json!({"op": "put", "key": key(number), "value": "1", "ttl": 3_600_000}));
        let reply =
            cluster.api(1).send("POST /v1/txn?timeout=50000", json!({"then": Vec::from_iter(puts)})).await;
        if reply.status == 507 {
            return;
        }
        reply.expect(200);
    }
    panic!("the limit does not hold");
}

/// A node that keys have filled after values starts within its limit, and deletes make room on it.
#[tokio::test(flavor = "multi_thread")]
async fn a_full_node_starts_within_its_memory_limit() {
    let limit_bytes: u64 = 256 << 20;
    let mut cluster = Cluster::start(one_node().with(&[&format!("memory_bytes_max={limit_bytes}")])).await;
    put(&cluster.patient_client().await, 0..VALUES).await;
    fill_with_keys(&cluster, "before").await;
    cluster.node(1).kill().await;
    cluster.start_all().await;
    cluster.api(1).retry("GET /v1/kv/big/0", "").await;
    fill_with_keys(&cluster, "after").await;
    let counted = cluster.api(1).get("/metrics").await.sample("flotilla_memory_unevictable_bytes ");
    assert!((limit_bytes / 3..limit_bytes / 16 * 11).contains(&counted), "{} MiB are counted", counted >> 20);
    while cluster.api(1).retry("DELETE /v1/kv?prefix=before/0/&limit=500", "").await.json()["complete"]
        != true
    {}
    until("it takes data again", async || cluster.api(1).send("PUT /v1/kv/new", "1").await.is_success())
        .await;
    let peak = cluster.node(1).peak_memory_bytes();
    assert!(peak <= limit_bytes, "it took {} MiB", peak >> 20);
}
