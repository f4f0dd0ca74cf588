//! Requests to `/v1/services/chunks`. All are idempotent and any node serves them, so a failed one is repeated at the next node.

use super::connector::Context;
use crate::error::{Error, Result};
use bytes::Bytes;
use client::any_node::FailureKind::{Refused, Unavailable, Unreachable};
use client::any_node::{
    AnyNode, FailedRound, NodeFailure, RetryPolicy, format_error_chain, is_transient_status,
};
use client::{Client, Credentials};
use common::terminal_escape::escape_line;
use proto::ProblemCode;
use reqwest::{Method, StatusCode};
use serde_json::Value;
use service_host::chunks::{Blob, BlobId, CHUNK_BYTES};
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

/// How many chunks, and about how many bytes, a command transfers at once.
pub(crate) const BATCH_CHUNKS_MAX: usize = 32;
pub(crate) const BATCH_BYTES_MAX: usize = 4 * CHUNK_BYTES;

/// The timeouts of one attempt.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(2);
const ATTEMPT_TIMEOUT: Duration = Duration::from_secs(60);

/// How long to keep trying once every node has failed: enough for an election or a node's restart.
const RETRY_TIME: Duration = Duration::from_secs(15);

/// A client for the chunks of one cluster.
pub(crate) struct ChunkClient {
    http: reqwest::Client,
    credentials: Credentials,
    nodes: AnyNode,
    /// Whether a chunk whose nodes are down counts as lost.
    skips_unavailable: bool,
    /// Whether one did. Those nodes have had their time then, and later reads do not wait for them again.
    has_skipped: AtomicBool,
}

impl ChunkClient {
    pub(crate) async fn new(client: &Client, context: &Context) -> Result<Self> {
        let credentials = context.connector.client_config(ATTEMPT_TIMEOUT)?.credentials;
        let nodes = context.node_addresses(client.cluster().await?)?;
        let http = credentials.http().connect_timeout(CONNECT_TIMEOUT).timeout(ATTEMPT_TIMEOUT).build();
        let http = http.map_err(|error| Error::Failed(format!("cannot make HTTP requests: {error}")))?;
        let nodes = context.connector.ready_node_first(&http, nodes, CONNECT_TIMEOUT).await;
        Ok(Self {
            http,
            credentials,
            nodes: AnyNode::new(nodes),
            skips_unavailable: false,
            has_skipped: AtomicBool::new(false),
        })
    }

    /// Sets whether a chunk whose nodes are down counts as lost.
    pub(crate) fn skipping_unavailable(self, skips_unavailable: bool) -> Self {
        Self { skips_unavailable, ..self }
    }

    /// One whole chunk of `blob`; `None` if the cluster has lost it.
    pub(crate) async fn read_chunk(&self, blob: Blob, number: u32) -> Result<Option<Bytes>, String> {
        let path = format!("blobs/{}/{number}?length={}", blob.id, blob.length);
        let Some(data) = self.send(Method::GET, &path, Bytes::new()).await? else { return Ok(None) };
        let range = blob.chunk_range(number);
        match data.len() as u64 == range.end - range.start {
            true => Ok(Some(data)),
            false => Err(format!("the node sent {} bytes, not {}", data.len(), range.end - range.start)),
        }
    }

    /// Stores one chunk durably. The blob's record must exist.
    pub(crate) async fn restore_chunk(&self, blob: BlobId, number: u32, data: Bytes) -> Result<()> {
        let sent = self.send(Method::PUT, &format!("blobs/{blob}/{number}"), data).await;
        sent.map(drop)
            .map_err(|why| Error::Failed(format!("cannot restore chunk {number} of blob {blob}: {why}")))
    }

    /// Keeps the chunks of deleted files for `ttl`; zero ends the hold.
    pub(crate) async fn hold_collection(&self, holder: &str, ttl: Duration) -> Result<(), String> {
        self.send(Method::PUT, &format!("holds/{holder}?ttl={}", ttl.as_millis()), Bytes::new())
            .await
            .map(drop)
    }

    /// `None` if all nodes that answer a read say that its chunk is lost.
    async fn send(&self, method: Method, path: &str, body: Bytes) -> Result<Option<Bytes>, String> {
        let is_lost = |round: &FailedRound| round.any(Refused) && !round.any(Unavailable);
        let attempt = |node| self.send_to(node, method.clone(), path, body.clone());
        let policy = if self.has_skipped.load(Ordering::Relaxed) {
            RetryPolicy::ONE_ROUND
        } else {
            RetryPolicy::lasting(RETRY_TIME)
        };
        match self.nodes.request(policy.unless(is_lost), attempt).await {
            Ok(answer) => answer.map(Some),
            Err(round) if is_lost(&round) => Ok(None),
            Err(round) if self.skips_unavailable && method == Method::GET && round.any(Unavailable) => {
                self.has_skipped.store(true, Ordering::Relaxed);
                Ok(None)
            }
            Err(round) => Err(round.to_string()),
        }
    }

    /// The inner error is one that every node would give.
    async fn send_to(
        &self,
        node: &str,
        method: Method,
        path: &str,
        body: Bytes,
    ) -> Result<Result<Bytes, String>, NodeFailure> {
        let url = self.credentials.url(node, &format!("/v1/services/chunks/{path}"));
        let lost = |error| Unreachable.because(format_error_chain(error));
        let response = self.http.request(method.clone(), url).body(body).send().await.map_err(lost)?;
        let status = response.status();
        if status == StatusCode::NO_CONTENT {
            return Ok(Ok(Bytes::new()));
        }
        if response.content_length().is_none_or(|length| length > CHUNK_BYTES as u64) {
            return Err(Unavailable.because(format!("answered {status} with too long a body")));
        }
        let body = response.bytes().await.map_err(lost)?;
        if status.is_success() {
            return Ok(Ok(body));
        }
        let problem: Value = serde_json::from_slice(&body).unwrap_or_default();
        let why = format!("answered {status}: {}", escape_line(problem["detail"].as_str().unwrap_or("")));
        match status.as_u16() {
            // Every node has denied having the chunk.
            _ if method == Method::GET
                && problem["code"].as_str().and_then(ProblemCode::from_name)
                    == Some(ProblemCode::Internal) =>
            {
                Err(Refused.because(why))
            }
            status if is_transient_status(status) => Err(Unavailable.because(why)),
            _ => Ok(Err(format!("{node} {why}"))),
        }
    }
}
