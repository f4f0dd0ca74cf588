//! Alarms, and what the endpoint does when it is short of memory or has no leader.

use super::cluster::EtcdCluster;
use super::gateway::{all_keys, list, revision};
use crate::support::{Api, ShapeExt, in_time, one_node, until};
use serde_json::json;

/// An alarm refuses new data until it is disarmed, also after a restart.
#[tokio::test(flavor = "multi_thread")]
async fn an_alarm_blocks_writes() {
    let (mut etcd, node) = EtcdCluster::start_one().await;
    node.put("k", "v").await;
    node.call("maintenance/alarm", json!({"action": "ACTIVATE", "alarm": "NOSPACE", "memberID": 1})).await;
    etcd.kill_and_restart_all().await;
    let refusal = node.refusal("kv/put", json!({"key": "k"})).await;
    assert_eq!(refusal, (8, "etcdserver: mvcc: database space exceeded".into()));
    assert_eq!(node.delete("k").await, 3);
    let mut listed = node.call("maintenance/alarm", json!({})).await["alarms"][0].take();
    listed["action"] = "DEACTIVATE".into();
    node.call("maintenance/alarm", listed).await;
    assert_eq!(node.put("k", "v").await, 4);
}

/// With little memory for requests, a node lists, watches and deletes more than fits into that as JSON.
#[tokio::test(flavor = "multi_thread")]
async fn responses_stay_within_the_memory_for_requests() {
    let etcd = EtcdCluster::start(one_node().with(&["memory_bytes_max=268435456"])).await;
    let (node, value) = (etcd.node(1), "x".repeat(1 << 20));
    let tree = etcd.tree().await;
    for key in 0..20 {
        tree.put(format!("k{key:02}"), &value).await.expect("it is written");
    }
    let all = node.call("kv/range", all_keys()).await["kvs"].take();
    assert!(list(&all).len() == 20 && list(&all).iter().all(|kv| kv["value"] == value));
    let last =
        json!({"key": "k", "range_end": "l", "sort_order": "DESCEND", "sort_target": "CREATE", "limit": 1});
    let read = node.call("kv/range", last).await;
    assert!(read["kvs"][0]["key"] == "k19" && read["kvs"][0]["value"] == value && read["count"] == 20);

    let mut fragmented = node.try_watch(0, json!({"fragment": true})).await.expect("it serves");
    node.call("kv/deleterange", json!({"key": "k00", "range_end": "k02"})).await;
    for is_fragment in [true, false] {
        let response = fragmented.response().await;
        assert_eq!((response["fragment"] == true, list(&response["events"]).len()), (is_fragment, 1));
    }
    drop(fragmented);

    let put = json!({"request_put": {"key": "k02", "prev_kv": true}});
    let nested = json!({"request_txn": {"success": [{"request_range": all_keys()}]}});
    let results = node.call("kv/txn", json!({"success": [put, nested]})).await["responses"].take();
    let kept = &results[1]["response_txn"]["responses"][0]["response_range"]["kvs"];
    assert!(results[0]["response_put"]["prev_kv"] == all[2]);
    assert!(kept[0]["version"] == 2 && list(kept)[1..] == list(&all)[3..]);

    let mut watch = node.watch(0).await;
    let deleted = node.call("kv/deleterange", json!({"key": "k", "range_end": "l", "prev_kv": true})).await;
    assert!(deleted["deleted"] == 18 && deleted["prev_kvs"] == *kept);
    let response = watch.response().await;
    assert_eq!(revision(&response), revision(&deleted));
    assert!(list(&response["events"]).iter().map(|event| &event["prev_kv"]).eq(list(kept)));
}

/// A node that is cut off closes its streams, so that clients resume at another without listing again. It still answers probes.
#[tokio::test(flavor = "multi_thread")]
async fn a_node_that_is_cut_off_sends_its_clients_away() {
    let etcd = EtcdCluster::start_three(1).await;
    let [leader, alone, _] = etcd.roles().await;
    let mut watch = etcd.node(alone).watch(0).await;
    etcd.cut_off(Some(alone));
    let written = revision(&etcd.node(leader).retry("kv/put", json!({"key": "k"})).await);
    assert_eq!(in_time(watch.next()).await, None);
    let port = Api::new(&etcd.node(alone).address);
    assert!(port.try_send("POST /v3/kv/put", json!({"key": "YQ=="})).await.is_none());
    for path in ["/health", "/readyz"] {
        assert_eq!(
            port.send(&format!("GET {path}"), "").await.expect(503).json()["reason"],
            "RAFT NO LEADER"
        );
    }
    for path in ["/livez", "/health?serializable=true", "/readyz?exclude=linearizable_read"] {
        port.get(path).await.expect(200);
    }
    let status = etcd.node(alone).call("maintenance/status", json!({})).await;
    assert!(status["leader"].is_null() && status["errors"] == json!(["etcdserver: no leader"]), "{status}");
    etcd.cut_off(None);
    assert_eq!(etcd.node(alone).watch(2).await.revisions_through(written).await, Vec::from_iter(2..=written));
}

/// A node that restarts without a quorum is live but not ready, and runs no call until the others return.
#[tokio::test(flavor = "multi_thread")]
async fn a_node_that_restarts_alone_answers_probes() {
    let mut etcd = EtcdCluster::start_three(1).await;
    etcd.cluster.kill_all().await;
    etcd.cluster.node(1).start();
    let port = Api::new(&etcd.node(1).address);
    until("the port opens", async || port.try_send("GET /livez", "").await.is_some()).await;
    port.get("/livez").await.expect(200);
    assert_eq!(port.send("GET /health", "").await.expect(503).json()["reason"], "RAFT NO LEADER");
    assert!(port.get("/metrics").await.text().contains("\netcd_server_has_leader 0"));
    assert!(port.try_send("POST /v3/kv/put", json!({"key": "YQ=="})).await.is_none());
    etcd.start_all().await;
    assert!(etcd.node(1).read_all().await["kvs"].is_null());
}
