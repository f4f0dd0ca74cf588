//! What the Rust client does when the reply to a published message is lost.

use crate::support::MessagingCluster;
use client::{Client, Config, Error, Http, Request, Response, Transport, TransportError};
use futures_util::future::{BoxFuture, join_all};
use serde_json::json;
use std::sync::Arc;
use tests::{TEST_TIMEOUT, eventually};

/// Loses the reply to each message's first attempt.
#[derive(Debug)]
struct FirstReplyDropper(Http);

impl Transport for FirstReplyDropper {
    fn send<'a>(&'a self, request: Request<'a>) -> BoxFuture<'a, Result<Response, TransportError>> {
        let is_lost = request.path.starts_with("/v1/pubsub/") && !request.path.contains("retry=true");
        Box::pin(async move {
            let response = self.0.send(request).await?;
            if is_lost { Err(TransportError::NoAnswer("the connection broke".into())) } else { Ok(response) }
        })
    }
}

/// A persistent topic stores each message once, with or without a stamp. A live topic gets none twice.
#[tokio::test(flavor = "multi_thread")]
async fn a_retried_message_is_stored_once() {
    let nodes = MessagingCluster::start(1).await;
    nodes.keep("orders", json!({})).await;
    let transport = Arc::new(FirstReplyDropper(Http::new(&Config::default()).unwrap()));
    let builder = || Client::builder().seeds(nodes.cluster.seeds()).deadline(TEST_TIMEOUT);
    let direct = builder().connect().await.unwrap();
    eventually("the cluster keeps receipts", async || {
        let view = direct.get_from_any_node("/v1/cluster").await.ok()?;
        String::from_utf8_lossy(&view).contains("receipts").then_some(())
    })
    .await;
    let client = builder().transport(transport).connect().await.unwrap();
    let mut numbers: Vec<u64> = Vec::new();
    for stamp in ["a", "b"] {
        let sent =
            join_all([None, None, Some(stamp)].map(|stamp| client.publish("orders", "m", stamp))).await;
        numbers.extend(sent.into_iter().map(|published| published.unwrap().number.unwrap()));
    }
    numbers.sort_unstable();
    assert_eq!(numbers, [1, 2, 3, 4, 5, 6]);
    assert!(matches!(client.publish("live", "m", None).await, Err(Error::Indeterminate { .. })));
}
