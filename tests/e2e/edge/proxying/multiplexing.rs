//! Requests of different clients on shared connections to an HTTP/2 backend.

use super::peers::{TestBalancer, response, routed};
use crate::support::{TcpServer, in_time};
use bytes::Bytes;
use serde_json::{Map, json};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering::SeqCst};
use tokio::net::TcpStream;

/// The backend's stream limit.
const STREAMS_MAX: u32 = 8;

/// Answers a GET with more data than a stream's window holds and never ends it; answers other methods with `ok`.
async fn serve(stream: TcpStream) {
    let handshake = h2::server::Builder::new().max_concurrent_streams(STREAMS_MAX).handshake(stream);
    let (mut connection, mut open) = (handshake.await.expect("HTTP/2"), Vec::new());
    while let Some(Ok((request, mut responder))) = connection.accept().await {
        let mut body = responder.send_response(response(200), false).expect("open");
        if request.method() == "GET" {
            body.send_data(Bytes::from(vec![0; 3 << 20]), false).expect("open");
            open.push(body);
        } else {
            body.send_data(Bytes::from("ok"), true).expect("open");
        }
    }
}

/// Clients that do not read their responses hold up no other request, by the connection's window or by the backend's stream
/// limit. The balancer opens a second connection only when the first is full.
#[tokio::test(flavor = "multi_thread")]
async fn stalled_streams_hold_up_no_other_request() {
    let (front, connections) = (TestBalancer::start().await, Arc::new(AtomicUsize::new(0)));
    let accepted = connections.clone();
    let backend = TcpServer::start(move |stream| {
        accepted.fetch_add(1, SeqCst);
        serve(stream)
    })
    .await;
    let pool = json!({"backends": {&backend.address: 1}, "http2": true});
    front.configure(routed(Map::from_iter([("a".to_owned(), pool)]))).await;
    let mut stalled = Vec::new();
    for count in 1..=STREAMS_MAX {
        let (response, request) = front.send_http2("GET", "a", false).await;
        let mut body = in_time(response).await.expect("a response").into_body();
        in_time(body.data()).await.expect("data").expect("open");
        stalled.push((request, body));
        assert!(in_time(front.ask("DELETE", "a", "", "")).await.contains("\r\nok\r\n"), "{count} stalled");
        assert_eq!(connections.load(SeqCst), if count < STREAMS_MAX { 1 } else { 2 });
    }
}
