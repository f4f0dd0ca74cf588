//! Sends a request to one node after another until one answers. Every request must be safe to repeat.
//!
//! A transfer may take any time, so an attempt has no deadline. It ends when no bytes move and the node fails a health check,
//! or when no bytes move for the whole timeout.

use super::blocking::run_blocking;
use super::error::Error;
use bytes::Bytes;
use client::Credentials;
use client::any_node::FailureKind::{Refused, Unavailable, Unreachable};
use client::any_node::{AnyNode, FailedRound, RetryPolicy, is_transient_status};
use client::files::request::FileRequest;
use futures_util::stream;
use proto::{ErrorClass, ErrorReason, ProblemCode};
use reqwest::{Method, Response, StatusCode};
use serde_json::Value;
use service_cli::cause::{RequestFailureCause, format_error_chain};
use service_cli::nodes::NO_ANSWER_ADVICE;
use service_cli::{ConnectionAdvice, Failure, NodesFlag, credentials};
use std::fs::File;
use std::io;
use std::ops::Range;
use std::os::unix::fs::FileExt;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::Relaxed};
use std::sync::{Arc, OnceLock};
use std::time::Duration;
use tokio::time::sleep;

/// The largest JSON reply. A page of 1,000 keys that consist of escapes stays below it.
const JSON_BYTES_MAX: u64 = 16 << 20;
/// How much of a file is read at once for a request's body.
const BODY_PIECE_BYTES: u64 = 256 << 10;
/// How many times an attempt is checked for progress within the timeout.
const CHECKS_PER_TIMEOUT: u32 = 6;

pub(super) struct Request {
    pub route: FileRequest,
    /// The body, if it is read from a local file.
    pub file: Option<(Arc<File>, Range<u64>)>,
    /// The exact length of a successful reply that carries file data.
    pub reply_bytes: Option<u64>,
    /// How much longer than the timeout a healthy node may stay silent.
    pub extra_wait: Duration,
}

impl Request {
    pub(super) fn new(method: Method, url: String) -> Self {
        FileRequest::new(method, url).into()
    }
}

impl From<FileRequest> for Request {
    fn from(route: FileRequest) -> Self {
        Self { route, file: None, reply_bytes: None, extra_wait: Duration::ZERO }
    }
}

pub(super) enum RequestBody {
    Memory(Bytes),
    /// Read again for each attempt, so that a part of any size needs little memory.
    File(Arc<File>, Range<u64>),
}

pub(super) struct FailoverClient {
    http: reqwest::Client,
    credentials: Credentials,
    /// The given addresses, then those that the cluster advertises. The latter may be unreachable, as behind a tunnel.
    nodes: AnyNode,
    timeout: Duration,
    in_flight_bytes: Arc<AtomicU64>,
    /// Until a node has answered, a refused connection means that no cluster is there.
    has_connected: bool,
}

/// Why an attempt failed.
enum AttemptError {
    /// No connection could be made.
    Unreachable(String),
    /// The node hangs, is busy or has lost its quorum.
    Unavailable(String),
    /// The node is there, but could not deliver this file.
    Unreadable(String),
    Final(Error),
}

impl FailoverClient {
    /// Asks the given nodes for the addresses of the others. Attempts count their bytes in `in_flight_bytes` while they last.
    pub(super) async fn open(
        flag: &NodesFlag,
        timeout: Duration,
        in_flight_bytes: Arc<AtomicU64>,
    ) -> Result<Self, Failure> {
        let credentials = credentials::process_credentials();
        let http = credentials.http().build();
        let http = http.map_err(|error| Failure::Failed(format!("cannot make HTTP requests: {error}")))?;
        let nodes = AnyNode::new(flag.seed_addresses()?);
        let mut connection =
            Self { http, credentials, nodes, timeout, in_flight_bytes, has_connected: false };
        let cluster = connection.send(&Request::new(Method::GET, "/v1/cluster".to_owned())).await?;
        let cluster: Value = serde_json::from_slice(&cluster).unwrap_or_default();
        for address in
            cluster["nodes"].as_array().into_iter().flatten().filter_map(|node| node["http"].as_str())
        {
            connection.nodes.add(address.to_owned());
        }
        Ok(Self { has_connected: true, ..connection })
    }

    /// Returns the body of a successful reply. Gives up once every node has failed and the timeout has passed.
    pub(super) async fn send(&self, request: &Request) -> Result<Bytes, Error> {
        Ok(self.send_with_origin(request).await?.0)
    }

