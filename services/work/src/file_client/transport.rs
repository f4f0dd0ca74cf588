//! Sends an idempotent request to `/v1/files`: to the node that answered last, then to the others.

use bytes::Bytes;
use client::{Client, Code, Error};
use parking_lot::Mutex;
use reqwest::{Method, StatusCode};
use serde::de::DeserializeOwned;
use serde_json::Value;
use service_host::root_cause;
use service_recipes::bad_request;
use std::time::Duration;
use tokio::sync::OnceCell;
use tokio::time::sleep;

pub(super) const ROOT: &str = "/v1/files";

/// How often each node is tried, and the pause between two rounds.
const ROUNDS_MAX: u32 = 3;
const ROUND_PAUSE: Duration = Duration::from_millis(500);

const CONNECT_TIMEOUT: Duration = Duration::from_secs(3);

/// The time limit of a request whose body or response has a few MiB.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(30);

/// The time limit of a request for which the node may read a whole file.
const SLOW_REQUEST_TIMEOUT: Duration = Duration::from_secs(600);

pub(super) struct FileRequest {
    method: Method,
    /// The URL's path and query.
    target: String,
    pub(super) headers: Vec<(&'static str, String)>,
    pub(super) body: Bytes,
    timeout: Duration,
}

/// A response that another node would give too.
pub(super) struct FileResponse {
    pub(super) status: StatusCode,
    body: Bytes,
}

#[derive(Debug)]
pub(super) struct FileTransport {
    client: Client,
    http: OnceCell<reqwest::Client>,
    /// The address of the node that answered last.
    preferred: Mutex<Option<String>>,
}

/// Why a node gave no usable response.
enum NodeFailure {
    /// It runs an older release, or has the service disabled.
    NoService,
    Transient(String),
}

impl FileRequest {
    pub(super) fn new(method: Method, target: String) -> Self {
        Self { method, target, headers: Vec::new(), body: Bytes::new(), timeout: REQUEST_TIMEOUT }
    }

    pub(super) fn slow(self) -> Self {
        Self { timeout: SLOW_REQUEST_TIMEOUT, ..self }
    }
}

impl FileResponse {
    /// The body of a success, or else the node's refusal.
    pub(super) fn into_body(self) -> Result<Bytes, Error> {
        let code = match self.status {
            status if status.is_success() => return Ok(self.body),
            StatusCode::UNAUTHORIZED => Code::Unauthorized,
            StatusCode::FORBIDDEN => Code::Forbidden,
            StatusCode::INSUFFICIENT_STORAGE => Code::InsufficientStorage,
            _ => Code::BadRequest,
        };
        Err(Error::Rejected { code, message: self.detail() })
    }

    pub(super) fn into_json<T: DeserializeOwned>(self) -> Result<T, Error> {
        serde_json::from_slice(&self.into_body()?).map_err(|error| Error::Unavailable {
            attempts: 1,
            last: format!("invalid response from {ROOT}: {error}"),
        })
    }

    fn detail(&self) -> String {
        let problem: Value = serde_json::from_slice(&self.body).unwrap_or_default();
        problem["detail"].as_str().map_or_else(|| format!("{ROOT} answered {}", self.status), str::to_owned)
    }

    fn is_transient(&self) -> bool {
        let is_server_error =
            self.status.is_server_error() && self.status != StatusCode::INSUFFICIENT_STORAGE;
        is_server_error || matches!(self.status, StatusCode::REQUEST_TIMEOUT | StatusCode::TOO_MANY_REQUESTS)
    }
}

impl FileTransport {
    pub(super) fn new(client: Client) -> Self {
        Self { client, http: OnceCell::new(), preferred: Mutex::new(None) }
    }

    pub(super) async fn send(&self, request: FileRequest) -> Result<FileResponse, Error> {
        let build = async || self.client.credentials().http().connect_timeout(CONNECT_TIMEOUT).build();
        let http = self.http.get_or_try_init(build).await;
        let http = http.map_err(|error| Error::Config { field: "credentials", reason: error.to_string() })?;
        let preferred = self.preferred.lock().clone();
        if let Some(node) = &preferred
            && let Ok(response) = self.send_to_node(http, node, &request).await
        {
            return Ok(response);
        }
        let mut nodes: Vec<String> =
            self.client.cluster().await?.nodes.into_iter().map(|node| node.http).collect();
        // Spread the workers over the nodes. The node that has just failed may be hanging, so it comes last.
        nodes.sort_by_cached_key(|node| (Some(node) == preferred.as_ref(), rand::random::<u32>()));
        let (mut attempts, mut last) = (0, None);
        for round in 0..ROUNDS_MAX {
            sleep(ROUND_PAUSE * round).await;
            for node in &nodes {
                attempts += 1;
                match self.send_to_node(http, node, &request).await {
                    Ok(response) => {
                        *self.preferred.lock() = Some(node.clone());
                        return Ok(response);
                    }
                    Err(NodeFailure::Transient(why)) => last = Some(format!("{node}: {why}")),
                    Err(NodeFailure::NoService) => {}
                }
            }
        }
        Err(match last {
            Some(last) => Error::Unavailable { attempts, last },
            None => bad_request(
                "no node serves files: upgrade all nodes, and set services.files.enabled".to_owned(),
            ),
        })
    }

    async fn send_to_node(
        &self,
        http: &reqwest::Client,
        node: &str,
        request: &FileRequest,
    ) -> Result<FileResponse, NodeFailure> {
        let response = self.exchange(http, node, request).await?;
        // Callers take 404 to mean that a file is gone, so it must not come from a node that lacks the route.
        if response.status == StatusCode::NOT_FOUND {
            let buckets = self.exchange(http, node, &FileRequest::new(Method::GET, ROOT.to_owned())).await?;
            if buckets.status == StatusCode::NOT_FOUND {
                return Err(NodeFailure::NoService);
            }
        }
        Ok(response)
    }

    async fn exchange(
        &self,
        http: &reqwest::Client,
        node: &str,
        request: &FileRequest,
    ) -> Result<FileResponse, NodeFailure> {
        let failed = |error: reqwest::Error| NodeFailure::Transient(root_cause(&error));
        let url = self.client.credentials().url(node, &request.target);
        let mut builder = http.request(request.method.clone(), url).timeout(request.timeout);
        for (name, value) in &request.headers {
            builder = builder.header(*name, value);
        }
        let response = builder.body(request.body.clone()).send().await.map_err(failed)?;
        let response =
            FileResponse { status: response.status(), body: response.bytes().await.map_err(failed)? };
        if response.is_transient() { Err(NodeFailure::Transient(response.detail())) } else { Ok(response) }
    }
}
