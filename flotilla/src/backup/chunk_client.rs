//! Requests to `/v1/services/chunks`. All are idempotent and any node serves them, so a failed one is repeated at the next node.

use bytes::Bytes;
use client::Client;
use reqwest::{Method, StatusCode};
use serde_json::Value;
use service_cli::cause::format_error_chain;
use service_cli::escape::escape_line;
use service_cli::{Failure, NodesFlag, credentials};
use service_host::chunks::{Blob, BlobId, CHUNK_BYTES};
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;
use tokio::time::{Instant, sleep};

/// How many chunks, and about how many bytes, a command transfers at once.
pub(crate) const BATCH_CHUNKS_MAX: usize = 32;
pub(crate) const BATCH_BYTES_MAX: usize = 4 * CHUNK_BYTES;

/// The timeouts of one attempt.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(2);
const ATTEMPT_TIMEOUT: Duration = Duration::from_secs(60);

/// How long to keep trying once every node has failed: enough for an election or a node's restart.
const RETRY_TIME: Duration = Duration::from_secs(15);
const RETRY_DELAY: Duration = Duration::from_millis(250);

/// A client for the chunks of one cluster.
pub(crate) struct ChunkClient {
    http: reqwest::Client,
    /// Those named on the command line first, since the others may be unreachable from here.
    nodes: Vec<String>,
    /// The index of the node that answered last.
    preferred: AtomicUsize,
}

enum AttemptFailure {
    /// Another node, or a later attempt, may succeed.
    Transient(String),
    /// The node could not be reached.
    Unanswered(String),
    /// The node has failed, which for a read means that every node has denied having the chunk.
    Internal(String),
    Permanent(String),
}

impl ChunkClient {
    pub(crate) async fn new(client: &Client, named: &NodesFlag) -> Result<Self, Failure> {
        let mut nodes = named.seed_addresses()?;
        let others = client.cluster().await?.nodes.into_iter().map(|node| node.http);
        nodes.extend(others.filter(|node| !nodes.contains(node)).collect::<Vec<_>>());
        let http = credentials::process_credentials().http();
        let http = http.connect_timeout(CONNECT_TIMEOUT).timeout(ATTEMPT_TIMEOUT).build();
        let http = http.map_err(|error| Failure::Failed(format!("cannot make HTTP requests: {error}")))?;
        let nodes = crate::admin::ready_node_first(&http, nodes, CONNECT_TIMEOUT).await;
        Ok(Self { http, nodes, preferred: AtomicUsize::new(0) })
    }

    /// One whole chunk of `blob`; `None` if the cluster has lost it.
    pub(super) async fn read_chunk(&self, blob: Blob, number: u32) -> Result<Option<Bytes>, String> {
        let path = format!("blobs/{}/{number}?length={}", blob.id, blob.length);
        let Some(data) = self.send(Method::GET, &path, Bytes::new()).await? else { return Ok(None) };
        let range = blob.chunk_range(number);
        match data.len() as u64 == range.end - range.start {
            true => Ok(Some(data)),
            false => Err(format!("the node sent {} bytes, not {}", data.len(), range.end - range.start)),
        }
    }

    /// Stores one chunk durably. The blob's record must exist.
    pub(crate) async fn restore_chunk(&self, blob: BlobId, number: u32, data: Bytes) -> Result<(), String> {
        self.send(Method::PUT, &format!("blobs/{blob}/{number}"), data).await.map(drop)
    }

    /// Keeps the chunks of deleted files for `ttl`; zero ends the hold.
    pub(super) async fn hold_collection(&self, holder: &str, ttl: Duration) -> Result<(), String> {
        self.send(Method::PUT, &format!("holds/{holder}?ttl={}", ttl.as_millis()), Bytes::new())
            .await
            .map(drop)
    }

    /// `None` if all nodes that answer a read say that its chunk is lost.
    async fn send(&self, method: Method, path: &str, body: Bytes) -> Result<Option<Bytes>, String> {
        let (first, until) = (self.preferred.load(Ordering::Relaxed), Instant::now() + RETRY_TIME);
        loop {
            // A node's answer explains more than another node's refused connection.
            let (mut internal, mut transient, mut unanswered) = (None, None, None);
            for at in (first..self.nodes.len()).chain(0..first) {
                match self.send_to(&self.nodes[at], method.clone(), path, body.clone()).await {
                    Ok(data) => {
                        self.preferred.store(at, Ordering::Relaxed);
                        return Ok(Some(data));
                    }
                    Err(AttemptFailure::Permanent(why)) => return Err(why),
                    Err(AttemptFailure::Internal(why)) => internal = internal.or(Some(why)),
                    Err(AttemptFailure::Transient(why)) => transient = transient.or(Some(why)),
                    Err(AttemptFailure::Unanswered(why)) => unanswered = unanswered.or(Some(why)),
                }
            }
            if method == Method::GET && internal.is_some() && transient.is_none() {
                return Ok(None);
            }
            let reason = transient.or(internal).or(unanswered);
            if Instant::now() >= until {
                return Err(reason.unwrap_or_else(|| "no node is known".to_owned()));
            }
            sleep(RETRY_DELAY).await;
        }
    }

    async fn send_to(
        &self,
        node: &str,
        method: Method,
        path: &str,
        body: Bytes,
    ) -> Result<Bytes, AttemptFailure> {
        let url = credentials::process_credentials().url(node, &format!("/v1/services/chunks/{path}"));
        let lost = |error| AttemptFailure::Unanswered(format!("{node}: {}", format_error_chain(error)));
        let response = self.http.request(method, url).body(body).send().await.map_err(lost)?;
        let status = response.status();
        if status == StatusCode::NO_CONTENT {
            return Ok(Bytes::new());
        }
        if response.content_length().is_none_or(|length| length > CHUNK_BYTES as u64) {
            return Err(AttemptFailure::Transient(format!("{node} answered {status} with too long a body")));
        }
        let body = response.bytes().await.map_err(lost)?;
        if status.is_success() {
            return Ok(body);
        }
        let problem: Value = serde_json::from_slice(&body).unwrap_or_default();
        let why =
            format!("{node} answered {status}: {}", escape_line(problem["detail"].as_str().unwrap_or("")));
        Err(match status {
            _ if problem["code"] == "internal" => AttemptFailure::Internal(why),
            StatusCode::INSUFFICIENT_STORAGE => AttemptFailure::Permanent(why),
            StatusCode::REQUEST_TIMEOUT | StatusCode::TOO_MANY_REQUESTS => AttemptFailure::Transient(why),
            _ if status.is_server_error() => AttemptFailure::Transient(why),
            _ => AttemptFailure::Permanent(why),
        })
    }
}