    /// As [`send`](Self::send), and also returns the scheme and address of the node that replied.
    pub(super) async fn send_with_origin(&self, request: &Request) -> Result<(Bytes, String), Error> {
        let policy = RetryPolicy::lasting(self.timeout);
        let policy = if self.has_connected { policy } else { policy.unless(|round| round.all(Unreachable)) };
        let is_unreadable = &AtomicBool::new(false);
        let attempt = |node| async move {
            match self.attempt(node, request).await {
                Ok(body) => Ok(Ok((body, self.credentials.url(node, "")))),
                Err(AttemptError::Final(error)) => Ok(Err(error)),
                Err(AttemptError::Unreachable(cause)) => Err(Unreachable.because(cause)),
                Err(AttemptError::Unavailable(cause)) => Err(Unavailable.because(cause)),
                Err(AttemptError::Unreadable(cause)) => {
                    is_unreadable.store(true, Relaxed);
                    Err(Refused.because(cause))
                }
            }
        };
        self.nodes
            .request(policy, attempt)
            .await
            .map_err(|round| self.give_up(&round, is_unreadable.load(Relaxed)))?
    }

    fn give_up(&self, round: &FailedRound, is_unreadable: bool) -> Error {
        let advice =
            if self.has_connected { "check the cluster with `flotilla doctor`" } else { NO_ANSWER_ADVICE };
        let message = format!("no node completed the request: {round}; {advice}");
        if is_unreadable { Error::File(message) } else { Error::Fatal(Failure::from_error(message)) }
    }

    async fn attempt(&self, node: &str, request: &Request) -> Result<Bytes, AttemptError> {
        let activity = Arc::new(AttemptProgress {
            bytes: AtomicU64::new(0),
            in_flight_bytes: Arc::clone(&self.in_flight_bytes),
            read_error: OnceLock::new(),
        });
        let result = tokio::select! {
            biased;
            result = self.exchange(node, request, &activity) => result,
            () = self.wait_for_stall(node, &activity, self.timeout + request.extra_wait) => {
                Err(AttemptError::Unavailable("no answer in time".to_owned()))
            }
        };
        match activity.read_error.get() {
            Some(error) => Err(AttemptError::Final(Error::File(format!("cannot read the file: {error}")))),
            None => result,
        }
    }

    async fn exchange(
        &self,
        node: &str,
        request: &Request,
        activity: &Arc<AttemptProgress>,
    ) -> Result<Bytes, AttemptError> {
        let mut builder = request.route.to_http(&self.http, &self.credentials, node);
        if let Some((file, range)) = &request.file {
            builder = builder.header("content-length", range.end - range.start).body(file_body(
                Arc::clone(file),
                range.clone(),
                Arc::clone(activity),
            ));
        }
        let response = match builder.send().await {
            Ok(response) => response,
            Err(error) => return Err(self.classify_transport_error(node, error).await),
        };
        let status = response.status();
        if !status.is_success() {
            let problem = read_body(response, JSON_BYTES_MAX, activity).await.unwrap_or_default();
            return Err(classify_refusal(node, status, &problem));
        }
        let body = read_body(response, request.reply_bytes.unwrap_or(JSON_BYTES_MAX), activity).await;
        match (body, request.reply_bytes) {
            (Ok(body), Some(expected)) if body.len() as u64 != expected => {
                Err(AttemptError::Unreadable(format!("sent {} bytes instead of {expected}", body.len())))
            }
            (Ok(body), _) => Ok(body),
            (Err(cause), Some(_)) => Err(AttemptError::Unreadable(cause)),
            (Err(cause), None) => Err(AttemptError::Unavailable(cause)),
        }
    }

    async fn classify_transport_error(&self, node: &str, error: reqwest::Error) -> AttemptError {
        // The diagnosis opens another connection, so it is not worth repeating once TLS is known to fit.
        if !self.has_connected
            && let Some(cause) = RequestFailureCause::from_tls_mismatch(&self.http, node, &error).await
        {
            return fatal(format!("{node}: {}", cause.with_advice()));
        }
        match error.is_connect() {
            true => AttemptError::Unreachable(format_error_chain(error)),
            false => AttemptError::Unavailable(format_error_chain(error)),
        }
    }

