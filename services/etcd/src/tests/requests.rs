//! Bad requests, and those with thousands of keys.

use super::start;
use client::tree::{Instruction, TreeCommand};
use embedded_node::etcd::{events, list, number, revision, text};
use futures_util::future::join_all;
use serde_json::{Value, json};

fn puts(keys: impl IntoIterator<Item = String>, value: &str, lease: u64) -> Value {
    let put = |key| json!({"request_put": {"key": key, "value": value, "lease": lease}});
    json!({"success": Vec::from_iter(keys.into_iter().map(put))})
}

/// Bad input gets etcd's code and text, and changes nothing.
#[tokio::test(flavor = "multi_thread")]
async fn bad_input_gets_the_errors_of_etcd() {
    let (_etcd, node) = start(&[]).await;
    node.put("k", "1").await;
    node.compact(node.put("k", "2").await).await;
    node.call("lease/grant", json!({"ID": 1, "TTL": 600})).await;
    let (compacted, future) =
        ("mvcc: required revision has been compacted", "mvcc: required revision is a future revision");
    for (method, request, code, text) in [
        ("kv/range", json!({"key": "k", "revision": 2}), 11, compacted),
        ("kv/range", json!({"key": "k", "revision": 4}), 11, future),
        ("kv/range", json!({"key": "k", "sort_order": 3}), 3, "invalid sort option"),
        ("kv/compaction", json!({"revision": 3}), 11, compacted),
        ("kv/compaction", json!({"revision": 4}), 11, future),
        ("kv/put", json!({}), 3, "key is not provided"),
        ("kv/put", json!({"key": "k", "value": "x".repeat(1_700_000)}), 3, "request is too large"),
        ("kv/put", json!({"key": "k", "lease": 2}), 5, "requested lease not found"),
        ("kv/put", json!({"key": "new", "ignore_value": true}), 3, "key not found"),
        ("kv/txn", puts((0..129).map(|key| key.to_string()), "", 0), 3, "too many operations in txn request"),
        ("kv/txn", puts(["k".into(), "k".into()], "", 0), 3, "duplicate key given in txn request"),
        ("lease/grant", json!({"ID": 1, "TTL": 600}), 9, "lease already exists"),
        ("lease/grant", json!({"TTL": 9_000_000_001_u64}), 11, "too large lease TTL"),
        ("lease/revoke", json!({"ID": 2}), 5, "requested lease not found"),
    ] {
        assert_eq!(node.refusal(method, request).await, (code, format!("etcdserver: {text}")), "{method}");
    }
    assert!(
        node.refusal("kv/put", json!({"key": "k".repeat(8_001)})).await.1.contains("limit in a tree is 8000")
    );
    for body in ["{\"key\":", "[]", "{\"key\":\"?\"}", "{\"key\":\"aw==\",\"lease\":\"x\"}"] {
        let (status, error) = node.http("POST /v3/kv/put", body).await;
        assert_eq!(status, 400);
        assert_eq!(serde_json::from_str::<Value>(&error).expect("JSON")["code"], 3);
    }
    assert_eq!(revision(&node.read_all().await), 3);
}

/// A lease ends in one revision, and each of thousands of watchers gets the deletion of its own key.
#[tokio::test(flavor = "multi_thread")]
async fn a_lease_takes_thousands_of_watched_keys_at_once() {
    const KEYS: u64 = 2_560;
    let (_etcd, node) = start(&[]).await;
    node.call("lease/grant", json!({"ID": 7, "TTL": 600})).await;
    let mut stream = node.open_watch_stream().await.expect("it listens");
    for first in (0..KEYS).step_by(128) {
        node.call("kv/txn", puts((first..first + 128).map(|key| format!("k{key}")), "v", 7)).await;
        for key in first..first + 128 {
            stream.send(json!({"create_request": {"key": format!("k{key}")}})).await.expect("it is open");
        }
        for _ in 0..128 {
            assert_eq!(stream.response().await["created"], true);
        }
    }
    let revoked = revision(&node.call("lease/revoke", json!({"ID": 7})).await);
    assert_eq!(revoked, 2 + KEYS / 128);
    for id in 0..KEYS {
        let response = stream.response().await;
        let seen = Vec::from_iter(events(&response).into_iter().map(|it| (it.revision, it.key, it.value)));
        assert_eq!((number(&response["watch_id"]), seen), (id, vec![(revoked, format!("k{id}"), None)]));
    }
}

/// The list of leases and a lease's keys are complete over several pages.
#[tokio::test(flavor = "multi_thread")]
async fn leases_and_their_keys_are_streamed() {
    let (etcd, node) = start(&[]).await;
    let tree = etcd.tree();
    node.put("unleased", "").await;
    let grants = Vec::from_iter((1..=1_100).map(|lease| TreeCommand::GrantLease { lease, ttl_ms: 600_000 }));
    for granted in join_all(grants.iter().map(|grant| tree.execute(grant))).await {
        granted.expect("it is new");
    }
    let keys = Vec::from_iter((0..1_100).map(|n| format!("{n:0300}")));
    let puts = keys.iter().map(|key| Instruction::Put { key: key.as_bytes(), value: &[], lease: Some(7) });
    tree.execute(&TreeCommand::Transaction(puts.collect())).await.expect("the lease exists");
    assert_eq!(list(&node.call("lease/leases", json!({})).await["leases"]).len(), grants.len());
    let lease = node.call("lease/timetolive", json!({"ID": 7, "keys": true})).await;
    assert!(list(&lease["keys"]).iter().map(text).eq(keys));
}
