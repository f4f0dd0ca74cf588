//! The 17 bugs that etcd's `tests/robustness/README.md` lists, in its order. Each test names the number of etcd's report.
//! Five need no fault, and are among the tests of `services/etcd`.

use super::cluster::EtcdCluster;
use super::gateway::{Event, Gateway, list, number, revision};
use crate::support::{BackgroundLoad, ClusterExt, Connection, in_time, require_tokens};
use serde_json::json;
use std::time::Duration;
use tests::{Shape, rounds};
use tokio::io::AsyncReadExt;

/// Kills all nodes, again and again, while they serve puts and `method`. Each put is one version of a key, and one revision.
async fn crash_under_load(method: &'static str) {
    let mut etcd = EtcdCluster::start_three(1).await;
    let load = BackgroundLoad::start(
        (etcd.gateways.clone(), method),
        12,
        0,
        |(nodes, method), client, step| async move {
            let (node, put) =
                (&nodes[client % 3], json!({"key": format!("k{client}"), "value": format!("{step:500}")}));
            node.retry("kv/put", put.clone()).await;
            node.retry(method, put).await;
        },
    );
    for _ in 0..rounds(10, 2) {
        load.await_progress(50).await;
        etcd.kill_and_restart_all().await;
    }
    let steps = load.stop().await;
    let keys = etcd.assert_replicas_agree().await;
    let versions: u64 = list(&keys).iter().map(|kv| number(&kv["version"])).sum();
    assert!(versions >= steps.iter().sum::<usize>() as u64);
    assert_eq!(revision(&etcd.node(1).read_all().await), 1 + versions);
}

/// 13766: a crash under load leaves the replicas at one revision.
#[tokio::test(flavor = "multi_thread")]
async fn a_crash_under_load_leaves_one_revision() {
    crash_under_load("kv/put").await;
}

/// 14370: a single node keeps a write that it acknowledged just before its crash. Only the simulator can also lose unsynced data.
/// A guarded write that its client sends again after the crash has no second effect.
#[tokio::test(flavor = "multi_thread")]
async fn a_single_node_keeps_its_last_write() {
    let (mut etcd, node) = EtcdCluster::start_one().await;
    for round in 0..rounds(20, 3) {
        let guarded = json!({
            "compare": [{"key": "once", "target": "VERSION", "result": "EQUAL", "version": round}],
            "success": [{"request_put": {"key": "once"}}],
        });
        assert_eq!(node.call("kv/txn", guarded.clone()).await["succeeded"], true);
        let written = node.put("k", &format!("v{round}")).await;
        etcd.kill_and_restart_all().await;
        assert_ne!(node.retry("kv/txn", guarded).await["succeeded"], true);
        let keys = node.read_all().await["kvs"].take();
        assert_eq!(keys[0]["mod_revision"], written);
        assert_eq!(keys[1]["version"], round + 1);
    }
}

/// 14571: a node that was down has the same writes as the others, whichever tokens came and went meanwhile.
#[tokio::test(flavor = "multi_thread")]
async fn tokens_do_not_divide_the_replicas() {
    let mut etcd = EtcdCluster::prepare(Shape::default().with_fast_elections()).await;
    let admin = require_tokens(&mut etcd.cluster).await;
    etcd.gateways.iter_mut().for_each(|gateway| gateway.token = Some(admin.clone()));
    etcd.start_all().await;
    etcd.cluster.node(3).kill().await;
    let cli = etcd.cluster.cli().with_token_file(&etcd.cluster.path("first-token"));
    let token = cli.text("token create app --role write --service etcd").await.trim().to_owned();
    let app = Gateway { token: Some(token), ..etcd.node(1) };
    app.retry("kv/put", json!({"key": "admitted"})).await;
    let (mut watch, put) = (app.watch(0).await, json!({"key": "refused"}));
    cli.text("token revoke app").await;
    assert_eq!(in_time(watch.next_message()).await.expect("an error")["error"]["grpc_code"], 16);
    assert_eq!(app.refusal("kv/put", put).await, (16, "etcdserver: invalid auth token".into()));
    etcd.start_all().await;
    assert!(list(&etcd.assert_replicas_agree().await).iter().map(|kv| &kv["key"]).eq(["admitted"]));
}

/// 14685: so does a crash during a defragmentation.
#[tokio::test(flavor = "multi_thread")]
async fn a_crash_during_defragmentation_leaves_one_revision() {
    crash_under_load("maintenance/defragment").await;
}

/// 15271: a watcher that resumes at a node that is behind gets nothing twice, when that node catches up by a snapshot.
#[tokio::test(flavor = "multi_thread")]
async fn a_watch_does_not_go_back_after_a_partition() {
    let etcd = EtcdCluster::start_three(1).await;
    let [leader, behind, _] = etcd.roles().await;
    let start = etcd.node(leader).put("k", "0").await + 3;
    let watch = etcd.node(behind).watch(start).await;
    etcd.cut_off(Some(behind));
    let last = etcd.outrun_log(leader).await;
    etcd.cut_off(None);
    etcd.node(behind).follow(watch, start..=last).await.expect("nothing is compacted");
}

/// 17780: the revision does not go back in a crash after a compaction at a deletion, which leaves no key with that revision.
#[tokio::test(flavor = "multi_thread")]
async fn a_crash_during_compaction_keeps_the_revision() {
    let (mut etcd, node) = EtcdCluster::start_one().await;
    node.put("k", "v").await;
    let deleted = node.delete("k").await;
    node.compact(deleted).await;
    etcd.kill_and_restart_all().await;
    assert_eq!(node.put("k", "v").await, deleted + 1);
}

