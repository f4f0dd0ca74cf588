//! Probes nodes' readiness.

use crate::cause::{self, RequestFailureCause};
use crate::credentials;
use crate::failure::Failure;
use futures_util::future::join_all;
use reqwest::StatusCode;
use serde_json::Value;
use std::time::Duration;

/// Timeout per probe, so that a node that died mid-request is probed again.
const PROBE_TIMEOUT: Duration = Duration::from_secs(2);

/// The prefix of the reason for a node that answers 503.
const NOT_READY: &str = "is not ready: ";

/// The `nodes` that report not being ready, with their reasons. `/readyz` needs no token, so it works before the cluster has
/// formed.
pub async fn unready_nodes(
    nodes: impl IntoIterator<Item = String>,
) -> Result<Vec<(String, String)>, Failure> {
    let http = &http_client()?;
    let reasons = nodes.into_iter().map(|node| async move {
        let why = fetch_unready_reason(http, &node).await.ok().flatten()?;
        Some((node, why))
    });
    Ok(join_all(reasons).await.into_iter().flatten().collect())
}

/// Why the first of `nodes` that answers is not ready, to replace a command's "no node answered".
pub async fn first_unready_reason(
    nodes: impl IntoIterator<Item = String>,
) -> Result<Option<String>, Failure> {
    Ok(unready_nodes(nodes).await?.first().map(|(node, why)| format!("{node} {NOT_READY}{why}")))
}

/// An HTTP client for [`probe`].
pub fn http_client() -> Result<reqwest::Client, Failure> {
    build_client(&credentials::process_credentials())
}

/// The same, for which a node is ready also while a restore keeps its cluster offline.
pub fn http_client_for_restore() -> Result<reqwest::Client, Failure> {
    build_client(&credentials::process_credentials().mark_as_restore())
}

fn build_client(credentials: &client::Credentials) -> Result<reqwest::Client, Failure> {
    let built = credentials.http().timeout(PROBE_TIMEOUT).build();
    built.map_err(|error| Failure::Failed(format!("cannot make HTTP requests: {error}")))
}

/// Requests a node's `/readyz` once.
pub async fn probe(http: &reqwest::Client, node: &str) -> Result<(), RequestFailureCause> {
    match fetch_unready_reason(http, node).await? {
        Some(why) => Err(format!("{NOT_READY}{why}").into()),
        None => Ok(()),
    }
}

/// Why a node says that it is not ready; `None` if it is.
async fn fetch_unready_reason(
    http: &reqwest::Client,
    node: &str,
) -> Result<Option<String>, RequestFailureCause> {
    let unanswered =
        |error| RequestFailureCause::from(format!("did not answer: {}", cause::format_error_chain(error)));
    let response = match http.get(credentials::process_credentials().url(node, "/readyz")).send().await {
        Ok(response) => response,
        Err(error) => {
            let misfit = RequestFailureCause::from_tls_mismatch(http, node, &error).await;
            let misfit =
                misfit.map(|cause| RequestFailureCause { why: format!("did not answer: {cause}"), ..cause });
            return Err(misfit.unwrap_or_else(|| unanswered(error)));
        }
    };
    match response.status() {
        StatusCode::OK => Ok(None),
        StatusCode::SERVICE_UNAVAILABLE => {
            let body = response.text().await.map_err(unanswered)?;
            let problem: Value = serde_json::from_str(&body).unwrap_or_default();
            Ok(Some(problem["detail"].as_str().unwrap_or(body.trim()).to_owned()))
        }
        other => {
            match RequestFailureCause::https_required(other, &response.bytes().await.map_err(unanswered)?) {
                Some(cause) => Err(RequestFailureCause { why: format!("did not answer: {cause}"), ..cause }),
                None => Err(format!("answered {other}: it is not a flotilla node").into()),
            }
        }
    }
}
