//! Lists and watches over etcd's gRPC, and lists of its tree over HTTP.

use super::driver::{CrowdCluster, SHIPPED_LIMIT_BYTES, TargetNode, connect_idle_clients, reconnect_all};
use super::http_clients::get_all;
use super::payload::{ITEM_BYTES, ITEMS, PayloadCounter, filler};
use crate::support::{Api, send_unless_reset};
use bytes::Bytes;
use client::Client;
use client::tree::Tree;
use h2::client::SendRequest;
use h2::{RecvStream, SendStream};
use hyper::Request;
use serde_json::json;
use tests::TEST_TIMEOUT;

const RANGE: &str = "/etcdserverpb.KV/Range";
const WATCH: &str = "/etcdserverpb.Watch/Watch";

/// Requests for the keys from `k` to `l`.
const LIST_PREFIX: &[u8] = b"\x0a\x01k\x12\x01l";
const WATCH_FROM_NOW: &[u8] = b"\x0a\x06\x0a\x01k\x12\x01l";
const WATCH_FROM_REVISION_2: &[u8] = b"\x0a\x08\x0a\x01k\x12\x01l\x18\x02";

const WINDOW_BYTES: u32 = 256 << 10;

/// A gRPC call that counts the payload in its responses.
struct GrpcCall {
    _requests: SendStream<Bytes>,
    responses: RecvStream,
    counter: PayloadCounter,
    last_piece: Bytes,
}

impl GrpcCall {
    async fn start(nodes: &CrowdCluster, sender: SendRequest<Bytes>, path: &str, message: &[u8]) -> Self {
        let head =
            Request::post(format!("http://127.0.0.1{path}")).header("content-type", "application/grpc");
        let head = nodes.connector.token.iter().fold(head, |head, token| head.header("token", token));
        let mut sender = sender.ready().await.expect("the connection is open");
        let (response, mut requests) =
            sender.send_request(head.body(()).expect("it is valid"), false).expect("it is open");
        let frame = [&[0][..], &(message.len() as u32).to_be_bytes(), message].concat();
        send_unless_reset(&mut requests, frame.into(), path != WATCH);
        let (head, responses) = response.await.expect("a response").into_parts();
        assert!(!head.headers.contains_key("grpc-status"), "{head:?}");
        Self { _requests: requests, responses, counter: PayloadCounter::WHOLE, last_piece: Bytes::new() }
    }

    /// Returns false at the end of a successful call.
    async fn read_piece(&mut self) -> bool {
        let Some(piece) = self.responses.data().await else {
            let trailers = self.responses.trailers().await.expect("it ends well").expect("a status");
            assert_eq!(trailers["grpc-status"], "0", "{trailers:?}");
            return false;
        };
        self.last_piece = piece.expect("the stream is open");
        self.responses.flow_control().release_capacity(self.last_piece.len()).expect("it was received");
        self.counter.count(&self.last_piece);
        true
    }

    async fn read_to_end(mut self) {
        while self.read_piece().await {}
        self.counter.assert_complete(&self.last_piece);
    }

    async fn read_events(mut self) {
        while !self.counter.is_complete() && self.read_piece().await {}
        self.counter.assert_complete(&self.last_piece);
    }
}

async fn connect(nodes: &CrowdCluster) -> SendRequest<Bytes> {
    let mut builder = h2::client::Builder::new();
    builder
        .initial_window_size(WINDOW_BYTES)
        .initial_connection_window_size(WINDOW_BYTES)
        .max_frame_size(WINDOW_BYTES);
    let (sender, connection) =
        builder.handshake(nodes.connector.open(&nodes.address).await).await.expect("it speaks HTTP/2");
    common::task::spawn(connection);
    sender
}

async fn open_tree(nodes: &CrowdCluster) -> Tree {
    let mut gateway = Api::new(&nodes.address);
    let mut builder = Client::builder().seeds(nodes.cluster.seeds()).deadline(TEST_TIMEOUT);
    if let Some(token) = nodes.connector.token.as_deref() {
        (gateway, builder) = (gateway.with_token(token), builder.token(token));
    }
    // The endpoint's first request creates the space of trees. The key is `a`.
    gateway.retry("POST /v3/kv/put", json!({"key": "YQ=="})).await;
    builder.connect().await.expect("the cluster answers").tree("etcd").expect("a valid name")
}