    /// Returns when the attempt should be abandoned. It counts checks, not time, so that a suspended process blames no node.
    async fn wait_for_stall(&self, node: &str, activity: &AttemptProgress, silence_max: Duration) {
        let interval = self.timeout / CHECKS_PER_TIMEOUT;
        let mut silence = Duration::ZERO;
        while silence < silence_max {
            let before = activity.bytes.load(Relaxed);
            let has_moved = || activity.bytes.load(Relaxed) != before;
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

/// What one attempt has moved, in either direction.
struct AttemptProgress {
    bytes: AtomicU64,
    /// The sum of `bytes` over all live attempts.
    in_flight_bytes: Arc<AtomicU64>,
    /// The HTTP client reports a failed body as it does a failed connection; this tells them apart.
    read_error: OnceLock<String>,
}

impl AttemptProgress {
    fn record(&self, bytes: u64) {
        self.bytes.fetch_add(bytes, Relaxed);
        self.in_flight_bytes.fetch_add(bytes, Relaxed);
    }
}

impl Drop for AttemptProgress {
    fn drop(&mut self) {
        self.in_flight_bytes.fetch_sub(*self.bytes.get_mut(), Relaxed);
    }
}

fn file_body(file: Arc<File>, range: Range<u64>, activity: Arc<AttemptProgress>) -> reqwest::Body {
    reqwest::Body::wrap_stream(stream::try_unfold(range, move |rest| {
        let (file, activity) = (Arc::clone(&file), Arc::clone(&activity));
        run_blocking(move || -> io::Result<_> {
            let length = (rest.end - rest.start).min(BODY_PIECE_BYTES);
            if length == 0 {
                return Ok(None);
            }
            let mut piece = vec![0; length as usize];
            file.read_exact_at(&mut piece, rest.start).inspect_err(|error| {
                activity.read_error.get_or_init(|| error.to_string());
            })?;
            activity.record(length);
            Ok(Some((piece, rest.start + length..rest.end)))
        })
    }))
}

async fn read_body(
    mut response: Response,
    bytes_max: u64,
    activity: &AttemptProgress,
) -> Result<Bytes, String> {
    let mut body = Vec::with_capacity(response.content_length().unwrap_or(0).min(bytes_max) as usize);
    while let Some(piece) = response.chunk().await.map_err(format_error_chain)? {
        if (body.len() + piece.len()) as u64 > bytes_max {
            return Err(format!("sent more than the expected {bytes_max} bytes"));
        }
        activity.record(piece.len() as u64);
        body.extend_from_slice(&piece);
    }
    Ok(body.into())
}

fn classify_refusal(node: &str, status: StatusCode, body: &[u8]) -> AttemptError {
    if let Some(cause) = RequestFailureCause::https_required(status, body) {
        return fatal(format!("{node}: {}", cause.with_advice()));
    }
    let problem: Value = serde_json::from_slice(body).unwrap_or_default();
    let detail = problem["detail"].as_str().map_or_else(|| format!("answered {status}"), str::to_owned);
    if let Some(remedy) = ConnectionAdvice::for_status(status) {
        return AttemptError::Final(Error::Denied(format!("{detail}; {}", remedy.advice())));
    }
    match status {
        _ if problem["code"].as_str().and_then(ProblemCode::from_name) == Some(ProblemCode::UnknownPath) => {
            AttemptError::Unavailable("does not run the service `files` (services.files.enabled)".to_owned())
        }
        // That refusal has its own advice.
        StatusCode::INSUFFICIENT_STORAGE
            if ErrorReason::decode(ErrorClass::StorageFull, &detail) == Some(ErrorReason::BucketQuota) =>
        {
            fatal(detail)
        }
        StatusCode::INSUFFICIENT_STORAGE => {
            fatal(format!("{detail}; delete files or add disk space, then try again"))
        }
        StatusCode::INTERNAL_SERVER_ERROR => AttemptError::Unreadable(detail),
        _ if is_transient_status(status.as_u16()) || problem["retryable"] == true => {
            AttemptError::Unavailable(detail)
        }
        _ => AttemptError::Final(Error::Refused { status, detail }),
    }
}

fn fatal(message: String) -> AttemptError {
    AttemptError::Final(Error::Fatal(Failure::from_error(message)))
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
        let nodes =
            NodesFlag::from(format!("{},{}", hung.local_addr().unwrap(), healthy.local_addr().unwrap()));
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
            opened = FailoverClient::open(&nodes, Duration::from_secs(3), Arc::default()) => {
                let connection = opened.unwrap();
                assert_eq!(connection.nodes.current().unwrap(), healthy.local_addr().unwrap().to_string());
                assert_eq!(connection.in_flight_bytes.load(Relaxed), 0);
            }
        }
    }

    /// A refusal is retried only if another node or a later attempt may succeed, and ends the command if no file can succeed.
    #[test]
    fn refusals_are_classified() {
        let classify = |status, body: &str| {
            classify_refusal("n:1", StatusCode::from_u16(status).unwrap(), body.as_bytes())
        };
        for (status, body) in [(503, ""), (429, ""), (408, ""), (404, r#"{"code":"unknown_path"}"#)] {
            assert!(matches!(classify(status, body), AttemptError::Unavailable(_)), "{status}");
        }
        for status in [400, 404, 409, 412] {
            assert!(matches!(classify(status, "{}"), AttemptError::Final(Error::Refused { .. })), "{status}");
        }
        for status in [401, 403] {
            assert!(matches!(classify(status, "{}"), AttemptError::Final(Error::Denied(_))), "{status}");
        }
        assert!(matches!(classify(507, "{}"), AttemptError::Final(Error::Fatal(_))));
    }
}
