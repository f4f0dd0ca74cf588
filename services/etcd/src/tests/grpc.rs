//! What no gRPC library would send.

use super::start;
use embedded_node::grpc::{call, connect, frame, send_head, send_unless_reset};
use h2::Reason;
use std::future::poll_fn;
use test_support::in_time;

const PUT: &str = "/etcdserverpb.KV/Put";

/// Each malformed call gets its status, and the connection goes on serving.
#[tokio::test(flavor = "multi_thread")]
async fn malformed_calls_fail_alone() {
    let (_etcd, node) = start(&[]).await;
    let sender = connect(&node.address).await;
    let put = frame(b"\x0a\x01k\x12\x01v");

    // The status also arrives if the node resets the stream before the client sends its message.
    let (response, mut request) = send_head(&sender, "/etcdserverpb.KV/RangeStream", None).await;
    let reason = in_time(poll_fn(|context| request.poll_reset(context))).await;
    assert_eq!(reason.expect("the connection is open"), Reason::NO_ERROR);
    send_unless_reset(&mut request, put.clone().into(), true);
    assert_eq!(in_time(response).await.expect("a response").headers()["grpc-status"], "12");

    for (path, body, code, text) in [
        ("/etcdserverpb.KV/RangeStream", put.clone(), 12, "unknown method"),
        ("/etcdserverpb.Maintenance/Snapshot", frame(b""), 12, "flotilla etcd export"),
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