async fn put_keys(tree: &Tree) {
    for item in 0..ITEMS {
        let (key, value) = (format!("k{item}"), filler(ITEM_BYTES));
        tree.put(&key, &value).await.expect("the write succeeds");
    }
}

async fn list_at(target: TargetNode) {
    let nodes = CrowdCluster::start(target, Some("etcd")).await;
    put_keys(&open_tree(&nodes).await).await;
    let senders = reconnect_all(async |_| connect(&nodes).await).await;
    let list = async |sender| GrpcCall::start(&nodes, sender, RANGE, LIST_PREFIX).await.read_to_end().await;
    nodes.serve("list", senders, list).await;
}

/// Every client gets all keys of a range.
#[tokio::test(flavor = "multi_thread")]
async fn all_list_a_range() {
    list_at(TargetNode::Single).await;
}

/// The same with TLS and tokens.
#[tokio::test(flavor = "multi_thread")]
async fn all_list_a_range_with_tls() {
    list_at(TargetNode::Secure).await;
}

/// Every client of a follower gets all keys of a range.
#[tokio::test(flavor = "multi_thread")]
async fn all_list_a_range_at_a_follower() {
    list_at(TargetNode::Follower).await;
}

async fn watch_at(target: TargetNode) {
    let nodes = CrowdCluster::start(target, Some("etcd")).await;
    let tree = open_tree(&nodes).await;
    let watches = reconnect_all(async |_| {
        let mut watch = GrpcCall::start(&nodes, connect(&nodes).await, WATCH, WATCH_FROM_NOW).await;
        assert!(watch.read_piece().await, "the node confirms the watch");
        watch
    })
    .await;
    tokio::join!(nodes.serve("live watch", watches, GrpcCall::read_events), put_keys(&tree));

    let senders = reconnect_all(async |_| connect(&nodes).await).await;
    let resume = async |sender| {
        GrpcCall::start(&nodes, sender, WATCH, WATCH_FROM_REVISION_2).await.read_events().await
    };
    nodes.serve("resumed watch", senders, resume).await;
}

/// Every watcher gets all events as they happen, and again when it resumes before them.
#[tokio::test(flavor = "multi_thread")]
async fn all_watch_a_range_at_a_follower() {
    watch_at(TargetNode::Follower).await;
}

/// The same with TLS and tokens.
#[tokio::test(flavor = "multi_thread")]
async fn all_watch_a_range_with_tls() {
    watch_at(TargetNode::Secure).await;
}

/// A node with 1 GiB serves 3,000 connections with TLS, and a watch on each.
#[tokio::test(flavor = "multi_thread")]
async fn all_of_3000_connections_watch() {
    let nodes = CrowdCluster::start_with_limit(TargetNode::Secure, Some("etcd"), SHIPPED_LIMIT_BYTES).await;
    let tree = open_tree(&nodes).await;
    let watches = connect_idle_clients(async |_| {
        let mut watch = GrpcCall::start(&nodes, connect(&nodes).await, WATCH, WATCH_FROM_NOW).await;
        assert!(watch.read_piece().await, "the node confirms the watch");
        watch
    })
    .await;
    tree.put("k", "news").await.expect("the write succeeds");
    let read = async |mut watch: GrpcCall| {
        while !watch.last_piece.ends_with(b"news") {
            assert!(watch.read_piece().await, "the watch continues");
        }
    };
    nodes.serve("event", watches, read).await;
}

/// Every client of the HTTP API gets all keys of a tree's prefix.
#[tokio::test(flavor = "multi_thread")]
async fn all_list_a_tree_over_http() {
    let mut nodes = CrowdCluster::start(TargetNode::Single, Some("etcd")).await;
    put_keys(&open_tree(&nodes).await).await;
    nodes.address.clone_from(&nodes.api_address);
    get_all(&nodes, "/v1/trees/etcd/keys?prefix=k", PayloadCounter::WHOLE).await;
}
