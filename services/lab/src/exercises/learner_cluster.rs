//! The learner's cluster, as the checks of exercises see it.

use client::Client;
use reqwest::{RequestBuilder, StatusCode};
use serde_json::Value;
use service_cli::cause::format_error_chain;
use service_cli::credentials::process_credentials;
use service_cli::escape::escape_line;
use service_cli::{Failure, NodesFlag, readyz};
use std::time::Duration;
use tokio::time::{Instant, sleep};

/// How long one node may take to answer. Exercises pause nodes, so a check must not wait long for them.
const NODE_TIMEOUT: Duration = Duration::from_secs(3);

const READY_POLL_INTERVAL: Duration = Duration::from_millis(200);

pub(super) struct LearnerCluster {
    pub(super) client: Client,
    http: reqwest::Client,
    /// Each node's HTTP address.
    addresses: Vec<String>,
    /// For one request. The client waits a fifth of it for a paused node.
    timeout: Duration,
}

impl LearnerCluster {
    pub(super) async fn connect(timeout: Duration) -> Result<Self, Failure> {
        let client = NodesFlag::default().connect_with_timeout(timeout).await?;
        let addresses = client.cluster().await?.nodes.into_iter().map(|node| node.http).collect();
        Ok(Self { client, http: readyz::http_client()?, addresses, timeout })
    }

    /// A key's value as text.
    pub(super) async fn text(&self, key: &str) -> Result<Option<String>, Failure> {
        Ok(self.client.get(key).await?.map(|value| String::from_utf8_lossy(&value.bytes).into_owned()))
    }

    /// The JSON at `path`, or null if the learner has not created the thing yet.
    pub(super) async fn json(&self, path: &str) -> Result<Value, Failure> {
        match send_within(self.timeout, self.http.get(self.url_at_ready_node(path).await?)).await? {
            (StatusCode::OK, body) => serde_json::from_str(&body).map_err(Failure::from_error),
            (StatusCode::NOT_FOUND, _) => Ok(Value::Null),
            (_, body) => Err(Failure::Failed(format!("cannot read {path}: {}", problem_detail(&body)))),
        }
    }

    /// Each node's own answer at `path`; `None` for a node that gives none.
    pub(super) async fn ask_each_node(&self, path: &str) -> Vec<Option<(StatusCode, String)>> {
        let answers = self.addresses.iter().map(async |address| {
            send(self.http.get(process_credentials().url(address, path)).timeout(NODE_TIMEOUT)).await.ok()
        });
        futures_util::future::join_all(answers).await
    }

    /// Posts once, with one header, to a node that is ready.
    pub(super) async fn post(
        &self,
        path: &str,
        (name, value): (&str, &str),
        body: &str,
    ) -> Result<(StatusCode, String), Failure> {
        let request = self.http.post(self.url_at_ready_node(path).await?);
        send_within(self.timeout, request.header(name, value).body(body.to_owned())).await
    }

    /// An earlier exercise may have left a node paused or cut off, and during an election none is ready.
    async fn url_at_ready_node(&self, path: &str) -> Result<String, Failure> {
        let deadline = Instant::now() + self.timeout;
        loop {
            let answers = self.ask_each_node("/readyz").await;
            match answers.iter().position(|answer| matches!(answer, Some((StatusCode::OK, _)))) {
                Some(ready) => return Ok(process_credentials().url(&self.addresses[ready], path)),
                None if Instant::now() < deadline => sleep(READY_POLL_INTERVAL).await,
                None => return Err(Failure::from_error("no node is ready; `flotilla status` says why")),
            }
        }
    }
}

/// The sentence in a node's error response.
pub(super) fn problem_detail(body: &str) -> String {
    let problem: Value = serde_json::from_str(body).unwrap_or_default();
    escape_line(problem["detail"].as_str().unwrap_or(body))
}

async fn send_within(timeout: Duration, request: RequestBuilder) -> Result<(StatusCode, String), Failure> {
    send(request.timeout(timeout)).await.map_err(|error| Failure::from_error(format_error_chain(error)))
}

async fn send(request: RequestBuilder) -> reqwest::Result<(StatusCode, String)> {
    let response = request.send().await?;
    Ok((response.status(), response.text().await?))
}
