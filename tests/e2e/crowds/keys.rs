//! Lists and watches of the HTTP API.

use super::driver::{CrowdCluster, TargetNode, reconnect_all};
use super::http_clients::{HttpConnection, get_all, read_events, resume_all};
use super::payload::{ITEM_BYTES, ITEMS, PayloadCounter, filler};

async fn put_keys(nodes: &CrowdCluster) {
    for item in 0..ITEMS {
        nodes.api.call(&format!("PUT /v1/kv/big/{item}?timeout=60000"), filler(ITEM_BYTES)).await;
    }
}

async fn list_at(target: TargetNode) {
    let nodes = CrowdCluster::start(target, None).await;
    put_keys(&nodes).await;
    get_all(&nodes, "/v1/kv?prefix=big/&timeout=60000", PayloadCounter::WHOLE).await;
}

/// Every client gets all keys of a prefix.
#[tokio::test(flavor = "multi_thread")]
async fn all_list_a_prefix() {
    list_at(TargetNode::Single).await;
}

/// The same with TLS and tokens.
#[tokio::test(flavor = "multi_thread")]
async fn all_list_a_prefix_with_tls() {
    list_at(TargetNode::Secure).await;
}

/// Every client of a follower gets all keys of a prefix.
#[tokio::test(flavor = "multi_thread")]
async fn all_list_a_prefix_at_a_follower() {
    list_at(TargetNode::Follower).await;
}

async fn watch_at(target: TargetNode) {
    let nodes = CrowdCluster::start(target, None).await;
    let start = nodes.api.retry("GET /v1/watch?prefix=big/&wait=0", "").await.json();
    let path = format!("/v1/watch?prefix=big/&values&from={}", start["token"].as_str().expect("a token"));
    let watches = reconnect_all(async |_| {
        HttpConnection::open(&nodes.connector, &nodes.address).await.get(&path).body().await
    })
    .await;
    tokio::join!(nodes.serve("live watch", watches, read_events), put_keys(&nodes));
    resume_all(&nodes, &path).await;
}

/// Every watcher gets all changes as they happen, and again when it resumes before them.
#[tokio::test(flavor = "multi_thread")]
async fn all_watch_a_prefix_at_a_follower() {
    watch_at(TargetNode::Follower).await;
}

/// The same with TLS and tokens.
#[tokio::test(flavor = "multi_thread")]
async fn all_watch_a_prefix_with_tls() {
    watch_at(TargetNode::Secure).await;
}
