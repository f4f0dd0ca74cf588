//! Long values, and comparisons of values that others write.

use super::start;
use crate::messages::{PutRequest, RangeRequest, RangeResponse};
use crate::settings::RequestSizeLimit;
use embedded_node::etcd::number;
use embedded_node::grpc::{connect, unary};
use embedded_node::{EmbeddedNode, EmbeddedNodeOptions};
use futures_util::future::join_all;
use prost::Message;
use serde_json::json;

/// The highest setting takes a value of its size, which reads back whole, and no longer one.
#[tokio::test(flavor = "multi_thread")]
async fn the_request_size_is_a_setting() {
    assert!("10485761".parse::<RequestSizeLimit>().is_err());
    let (_node, gateway) = start(&["request_bytes_max=10485760"]).await;
    let (sender, value) = (connect(&gateway.address).await, b"abcde".repeat(2 << 20));
    let too_large = (3, "etcdserver: request is too large".to_owned());
    for (value, refusal) in [(value.clone(), None), (vec![0; value.len() + 1], Some(too_large))] {
        let put = PutRequest { key: "k".into(), value: value.into(), ..PutRequest::default() };
        assert_eq!(unary(&sender, "/etcdserverpb.KV/Put", None, &put.encode_to_vec()).await.err(), refusal);
    }
    let range = RangeRequest { key: "k".into(), ..RangeRequest::default() };
    let response = unary(&sender, "/etcdserverpb.KV/Range", None, &range.encode_to_vec()).await.unwrap();
    assert!(RangeResponse::decode(&response[..]).unwrap().kvs[0].value == value);
}

/// Of many transactions that compare one key at once, all succeed if they keep its value, and one if they change it.
#[tokio::test(flavor = "multi_thread")]
async fn comparisons_of_a_busy_value_make_progress() {
    let (_node, gateway) = start(&[]).await;
    gateway.put("k", "old").await;
    for (put, winners) in
        [(json!({"key": "k", "ignore_value": true}), 64), (json!({"key": "k", "value": "new"}), 1)]
    {
        let txn = json!({"compare": [{"key": "k", "target": "VALUE", "value": "old"}], "success": [{"request_put": put}]});
        let replies = join_all((0..64).map(|_| gateway.call("kv/txn", txn.clone()))).await;
        assert_eq!(replies.iter().filter(|reply| !reply["succeeded"].is_null()).count(), winners);
    }
    assert_eq!(number(&gateway.read_all().await["kvs"][0]["version"]), 66);
}

/// A small node's gateway takes long values, and gives them whole to watchers that keep up and to those that are behind.
#[tokio::test(flavor = "multi_thread")]
async fn watchers_get_long_values() {
    let options = EmbeddedNodeOptions {
        settings: &["request_bytes_max=2000000"],
        memory_bytes_max: 256 << 20,
        ..EmbeddedNodeOptions::default()
    };
    let node = EmbeddedNode::start(Box::new(crate::service()), options).await;
    let (gateway, [old, new]) = (node.gateway(), ["old", "new"].map(|text| text.repeat(600_000)));
    gateway.read_all().await;
    let first = gateway.put("k", &old).await;
    let mut early = gateway.watch(first + 1).await;
    let last = gateway.put("k", &new).await;
    let change = early.events_through(last).await.remove(0);
    let history = gateway.watch(first).await.events_through(last).await;
    assert!(history[0].value == change.previous && history[1] == change);
    assert!([change.previous, change.value] == [Some(old), Some(new)]);
}
