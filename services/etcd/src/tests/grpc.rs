//! What no gRPC library would send, and requests that share their calls into the node.

use super::start;
use crate::messages::{PutRequest, PutResponse, RangeRequest, RangeResponse};
use embedded_node::grpc::{call, connect, frame, send_head, send_unless_reset, unary};
use futures_util::future::join_all;
use h2::Reason;
use prost::Message;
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

/// Each request of a turn gets its own response or error, also if there are more than the turns hold, and if its value is too large
/// for a turn.
#[tokio::test(flavor = "multi_thread")]
async fn requests_of_a_turn_get_their_own_responses() {
    const REQUESTS: usize = 700;
    let (_etcd, node) = start(&[]).await;
    let senders = join_all((0..7).map(|_| connect(&node.address))).await;
    let value = |at: usize| at.to_string().repeat(if at % 100 == 1 { 30_000 } else { 1 });
    let has_unknown_lease = |at: usize| at.is_multiple_of(9);
    let put = async |at: usize| {
        let (key, value, lease) = (format!("k{at}").into(), value(at).into(), has_unknown_lease(at).into());
        let request =
            PutRequest { key, value, lease, prev_kv: at.is_multiple_of(2), ..PutRequest::default() };
        let response = unary(&senders[at % 7], PUT, None, &request.encode_to_vec()).await;
        response.map(|bytes| PutResponse::decode(&bytes[..]).unwrap().header.unwrap().revision)
    };
    let revisions = join_all((0..REQUESTS).map(put)).await;
    let get = async |at: usize| {
        let request = RangeRequest {
            key: format!("k{at}").into(),
            serializable: at.is_multiple_of(2),
            ..RangeRequest::default()
        };
        let response =
            unary(&senders[at % 7], "/etcdserverpb.KV/Range", None, &request.encode_to_vec()).await;
        let found = RangeResponse::decode(&response.unwrap()[..]).unwrap().kvs.pop();
        found.map(|kv| (kv.value, kv.mod_revision))
    };
    for (at, (written, found)) in
        revisions.into_iter().zip(join_all((0..REQUESTS).map(get)).await).enumerate()
    {
        assert_eq!(
            written.as_ref().err().map(|(code, _)| *code),
            has_unknown_lease(at).then_some(5),
            "k{at}"
        );
        assert!(found == written.ok().map(|revision| (value(at).into(), revision)), "k{at}");
    }
    let page = node.http("GET /metrics", "").await.1;
    let sample =
        |name| page.lines().find_map(|line| line.strip_prefix(name)?.trim().parse::<u64>().ok()).unwrap();
    assert!(sample("flotilla_etcd_shared_requests_total") > sample("flotilla_etcd_shared_calls_total"));
}
