//! What no gRPC library would send.

use super::cluster::EtcdCluster;
use crate::support::{in_time, send_unless_reset};
use bytes::Bytes;
use h2::client::{ResponseFuture, SendRequest};
use h2::{Reason, SendStream};
use hyper::Request;
use std::future::poll_fn;
use tokio::net::TcpStream;

const PUT: &str = "/etcdserverpb.KV/Put";

async fn send_head(sender: &SendRequest<Bytes>, path: &str) -> (ResponseFuture, SendStream<Bytes>) {
    let head = Request::post(format!("http://127.0.0.1{path}")).header("content-type", "application/grpc");
    let mut sender = sender.clone().ready().await.expect("the connection is open");
    sender.send_request(head.body(()).expect("it is valid"), false).expect("it is open")
}

pub async fn start_call(sender: &SendRequest<Bytes>, path: &str, body: Vec<u8>) -> ResponseFuture {
    let (response, mut request) = send_head(sender, path).await;
    send_unless_reset(&mut request, body.into(), true);
    response
}

/// Returns the status and its message.
pub async fn call(sender: &SendRequest<Bytes>, path: &str, body: Vec<u8>) -> (u8, String) {
    let response = start_call(sender, path, body).await;
    let (head, mut body) = in_time(response).await.expect("a response").into_parts();
    let mut trailers = head.headers;
    if !trailers.contains_key("grpc-status") {
        while body.data().await.is_some() {}
        trailers = body.trailers().await.expect("it ends well").expect("a status");
    }
    let text = |name| trailers.get(name).map_or("", |value| value.to_str().expect("text")).to_owned();
    (text("grpc-status").parse().expect("a number"), text("grpc-message"))
}

pub fn frame(message: &[u8]) -> Vec<u8> {
    [&[0][..], &(message.len() as u32).to_be_bytes(), message].concat()
}

/// Each malformed call gets its status, and the connection goes on serving.
#[tokio::test(flavor = "multi_thread")]
async fn malformed_calls_fail_alone() {
    let (_etcd, node) = EtcdCluster::start_one().await;
    let socket = TcpStream::connect(&node.address).await.expect("it listens");
    let (sender, connection) = h2::client::handshake(socket).await.expect("it speaks HTTP/2");
    common::task::spawn(connection);
    let put = frame(b"\x0a\x01k\x12\x01v");

    // The status also arrives if the node resets the stream before the client sends its message.
    let (response, mut request) = send_head(&sender, "/etcdserverpb.KV/RangeStream").await;
    let reason = in_time(poll_fn(|context| request.poll_reset(context))).await;
    assert_eq!(reason.expect("the connection is open"), Reason::NO_ERROR);
    send_unless_reset(&mut request, put.clone().into(), true);
    assert_eq!(in_time(response).await.expect("a response").headers()["grpc-status"], "12");

    for (path, body, code, text) in [
        ("/etcdserverpb.KV/RangeStream", put.clone(), 12, "unknown method"),
        ("/etcdserverpb.Maintenance/Snapshot", frame(b""), 12, "flotilla backup"),
        (PUT, [&[1], &put[1..]].concat(), 12, "compressed"),
        (PUT, put[..7].to_vec(), 3, "unexpected EOF"),
        (PUT, Vec::new(), 13, "no request"),
        (PUT, frame(b"\x0a\x7fk"), 13, "error unmarshalling request"),
        (PUT, vec![0, 0, 0x30, 0, 0], 8, "larger than max (3145728 vs. 2097152)"),
        ("/etcdserverpb.KV/Txn", frame(&b"\x12\x00".repeat(100_000)), 3, "too many operations"),
        (PUT, put, 0, ""),
    ] {
        let (status, message) = call(&sender, path, body).await;
        assert!(status == code && message.contains(text), "{status} {message}, expected {code} {text}");
    }
    assert_eq!(node.read_all().await["kvs"][0]["version"], 1);
}
