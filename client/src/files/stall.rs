//! Failover for transfers, which may take any time, so that an attempt has no deadline. It ends when no bytes move and the node
//! fails a health check, or when no bytes move for the whole timeout.

use super::attempt::{FileResponse, TransferAttempt, TransferProgress};
use super::error::FileError;
use super::request::FileRequest;
use crate::any_node::FailureKind::{Refused, Unavailable, Unreachable};
use crate::any_node::{AnyNode, NodeFailure, RetryPolicy, format_error_chain, is_transient_status};
use crate::{Credentials, Error, TlsMismatch};
use proto::ProblemCode;
use reqwest::{Method, StatusCode};
use serde_json::Value;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::time::Duration;
use tokio::time::sleep;

/// The largest JSON reply. A page of 1,000 keys that consist of escapes stays below it.
const JSON_BYTES_MAX: u64 = 16 << 20;
/// How many times an attempt is checked for progress within the timeout.
const CHECKS_PER_TIMEOUT: u32 = 6;
/// The slowest link for which we wait. The kernel may still hold much of a body that we have finished writing.
const SEND_BYTES_PER_SECOND_MIN: u64 = 128 << 10;

#[derive(Debug)]
pub(super) struct StallFailover {
    http: reqwest::Client,
    credentials: Credentials,
    /// The given addresses, then those that the cluster advertises. The latter may be unreachable, as behind a tunnel.
    nodes: AnyNode,
    timeout: Duration,
    progress: TransferProgress,
    /// Until a node has answered, a refused connection means that no cluster is there.
    has_connected: bool,
}

/// Why an attempt failed.
enum TransferAttemptError {
    /// No connection could be made.
    Unreachable(String),
    /// The node hangs, is busy or has lost its quorum.
    Unavailable(String),
    /// The node is there, but could not deliver this file.
    Unreadable(String),
    Final(FileError),
}

impl StallFailover {
    /// Asks `seeds` for the addresses of the other nodes.
    pub(super) async fn connect(
        seeds: Vec<String>,
        credentials: Credentials,
        timeout: Duration,
        progress: TransferProgress,
    ) -> Result<Self, FileError> {
        let http = credentials.http().build();
        let http = http.map_err(|error| Error::Config { field: "credentials", reason: error.to_string() })?;
        let mut failover =
            Self { http, credentials, nodes: AnyNode::new(seeds), timeout, progress, has_connected: false };
        let cluster = failover.send(&FileRequest::new(Method::GET, "/v1/cluster".to_owned())).await?;
        let cluster: Value = serde_json::from_slice(&cluster.body).unwrap_or_default();
        for address in
            cluster["nodes"].as_array().into_iter().flatten().filter_map(|node| node["http"].as_str())
        {
            failover.nodes.add(address.to_owned());
        }
        Ok(Self { has_connected: true, ..failover })
    }

    /// Gives up once every node has failed and the timeout has passed.
    pub(super) async fn send(&self, request: &FileRequest) -> Result<FileResponse, FileError> {
        let policy = RetryPolicy::lasting(self.timeout);
        let policy = if self.has_connected { policy } else { policy.unless(|round| round.all(Unreachable)) };
        let is_unreadable = AtomicBool::new(false);
        let served =
            self.nodes.request(policy, |node| self.send_to_node(node, request, &is_unreadable)).await;
        served.map_err(|round| match is_unreadable.load(Relaxed) {
            true => FileError::Unreadable(round),
            false => FileError::Unavailable(round),
        })?
    }

    /// The inner error ends the request.
    async fn send_to_node(
        &self,
        node: &str,
        request: &FileRequest,
        is_unreadable: &AtomicBool,
    ) -> Result<Result<FileResponse, FileError>, NodeFailure> {
        let attempt = TransferAttempt::new(self.progress.clone());
        let send_time = Duration::from_secs(request.body.size() / SEND_BYTES_PER_SECOND_MIN);
        let silence_max = self.timeout.saturating_add(send_time + request.processing_time);
        let result = tokio::select! {
            biased;
            result = self.exchange(node, request, &attempt) => result,
            () = self.wait_for_stall(node, &attempt, silence_max) => {
                Err(TransferAttemptError::Unavailable("no answer in time".to_owned()))
            }
        };
        if let Some(error) = attempt.local_error() {
            return Ok(Err(error));
        }
        match result {
            Ok(response) => Ok(Ok(response)),
            Err(TransferAttemptError::Final(error)) => Ok(Err(error)),
            Err(TransferAttemptError::Unreachable(cause)) => Err(Unreachable.because(cause)),
            Err(TransferAttemptError::Unavailable(cause)) => Err(Unavailable.because(cause)),
            Err(TransferAttemptError::Unreadable(cause)) => {
                is_unreadable.store(true, Relaxed);
                Err(Refused.because(cause))
            }
        }
    }

