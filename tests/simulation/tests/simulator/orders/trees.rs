//! Trees on nodes that keep few values in memory and take snapshots all the time.

use super::cluster::{Cluster, ClusterShape};
use client::tree::{
    ChangeDetail, Instruction, KeyRange, RangeOptions, SPACE, Tree, TreeCommand, TreeRefusal,
};
use client::{Client, Code, Error};
use futures_util::future::join_all;
use hyper::Method;
use proto::GroupId;
use std::cell::Cell;
use std::collections::BTreeMap;
use std::time::Duration;
use test_support::{TEST_TIMEOUT, eventually_within};
use tokio::time::{Instant, sleep};

async fn start() -> (Cluster, Client, Tree) {
    let cluster = Cluster::start(ClusterShape {
        groups: 2,
        sync_delay: Duration::from_millis(1),
        value_memory_bytes: Some(10_000),
        configure: |config| (config.raft.snapshot_log_bytes_min, config.raft.log_bytes_kept) = (64 << 10, 0),
        ..ClusterShape::default()
    })
    .await;
    sleep(Duration::from_secs(8)).await;
    assert_eq!(cluster.ask(Method::POST, "/v1/spaces", &format!(r#"{{"name":"{SPACE}"}}"#)).await.0, 200);
    let client = cluster.connect(1).await.with_deadline(Duration::from_secs(60)).unwrap();
    let tree = client.tree("t").unwrap().create_if_missing();
    (cluster, client, tree)
}

async fn move_to_other_group(cluster: &Cluster, client: &Client, tree: &Tree) {
    let topology = client.cluster().await.unwrap();
    let shard = topology.shard_of(tree.routing_key());
    let to = 3 - topology.group_of(shard).0;
    let (status, answer) = cluster
        .ask(Method::POST, &format!("/v1/cluster/shards/{}/move", shard.0), &format!(r#"{{"to":{to}}}"#))
        .await;
    assert_eq!(status, 200, "{answer}");
    eventually_within(TEST_TIMEOUT, "the shard has moved", async || {
        (client.cluster().await.ok()?.group_of(shard).0 == to).then_some(())
    })
    .await;
}

async fn assert_replicas_agree(cluster: &Cluster) {
    for group in [1, 2].map(GroupId) {
        let digests =
            eventually_within(TEST_TIMEOUT, "the replicas have applied the same entries", async || {
                let digests = [1, 2, 3].map(|node| cluster.node(node).watch().digest(group).unwrap());
                digests.iter().all(|(index, _)| *index == digests[0].0).then_some(digests)
            })
            .await;
        assert_eq!(digests, [digests[0]; 3]);
    }
}

/// Through moves, restarts, frozen nodes and compaction, each write has one revision of its own, a watch gets each once with
/// the value before it, and the replicas end equal.
#[tokio::test(start_paused = true)]
async fn writes_and_watches_survive_moves_and_failures() {
    let (cluster, client, tree) = start().await;
    tree.execute(&TreeCommand::SetRetention(2_000)).await.unwrap();
    let (mut watch, is_done) = (tree.watch(KeyRange::ALL, 2).await.unwrap(), Cell::new(false));
    let write = async |writer: usize| {
        let mut written = Vec::new();
        while !is_done.get() {
            let value = format!("{writer}{:300}", written.len());
            written.push((tree.put(format!("k{}", written.len() % 7), &value).await.unwrap(), value));
            sleep(Duration::from_millis(100)).await;
        }
        written
    };
    let writing = async {
        let mut written = join_all((0..3).map(write)).await.concat();
        written.push((tree.put("end", "").await.unwrap(), String::new()));
        written.sort();
        written
    };
    let watching = async {
        let (mut seen, mut keys) = (Vec::new(), BTreeMap::new());
        while !keys.contains_key(&b"end"[..]) {
            for change in watch.next().await.unwrap() {
                seen.push((change.revision(), String::from_utf8(change.entry.value.to_vec()).unwrap()));
                assert_eq!(keys.insert(change.entry.key.clone(), change.entry), change.previous);
            }
        }
        (seen, Vec::from_iter(keys.into_values()))
    };
    let faults = async {
        for node in 1..=3 {
            move_to_other_group(&cluster, &client, &tree).await;
            cluster.freeze(node);
            sleep(Duration::from_secs(8)).await;
            cluster.heal();
            cluster.restart_node(node).await;
            sleep(Duration::from_secs(8)).await;
        }
        is_done.set(true);
    };
    let (written, (seen, keys), ()) = tokio::join!(writing, watching, faults);
    assert!(written == seen && seen.iter().map(|it| it.0).eq(2..2 + seen.len() as u64));
    sleep(Duration::from_secs(70)).await;
    let read = tree.range(KeyRange::ALL, RangeOptions::default()).await.unwrap();
    assert!(read.entries == keys && read.state.bytes < 4_000, "{:?}", read.state);
    assert_eq!(tree.watch(KeyRange::ALL, 2).await.unwrap_err(), TreeRefusal::Compacted.into());
    assert_replicas_agree(&cluster).await;
}

/// A long lease keeps its deadline through a move, and its keys go in one revision, which a watch gets whole although it spans pages.
#[tokio::test(start_paused = true)]
async fn a_lease_moves_with_its_tree() {
    let (cluster, client, tree) = start().await;
    let (granted, keys) = (Instant::now(), Vec::from_iter((0..5_000).map(|key| format!("{key:04}"))));
    tree.execute(&TreeCommand::GrantLease { lease: 9, ttl_ms: 90_000 }).await.unwrap();
    let puts =
        keys.iter().map(|key| Instruction::Put { key: key.as_bytes(), value: &[7; 100], lease: Some(9) });
    let revision = tree.execute(&TreeCommand::Transaction(puts.collect())).await.unwrap().revision;
    sleep(Duration::from_secs(15)).await;
    move_to_other_group(&cluster, &client, &tree).await;
    let changes = tree.watch(KeyRange::ALL, revision + 1).await.unwrap().next().await.unwrap();
    assert!((90..97).contains(&granted.elapsed().as_secs()), "{:?}", granted.elapsed());
    assert!(
        changes
            .iter()
            .map(|it| (it.revision(), &it.entry.key[..]))
            .eq(keys.iter().map(|key| (revision + 1, key.as_bytes())))
    );
    let before = tree
        .range(KeyRange::ALL, RangeOptions::default().at_revision(revision).limit(4_000).count_all())
        .await
        .unwrap();
    assert_eq!((before.entries.len(), before.count, before.state.keys), (4_000, 5_000, 0));
}

/// A lease outlasts a loss of quorum of any length, and then ends after one more TTL. The replicas agree on that.
#[tokio::test(start_paused = true)]
async fn a_lease_outlasts_a_loss_of_quorum() {
    let (cluster, _client, tree) = start().await;
    for outage_s in [4, 60] {
        tree.execute(&TreeCommand::GrantLease { lease: 9, ttl_ms: 4_000 }).await.unwrap();
        let put = Instruction::Put { key: b"k", value: b"", lease: Some(9) };
        let revision = tree.execute(&TreeCommand::Transaction(vec![put])).await.unwrap().revision;
        (1..=3).for_each(|node| cluster.freeze(node));
        sleep(Duration::from_secs(outage_s)).await;
        cluster.heal();
        let healed = Instant::now();
        tree.watch(KeyRange::ALL, revision + 1).await.unwrap().next().await.unwrap();
        assert!((4..12).contains(&healed.elapsed().as_secs()), "{outage_s}: {:?}", healed.elapsed());
    }
    assert_replicas_agree(&cluster).await;
}

/// The longest key fits, with a value of one full record or of several, also as a previous version on disk. Nothing longer does, nor a write past the tree.
#[tokio::test(start_paused = true)]
async fn limits_hold() {
    let (cluster, client, tree) = start().await;
    let (key, values) = ([0; 8_000], [b"abcde".repeat(1 << 20), vec![2; 3 << 19]]);
    for value in &values {
        tree.put(key, value).await.unwrap();
    }
    move_to_other_group(&cluster, &client, &tree).await;
    cluster.restart_node(1).await;
    let change = tree.changes(KeyRange::ALL, 3, ChangeDetail::PreviousValue).await.unwrap().changes.remove(0);
    assert!([change.previous.unwrap().value, change.entry.value] == values);
    assert!(tree.history(&key, None, 5).await.unwrap().iter().map(|it| &it.value).eq(values.iter().rev()));
    let records = client.space(SPACE);
    for (error, expected) in [
        (tree.put([0; 8_001], "").await.unwrap_err().into_call_error(), Code::KeyTooLarge),
        (tree.put("k", vec![0; (16 << 20) + 1]).await.unwrap_err().into_call_error(), Code::ValueTooLarge),
        (records.put("{t}k", "").await.unwrap_err(), Code::Forbidden),
        (records.transaction().delete("{t}").commit().await.unwrap_err(), Code::Forbidden),
    ] {
        assert!(matches!(&error, Error::Rejected { code, .. } if *code == expected), "{error}");
    }
}

/// A staged write takes effect once and whole, although a node crashes between its parts.
#[tokio::test(start_paused = true)]
async fn a_staged_write_outlasts_a_crash() {
    let (cluster, _client, tree) = start().await;
    for node in 1..=3 {
        let (before, value) = (tree.put("k", "").await.unwrap(), format!("ab{node}").repeat(700_000));
        let crashing = async {
            // Each of its six commits takes at least one sync.
            sleep(Duration::from_millis(5)).await;
            cluster.crash_and_restart(node).await;
        };
        assert_eq!(tokio::join!(tree.put("k", &value), crashing).0, Ok(before + 1));
        let entry = tree.get("k").await.unwrap().unwrap();
        assert!(entry.value == value && entry.counters.modified == before + 1);
        sleep(Duration::from_secs(8)).await;
    }
    assert_replicas_agree(&cluster).await;
}
