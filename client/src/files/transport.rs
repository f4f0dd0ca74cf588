//! Sends an idempotent request to `/v1/files`: to the node that answered last, then to the others.

use super::request::{FileRequest, ROOT_URL};
use crate::any_node::FailureKind::{Refused, Unavailable};
use crate::any_node::{AnyNode, NodeFailure, RetryPolicy, is_transient_status};
use crate::sync::lock_ignoring_poison;
use crate::{Client, Code, Error};
use bytes::Bytes;
use common::error::root_cause;
use reqwest::{Method, StatusCode};
use serde::de::DeserializeOwned;
use serde_json::Value;
use std::sync::Mutex;
use std::time::Duration;
use tokio::sync::OnceCell;

const RETRY: RetryPolicy = RetryPolicy::lasting(Duration::from_millis(1_500)).with_rounds_min(3);

const CONNECT_TIMEOUT: Duration = Duration::from_secs(3);

/// The time limit of a request whose body or response has a few MiB.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(30);

/// The time limit of a request for which the node may read a whole file.
pub(super) const SLOW_REQUEST_TIMEOUT: Duration = Duration::from_secs(600);

/// A response that another node would give too.
pub(super) struct FileResponse {
    pub(super) status: StatusCode,
    body: Bytes,
}

#[derive(Debug)]
pub(super) struct FileTransport {
    client: Client,
    http: OnceCell<reqwest::Client>,
    /// The node that served last. Only when it fails are the nodes listed again.
    preferred: Mutex<Option<String>>,
}

pub(super) fn bad_request(message: String) -> Error {
    Error::Rejected { code: Code::BadRequest, message }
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
            last: format!("invalid response from {ROOT_URL}: {error}"),
        })
    }

    fn detail(&self) -> String {
        let problem: Value = serde_json::from_slice(&self.body).unwrap_or_default();
        problem["detail"]
            .as_str()
            .map_or_else(|| format!("{ROOT_URL} answered {}", self.status), str::to_owned)
    }
}

impl FileTransport {
    pub(super) fn new(client: Client) -> Self {
        Self { client, http: OnceCell::new(), preferred: Mutex::new(None) }
    }

    pub(super) async fn send(&self, request: FileRequest) -> Result<FileResponse, Error> {
        self.send_within(request, REQUEST_TIMEOUT).await
    }

    /// `timeout` limits each attempt.
    pub(super) async fn send_within(
        &self,
        request: FileRequest,
        timeout: Duration,
    ) -> Result<FileResponse, Error> {
        let build = async || self.client.credentials().http().connect_timeout(CONNECT_TIMEOUT).build();
        let http = self.http.get_or_try_init(build).await;
        let http = http.map_err(|error| Error::Config { field: "credentials", reason: error.to_string() })?;
        let preferred = lock_ignoring_poison(&self.preferred).clone();
        if let Some(node) = &preferred
            && let Ok(response) = self.send_to_node(http, node, &request, timeout).await
        {
            return Ok(response);
        }
        let mut addresses =
            Vec::from_iter(self.client.cluster().await?.nodes.into_iter().map(|node| node.http));
        // Spreads the clients over the nodes. The node that has just failed may hang, so it comes last.
        let random = &self.client.core.shared.random;
        addresses.sort_by_cached_key(|node| (Some(node) == preferred.as_ref(), random.new_request_id()));
        let nodes = AnyNode::new(addresses);
        let served = nodes.request(RETRY, |node| self.send_to_node(http, node, &request, timeout)).await;
        *lock_ignoring_poison(&self.preferred) =
            nodes.current().filter(|_| served.is_ok()).map(str::to_owned);
        served.map_err(|round| match round.all(Refused) {
            true => bad_request(
                "no node serves files: upgrade all nodes, and set services.files.enabled".to_owned(),
            ),
            false => Error::Unavailable { attempts: round.attempts, last: round.to_string() },
        })
    }

    async fn send_to_node(
        &self,
        http: &reqwest::Client,
        node: &str,
        request: &FileRequest,
        timeout: Duration,
    ) -> Result<FileResponse, NodeFailure> {
        let response = self.exchange(http, node, request, timeout).await?;
        // Callers take 404 to mean that a file is gone, so it must not come from a node that lacks the route.
        if response.status == StatusCode::NOT_FOUND {
            let buckets = self
                .exchange(http, node, &FileRequest::new(Method::GET, ROOT_URL.to_owned()), REQUEST_TIMEOUT)
                .await?;
            if buckets.status == StatusCode::NOT_FOUND {
                return Err(Refused.because("it does not serve files"));
            }
        }
        Ok(response)
    }

    async fn exchange(
        &self,
        http: &reqwest::Client,
        node: &str,
        request: &FileRequest,
        timeout: Duration,
    ) -> Result<FileResponse, NodeFailure> {
        let failed = |error: reqwest::Error| Unavailable.because(root_cause(&error));
        let attempt = request.to_http(http, self.client.credentials(), node).timeout(timeout);
        let response = attempt.send().await.map_err(failed)?;
        let response =
            FileResponse { status: response.status(), body: response.bytes().await.map_err(failed)? };
        if is_transient_status(response.status.as_u16()) {
            Err(Unavailable.because(response.detail()))
        } else {
            Ok(response)
        }
    }
}
