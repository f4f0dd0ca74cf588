//! The chunk lane: its limits do not depend on the configuration, and its callers wait for room.

use super::*;
use crate::transport::{CHUNK_MESSAGE_BYTES_MAX, CallError};
use futures_util::future::join_all;

async fn call(pair: &TestNodePair, service: u8, body: Bytes) -> Result<Bytes, CallError> {
    pair.one.call_on_chunk_lane(NodeId(2), &pair.address.peer, service, body, 60 * SECOND).await
}

/// The largest message passes in both directions under the smallest settings, and a larger one is not sent.
#[tokio::test]
async fn the_largest_message_passes_whatever_the_settings() {
    let config = TransportConfig {
        request_frame_bytes_max: 4 << 10,
        queue_bytes_max: 4 << 10,
        ..TransportConfig::default()
    };
    let pair = TestNodePair::start(TestNetworks::tcp(), config, FakeNode::default()).await;
    let body: Bytes = (0..=250).cycle().take(CHUNK_MESSAGE_BYTES_MAX).collect();
    for body in [body.clone(), Bytes::new(), body.slice(..5), body] {
        assert!(call(&pair, 1, body.clone()).await.unwrap() == body);
    }
    let error = call(&pair, 1, vec![0; CHUNK_MESSAGE_BYTES_MAX + 1].into()).await.unwrap_err();
    assert!(matches!(error, CallError::NotDelivered(_)), "{error:?}");
    assert_eq!(pair.one.stats().request.connects, 0);
}

/// Callers beyond the window wait and then succeed, and meanwhile the request lane answers.
#[tokio::test(start_paused = true)]
async fn callers_wait_for_room() {
    let pair =
        TestNodePair::start(TestNetworks::simulated(), TransportConfig::default(), FakeNode::default()).await;
    let calls = join_all((0..100).map(|_| call(&pair, 2, Bytes::from_static(b"chunk"))));
    let meanwhile = async {
        tokio::time::sleep(5 * SECOND).await;
        assert_eq!(*pair.node.calls.borrow(), 32);
        pair.one.call_peer_service(NodeId(2), &pair.address.peer, 1, Bytes::new(), SECOND).await.unwrap();
        open_gate(&pair.node.call_gate);
    };
    let (replies, ()) = tokio::join!(calls, meanwhile);
    assert!(replies.into_iter().all(|reply| reply.unwrap() == "chunk"));
}

/// Cancelled calls cannot pile up at the receiver, and a later call gets through once they have ended.
#[tokio::test(start_paused = true)]
async fn the_receiver_bounds_cancelled_calls() {
    let pair =
        TestNodePair::start(TestNetworks::simulated(), TransportConfig::default(), FakeNode::default()).await;
    for _ in 0..3 {
        let calls = join_all((0..32).map(|_| call(&pair, 2, Bytes::new())));
        tokio::time::timeout(SECOND, calls).await.unwrap_err();
    }
    assert_eq!(*pair.node.calls.borrow(), 40);
    let release = async {
        tokio::time::sleep(SECOND).await;
        open_gate(&pair.node.call_gate);
    };
    let (reply, ()) = tokio::join!(call(&pair, 1, Bytes::from_static(b"late")), release);
    assert_eq!(reply.unwrap(), "late");
}
