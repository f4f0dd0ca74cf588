//! Streams of events and WebSockets, as proxies and browsers use them.

use crate::support::{MessagingCluster, in_time};
use reqwest::Response;
use serde_json::json;
use tests::eventually;

async fn open(nodes: &MessagingCluster, path: &str, last_event_id: &str) -> Response {
    let line = format!("GET {path}");
    eventually(&format!("{path} is served"), async || {
        let response = nodes.api().request(&line).header("last-event-id", last_event_id).send().await.ok()?;
        (!response.status().is_server_error()).then_some(response)
    })
    .await
}

/// The ids of a stream's next `count` events.
async fn ids(stream: &mut Response, count: usize) -> Vec<String> {
    let mut text = String::new();
    while text.matches("id: ").count() < count || !text.ends_with("\n\n") {
        let chunk = in_time(stream.chunk()).await.expect("no error");
        text.push_str(&String::from_utf8_lossy(&chunk.expect("the stream is open")));
    }
    text.lines().filter_map(|line| line.strip_prefix("id: ")).map(str::to_owned).collect()
}

/// An `EventSource` that reconnects to a persistent topic gets each message once: also if its URL has a `from`, if it has
/// received nothing but `ready`, and if its id is from a longer log.
#[tokio::test(flavor = "multi_thread")]
async fn an_event_source_resumes() {
    const EVENTS: &str = "/v1/pubsub/events?topic=bills";
    let nodes = MessagingCluster::start(1).await;
    nodes.keep("bills", json!({})).await;
    let mut publisher = nodes.pubsub(1).await;
    let mut publish = async || assert!(publisher.ask("PUB bills a").await.starts_with("OK"));
    publish().await;
    assert_eq!(ids(&mut open(&nodes, EVENTS, "").await, 1).await, ["1"]);
    publish().await;
    publish().await;
    assert_eq!(ids(&mut open(&nodes, EVENTS, "1").await, 3).await, ["1", "2", "3"]);
    assert_eq!(ids(&mut open(&nodes, &format!("{EVENTS}&from=1"), "2").await, 2).await, ["2", "3"]);
    let mut ahead = open(&nodes, EVENTS, "900").await;
    publish().await;
    assert_eq!(ids(&mut ahead, 2).await, ["3", "4"]);
    assert_eq!(open(&nodes, EVENTS, "last").await.status(), 400);
}

/// Every stream tells nginx not to buffer it. When the node shuts down, WebSockets close with 1001 in whichever state they are.
#[tokio::test(flavor = "multi_thread")]
async fn streams_are_unbuffered_and_sockets_close_in_order() {
    let mut nodes = MessagingCluster::start(1).await;
    for path in ["/v1/watch?prefix=a", "/v1/pubsub/events?topic=a", "/console/live?at=/"] {
        let stream = open(&nodes, path, "").await;
        assert_eq!(stream.headers()["content-type"], "text/event-stream", "{path}");
        assert_eq!(stream.headers()["x-accel-buffering"], "no", "{path}");
    }
    let mut sockets = Vec::new();
    for path in ["/v1/pubsub/socket", "/v1/pubsub/socket", "/v1/chat/socket", "/v1/chat/socket"] {
        sockets.push(nodes.socket(1, path).await);
    }
    let mut responder = nodes.pubsub(1).await;
    assert!(responder.ask("SUB slow").await.starts_with("OK"));
    sockets[0].send_json(json!({"req": "slow", "wait": 50_000})).await;
    responder.line_with("slow").await;
    sockets[2].send_json(json!({"do": "hello", "nick": "ann"})).await;
    sockets[2].json_with("welcome").await;

    assert!(nodes.cluster.node(1).stop().await.success());
    for socket in &mut sockets {
        assert_eq!(socket.close_code().await, 1001);
    }
}
