//! Kafka, topics, pub/sub and the chat.

use super::connector::{CrowdSocket, open_socket, wait_for_reply};
use super::driver::{CrowdCluster, TargetNode, reconnect_all};
use super::http_clients::resume_all;
use super::payload::{
    ITEM_BYTES, ITEMS, PAYLOAD_BYTES, PayloadCounter, SMALL_ITEM_BYTES, SMALL_ITEMS, filler,
};
use crate::support::kafka::{fetch_request, fetch_result};
use crate::support::{Connection, WebSocket};
use bytes::Bytes;
use serde_json::{Value, json};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;

/// The payload is one record, since a fetch may end after any batch.
async fn start_with_topic(service: Option<&str>) -> CrowdCluster {
    let nodes = CrowdCluster::start(TargetNode::Single, service).await;
    nodes.api.retry("POST /v1/topics", json!({"name": "big", "partitions": 1})).await;
    nodes.api.call("POST /v1/topics/big/records", filler(PAYLOAD_BYTES)).await;
    nodes
}

/// Every Kafka consumer gets the record with its first fetch.
#[tokio::test(flavor = "multi_thread")]
async fn all_fetch_from_kafka() {
    let nodes = start_with_topic(Some("kafka")).await;
    // The default sizes of Java's consumer.
    let request = fetch_request("big", [60_000, 1, 50 << 20], &[(0, 1 << 20)]).frame(1, 4, 7);
    let fetch = async |mut socket: TcpStream| {
        socket.write_all(&request).await.expect("the connection is open");
        let mut response = vec![0; socket.read_u32().await.expect("a response") as usize];
        socket.read_exact(&mut response).await.expect("a whole response");
        let (response, mut counter) = (Bytes::from(response), PayloadCounter::WHOLE);
        assert_eq!(fetch_result(response.slice(4..)), [Ok(vec![0])]);
        counter.count(&response);
        counter.assert_complete(&response);
    };
    let sockets = reconnect_all(async |_| open_socket(&nodes.address).await).await;
    nodes.serve("fetch", sockets, fetch).await;
}

/// Every client that follows a topic over HTTP gets its record.
#[tokio::test(flavor = "multi_thread")]
async fn all_follow_a_topic() {
    resume_all(&start_with_topic(None).await, "/v1/topics/big/events?from=start").await;
}

/// Every subscriber of a persistent topic gets the message that it has missed.
#[tokio::test(flavor = "multi_thread")]
async fn all_resume_a_persistent_subscription() {
    resume_all(&start_with_topic(Some("pubsub")).await, "/v1/pubsub/events?topic=big&from=1").await;
}

/// Every subscriber of a live topic gets all messages.
#[tokio::test(flavor = "multi_thread")]
async fn all_subscribe_to_a_live_topic() {
    let nodes = CrowdCluster::start(TargetNode::Single, Some("pubsub")).await;
    let subscribers = reconnect_all(async |_| {
        let mut subscriber = nodes.connector.open_lines(&nodes.address).await;
        assert_eq!(subscriber.ask("SUB big").await, "OK");
        subscriber
    })
    .await;
    let expected = format!("MSG big {}", filler(ITEM_BYTES));
    let read = async |mut subscriber: Connection<CrowdSocket>| {
        for _ in 0..ITEMS {
            wait_for_reply(&mut subscriber).await;
            let line = subscriber.line().await;
            assert!(line == expected, "{line:.200}");
        }
    };
    let publish = async {
        for _ in 0..ITEMS {
            nodes.api.call("POST /v1/pubsub/topics/big", filler(ITEM_BYTES)).await;
        }
    };
    tokio::join!(nodes.serve("SUB", subscribers, read), publish);
}

/// The next object that has `field`; panics at a refusal. Only the step has a timeout, since a user may queue behind all others.
async fn next_chat_object(socket: &mut WebSocket, field: &str) -> Value {
    loop {
        let (_, payload) = socket.frame().await;
        // Pings, and the many long lists of members.
        if payload.is_empty() || payload.starts_with(br#"{"here":"#) {
            continue;
        }
        let object: Value = serde_json::from_slice(&payload)
            .unwrap_or_else(|_| panic!("not JSON: {}", payload.escape_ascii()));
        assert!(object.get("error").is_none(), "{object}");
        if object.get(field).is_some() {
            return object;
        }
    }
}

/// Every user who rejoins a chat room gets its whole history.
#[tokio::test(flavor = "multi_thread")]
async fn all_rejoin_a_chat_room() {
    /// What a user may send without a pause.
    const BURST: usize = 10;
    let (nodes, text) =
        (CrowdCluster::start(TargetNode::Single, Some("chat")).await, filler(SMALL_ITEM_BYTES));
    for author in 0..SMALL_ITEMS / BURST {
        let mut connection = Connection::open(&nodes.address).await;
        connection.send(&format!("author{author}")).await;
        for _ in 0..BURST {
            connection.send(&text).await;
            connection.line_with(&format!("<author{author}>")).await;
        }
    }
    let users = reconnect_all(async |user| {
        let mut socket = WebSocket::open(&nodes.api_address, "/v1/chat/socket").await;
        socket.send_json(json!({"do": "hello", "nick": format!("user{user}"), "secret": "s"})).await;
        next_chat_object(&mut socket, "welcome").await;
        socket
    })
    .await;
    let rejoin = async |mut socket: WebSocket| {
        socket.send_json(json!({"do": "join", "room": "lobby", "after": 0})).await;
        for number in 1..=SMALL_ITEMS {
            let event = next_chat_object(&mut socket, "text").await;
            assert!(event["number"] == number && event["text"] == text, "{:.200}", event.to_string());
        }
    };
    nodes.serve("join", users, rejoin).await;
}