    async fn exchange(
        &self,
        node: &str,
        request: &FileRequest,
        attempt: &Arc<TransferAttempt>,
    ) -> Result<FileResponse, TransferAttemptError> {
        let response = match attempt.build_request(&self.http, &self.credentials, node, request).send().await
        {
            Ok(response) => response,
            Err(error) => return Err(self.classify_transport_error(node, error).await),
        };
        let status = response.status();
        if !status.is_success() {
            let problem =
                attempt.read_body(response, JSON_BYTES_MAX).await.ok().flatten().unwrap_or_default();
            return Err(classify_refusal(node, status, &problem));
        }
        let bytes_max = request.reply_bytes.unwrap_or(JSON_BYTES_MAX);
        let is_file_data = request.reply_bytes.is_some();
        let cause = match attempt.read_body(response, bytes_max).await {
            Ok(Some(body)) if is_file_data && body.len() as u64 != bytes_max => {
                format!("sent {} bytes instead of {bytes_max}", body.len())
            }
            Ok(Some(body)) => {
                return Ok(FileResponse { origin: self.credentials.url(node, ""), status, body });
            }
            Ok(None) => format!("sent more than the expected {bytes_max} bytes"),
            Err(error) => format_error_chain(error),
        };
        Err(if is_file_data {
            TransferAttemptError::Unreadable(cause)
        } else {
            TransferAttemptError::Unavailable(cause)
        })
    }

    async fn classify_transport_error(&self, node: &str, error: reqwest::Error) -> TransferAttemptError {
        // The diagnosis opens another connection, so it is not worth repeating once TLS is known to fit.
        if !self.has_connected
            && let Some(mismatch) = self.credentials.misfit(&self.http, node, &error).await
        {
            return TransferAttemptError::Final(FileError::Tls { node: node.to_owned(), mismatch });
        }
        match error.is_connect() {
            true => TransferAttemptError::Unreachable(format_error_chain(error)),
            false => TransferAttemptError::Unavailable(format_error_chain(error)),
        }
    }

    /// Returns when the attempt should be abandoned. It counts checks, not time, so that a suspended process blames no node.
    async fn wait_for_stall(&self, node: &str, attempt: &TransferAttempt, silence_max: Duration) {
        let interval = self.timeout / CHECKS_PER_TIMEOUT;
        let mut silence = Duration::ZERO;
        while silence < silence_max {
            let before = attempt.moved_bytes();
            let has_moved = || attempt.moved_bytes() != before;
            sleep(interval).await;
            if has_moved() {
                silence = Duration::ZERO;
                continue;
            }
            let probe = self.http.get(self.credentials.url(node, "/healthz")).timeout(interval);
            if probe.send().await.is_err() && !has_moved() {
                return;
            }
            silence += interval;
        }
    }
}

fn classify_refusal(node: &str, status: StatusCode, body: &[u8]) -> TransferAttemptError {
    if let Some(mismatch) = TlsMismatch::of_response(status.as_u16(), body) {
        return TransferAttemptError::Final(FileError::Tls { node: node.to_owned(), mismatch });
    }
    let problem: Value = serde_json::from_slice(body).unwrap_or_default();
    let detail = problem["detail"].as_str().map(str::to_owned);
    let cause = detail.clone().unwrap_or_else(|| format!("answered {status}"));
    let refused = TransferAttemptError::Final(FileError::Refused { status, detail });
    match status {
        StatusCode::UNAUTHORIZED | StatusCode::FORBIDDEN | StatusCode::INSUFFICIENT_STORAGE => refused,
        _ if problem["code"].as_str().and_then(ProblemCode::from_name) == Some(ProblemCode::UnknownPath) => {
            TransferAttemptError::Unavailable(
                "does not run the service `files` (services.files.enabled)".to_owned(),
            )
        }
        StatusCode::INTERNAL_SERVER_ERROR => TransferAttemptError::Unreadable(cause),
        _ if is_transient_status(status.as_u16()) || problem["retryable"] == true => {
            TransferAttemptError::Unavailable(cause)
        }
        _ => refused,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use tokio::io::{AsyncReadExt, AsyncWriteExt};
    use tokio::net::TcpListener;

    /// A node that accepts connections and never answers is left for the next one, which then gets the following requests.
    #[tokio::test]
    async fn a_hung_node_is_left() {
        let hung = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let healthy = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let seeds = vec![hung.local_addr().unwrap().to_string(), healthy.local_addr().unwrap().to_string()];
        let connect = StallFailover::connect(
            seeds,
            Credentials::default(),
            Duration::from_secs(3),
            TransferProgress::default(),
        );
        let serve = async {
            loop {
                let (mut stream, _) = healthy.accept().await.unwrap();
                if stream.read(&mut [0; 4096]).await.unwrap() > 0 {
                    let reply = b"HTTP/1.1 200 OK\r\nconnection: close\r\ncontent-length: 2\r\n\r\n{}";
                    stream.write_all(reply).await.unwrap();
                }
            }
        };
        tokio::select! {
            () = serve => {}
            opened = connect => {
                let connection = opened.unwrap();
                assert_eq!(connection.nodes.current().unwrap(), healthy.local_addr().unwrap().to_string());
                assert_eq!(connection.progress.in_flight_bytes(), 0);
            }
        }
    }

    /// A refusal is retried only if another node or a later attempt may succeed.
    #[test]
    fn refusals_are_classified() {
        let classify = |status, body: &str| {
            classify_refusal("n:1", StatusCode::from_u16(status).unwrap(), body.as_bytes())
        };
        for (status, body) in [(503, ""), (429, ""), (408, ""), (404, r#"{"code":"unknown_path"}"#)] {
            assert!(matches!(classify(status, body), TransferAttemptError::Unavailable(_)), "{status}");
        }
        for status in [400, 401, 403, 404, 409, 412, 507] {
            assert!(
                matches!(classify(status, "{}"), TransferAttemptError::Final(FileError::Refused { .. })),
                "{status}"
            );
        }
    }
}