fn deletion(revision: u64) -> Event {
    Event { revision, key: "k".into(), value: None, previous: Some("v".into()) }
}

/// 18089: a watcher that is behind gets the deletion at which the history is compacted.
#[tokio::test(flavor = "multi_thread")]
async fn compaction_at_a_deletion_spares_its_event() {
    let etcd = EtcdCluster::start_three(1).await;
    let [leader, behind, _] = etcd.roles().await;
    let node = etcd.node(leader);
    node.put("k", "v").await;
    let watch = etcd.node(behind).watch(0).await;
    etcd.cut_off(Some(behind));
    let deleted = revision(&node.retry("kv/deleterange", json!({"key": "k"})).await);
    node.compact(deleted).await;
    etcd.cut_off(None);
    assert_eq!(etcd.node(behind).follow(watch, deleted..=deleted).await, Ok(vec![deletion(deleted)]));
}

/// 18055: a node survives snapshots in quick succession.
#[tokio::test(flavor = "multi_thread")]
async fn snapshots_may_follow_each_other() {
    let etcd = EtcdCluster::start_three(1).await;
    let [leader, behind, _] = etcd.roles().await;
    etcd.network.slow_down(Duration::from_millis(10));
    for _ in 0..rounds(10, 2) {
        etcd.cut_off(Some(behind));
        etcd.outrun_log(leader).await;
        etcd.cut_off(None);
        etcd.outrun_log(leader).await;
    }
    etcd.assert_replicas_agree().await;
}

/// 18667: a transaction that reads a compacted revision writes nothing, on any replica.
#[tokio::test(flavor = "multi_thread")]
async fn a_transaction_with_a_compacted_read_writes_nothing() {
    let mut etcd = EtcdCluster::start_three(1).await;
    let (node, mut last) = (etcd.node(1), 0);
    for _ in 0..2 {
        last = revision(&node.retry("kv/put", json!({"key": "k"})).await);
    }
    node.compact(last).await;
    let operations =
        json!([{"request_put": {"key": "new"}}, {"request_range": {"key": "k", "revision": last - 1}}]);
    let refusal = node.refusal("kv/txn", json!({"success": operations})).await;
    assert_eq!(refusal, (11, "etcdserver: mvcc: required revision has been compacted".into()));
    etcd.kill_and_restart_all().await;
    assert_eq!(list(&etcd.assert_replicas_agree().await).len(), 1);
}

/// 20221: nor does it get earlier events, when its node learns of them all at once.
#[tokio::test(flavor = "multi_thread")]
async fn a_future_watch_gets_no_old_events() {
    let etcd = EtcdCluster::start_three(1).await;
    let [leader, behind, _] = etcd.roles().await;
    let (tree, start) = (etcd.tree().await, 100);
    let watch = etcd.node(behind).watch(start).await;
    etcd.cut_off(Some(behind));
    let mut last = etcd.outrun_log(leader).await;
    while last < start {
        last = tree.put("k", "").await.expect("it is written");
    }
    etcd.cut_off(None);
    etcd.node(behind).follow(watch, start..=last).await.expect("nothing is compacted");
}

/// 20271: a node may install a snapshot while it is read and defragmented.
#[tokio::test(flavor = "multi_thread")]
async fn a_snapshot_does_not_disturb_readers() {
    let etcd = EtcdCluster::start_three(1).await;
    let [leader, behind, _] = etcd.roles().await;
    etcd.node(leader).put("kept", &"v".repeat(1_000)).await;
    etcd.node(behind).read_all().await;
    let load = BackgroundLoad::start(etcd.node(behind), 4, 5, |node, client, _| async move {
        if client == 0 {
            node.retry("maintenance/defragment", json!({})).await;
        }
        let read = node.retry("kv/range", json!({"key": "kept", "serializable": true})).await;
        assert_eq!(read["kvs"][0]["value"], "v".repeat(1_000));
    });
    etcd.cut_off(Some(behind));
    etcd.outrun_log(leader).await;
    etcd.cut_off(None);
    etcd.assert_replicas_agree().await;
    load.stop().await;
}

/// 20418: a leader that wakes from a pause does not answer from its old state.
#[tokio::test(flavor = "multi_thread")]
async fn a_paused_leader_serves_no_stale_read() {
    let mut etcd = EtcdCluster::start_three(1).await;
    for _ in 0..rounds(10, 2) {
        let [leader, other, _] = etcd.roles().await;
        let mut waiting = Connection::open(&etcd.node(leader).address).await;
        etcd.cluster.node(leader).signal("STOP");
        let written = revision(&etcd.node(other).retry("kv/put", json!({"key": "k"})).await);
        waiting.write("POST /v3/kv/range HTTP/1.0\r\nhost: 127.0.0.1\r\ncontent-length: 14\r\n\r\n{\"key\":\"aw==\"}").await;
        etcd.cluster.node(leader).signal("CONT");
        // The node may also time out, or close the connection because it was cut off.
        let mut response = String::new();
        let has_answered =
            in_time(waiting.0.read_to_string(&mut response)).await.is_ok() && !response.is_empty();
        let is_fresh = response.contains(&format!(r#""mod_revision":"{written}""#));
        assert!(!has_answered || is_fresh || response.contains("request timed out"), "{written}: {response}");
    }
}
