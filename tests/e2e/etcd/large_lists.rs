//! Lists over gRPC that are too large to hold, and clients that do not read them.

use super::cluster::EtcdCluster;
use super::gateway::Gateway;
use super::grpc::{call, frame, start_call};
use crate::support::{ClusterExt, ShapeExt, in_time, one_node, until, until_some};
use bytes::Bytes;
use futures_util::future::join_all;
use h2::RecvStream;
use h2::client::SendRequest;
use prost::Message;
use tokio::net::TcpStream;

const RANGE: &str = "/etcdserverpb.KV/Range";

/// A request for the keys from `k` to `l`.
const PREFIX: &[u8] = b"\x0a\x01k\x12\x01l";

const VALUE_BYTES: usize = 1 << 20;

#[derive(Message)]
struct RangeResponse {
    #[prost(message, repeated, tag = 2)]
    kvs: Vec<KeyValue>,
}

#[derive(Message)]
struct KeyValue {
    #[prost(bytes = "bytes", tag = 5)]
    value: Bytes,
}

async fn fill(etcd: &EtcdCluster, keys: usize) {
    let tree = etcd.tree().await;
    for n in 0..keys {
        let (key, value) = (format!("k{n:04}"), vec![n as u8; VALUE_BYTES]);
        until_some("the node has room", async || tree.put(&key, &value).await.ok()).await;
    }
}

async fn connect(node: &Gateway, window_bytes: u32) -> SendRequest<Bytes> {
    let socket = TcpStream::connect(&node.address).await.expect("it listens");
    socket.set_nodelay(true).expect("an open socket");
    let mut builder = h2::client::Builder::new();
    builder
        .initial_window_size(window_bytes)
        .initial_connection_window_size(16 << 20)
        .max_frame_size(1 << 20);
    let (sender, connection) = builder.handshake(socket).await.expect("it speaks HTTP/2");
    common::task::spawn(connection);
    sender
}

async fn start_list(sender: &SendRequest<Bytes>) -> RecvStream {
    in_time(start_call(sender, RANGE, frame(PREFIX)).await).await.expect("a response").into_body()
}

/// Reads a successful response to its end. Returns up to `kept_bytes` of its message, and the length of that.
async fn finish_list(mut body: RecvStream, kept_bytes: usize) -> (Bytes, usize) {
    let (mut kept, mut bytes) = (Vec::new(), 0);
    while let Some(piece) = in_time(body.data()).await {
        let piece = piece.expect("the stream is open");
        body.flow_control().release_capacity(piece.len()).expect("it was received");
        kept.extend_from_slice(&piece[..piece.len().min(5 + kept_bytes - kept.len())]);
        bytes += piece.len();
    }
    let trailers = body.trailers().await.expect("it ends well").expect("the list has begun");
    assert_eq!(trailers["grpc-status"], "0", "{trailers:?}");
    assert_eq!(kept[1..5], (bytes as u32 - 5).to_be_bytes());
    (Bytes::from(kept).slice(5..), bytes - 5)
}

/// A node lists twice its memory limit in one response.
#[tokio::test(flavor = "multi_thread")]
async fn a_list_of_a_gibibyte_stays_within_the_memory_limit() {
    let mut etcd = EtcdCluster::start(one_node().with(&["memory_bytes_max=536870912"])).await;
    fill(&etcd, 1 << 10).await;
    let sender = connect(&etcd.node(1), 8 << 20).await;
    let (_, bytes) = finish_list(start_list(&sender).await, 0).await;
    assert_eq!(bytes / VALUE_BYTES, 1 << 10);
    let peak = etcd.cluster.node(1).peak_memory_bytes();
    assert!(peak < 512 << 20, "{peak}");
}

/// While a follower's list waits for its client, its connection serves other calls. It then has the keys of its revision, although
/// they were deleted and the leader was killed.
#[tokio::test(flavor = "multi_thread")]
async fn a_list_outlasts_its_keys_and_the_leader() {
    let mut etcd = EtcdCluster::start(tests::Shape { groups: 1, ..Default::default() }).await;
    fill(&etcd, 6).await;
    let [leader, follower, _] = etcd.roles().await;
    let node = etcd.node(follower);
    let sender = connect(&node, 64 << 10).await;
    let body = start_list(&sender).await;
    assert_eq!(call(&sender, "/etcdserverpb.KV/DeleteRange", frame(PREFIX)).await, (0, String::new()));
    etcd.cluster.node(leader).kill().await;
    let listed = RangeResponse::decode(finish_list(body, 7 * VALUE_BYTES).await.0).expect("it is valid");
    assert!(listed.kvs.into_iter().map(|kv| kv.value).eq((0..6_u8).map(|n| vec![n; VALUE_BYTES])));
}

/// Clients that never open their windows lose their memory to those that wait.
#[tokio::test(flavor = "multi_thread")]
async fn closed_windows_do_not_keep_the_memory() {
    let etcd = EtcdCluster::start(one_node().with(&["memory_bytes_max=268435456"])).await;
    fill(&etcd, 1).await;
    let node = etcd.node(1);
    let senders = join_all((0..80).map(|_| connect(&node, 0))).await;
    let _stalled = join_all(senders.iter().map(start_list)).await;
    let sender = connect(&node, 1 << 20).await;
    assert!(finish_list(start_list(&sender).await, 0).await.1 > VALUE_BYTES);
}

/// A list that has begun in one group ends in another, with the keys of its revision.
#[tokio::test(flavor = "multi_thread")]
async fn a_list_outlasts_a_shard_move() {
    let etcd = EtcdCluster::start(tests::Shape { groups: 2, ..one_node() }).await;
    fill(&etcd, 6).await;
    let topology = etcd.cluster.patient_client().await.cluster().await.expect("it answers");
    let shard = u64::from(topology.shard_of(b"{etcd}").0);
    let sender = connect(&etcd.node(1), 64 << 10).await;
    let body = start_list(&sender).await;
    assert_eq!(call(&sender, "/etcdserverpb.KV/DeleteRange", frame(PREFIX)).await, (0, String::new()));
    etcd.cluster.move_shard(shard, 3 - etcd.cluster.owner(shard).await).await;
    let listed = RangeResponse::decode(finish_list(body, 7 * VALUE_BYTES).await.0).expect("it is valid");
    assert!(listed.kvs.into_iter().map(|kv| kv.value).eq((0..6_u8).map(|n| vec![n; VALUE_BYTES])));
}

/// A watcher beyond the limit gets the code on which clients resume, and the name of the setting.
#[tokio::test(flavor = "multi_thread")]
async fn a_refused_watcher_may_retry() {
    let etcd = EtcdCluster::start(one_node().with(&["services.etcd.watch_bytes_max=100"])).await;
    let sender = connect(&etcd.node(1), 64 << 10).await;
    let (code, message) = call(&sender, "/etcdserverpb.Watch/Watch", frame(b"\x0a\x03\x0a\x01k")).await;
    assert!(code == 14 && message.contains("watch_bytes_max"), "{code} {message}");
    until("the log names the client and the limit", async || {
        let log = etcd.cluster.nodes()[0].log();
        log.contains("of a stream from 127.") && log.contains("watch_bytes_max is 100")
    })
    .await;
}
