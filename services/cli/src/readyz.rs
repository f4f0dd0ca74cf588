//! Probes nodes' readiness.

use crate::cause::{self, Cause};
use crate::credentials;
use crate::failure::Failure;
use futures_util::future::join_all;
use reqwest::StatusCode;
use serde_json::Value;
use std::time::Duration;

/// Timeout per probe, so that a node that died mid-request is probed again.
const ANSWER_TIME_MAX: Duration = Duration::from_secs(2);

/// How the reason of a node that answers 503 begins.
const NOT_READY: &str = "is not ready: ";

/// The `nodes` that report not being ready, with their reasons. `/readyz` needs no token, so it works before the cluster has
/// formed.
pub async fn unready(nodes: impl IntoIterator<Item = String>) -> Result<Vec<(String, String)>, Failure> {
    let http = &http_client()?;
    let reasons = nodes.into_iter().map(|node| async move {
        let why = probe(http, &node).await.err()?.why.strip_prefix(NOT_READY)?.to_owned();
        Some((node, why))
    });
    Ok(join_all(reasons).await.into_iter().flatten().collect())
}

/// Why the first of `nodes` that answers is not ready, to replace a command's "no node answered".
pub async fn first_unready(nodes: impl IntoIterator<Item = String>) -> Result<Option<String>, Failure> {
    Ok(unready(nodes).await?.first().map(|(node, why)| format!("{node} {NOT_READY}{why}")))
}

/// An HTTP client for [`probe`].
pub fn http_client() -> Result<reqwest::Client, Failure> {
    let built = credentials::own().http().timeout(ANSWER_TIME_MAX).build();
    built.map_err(|error| Failure::Failed(format!("cannot make HTTP requests: {error}")))
}

/// Asks the `/readyz` of a node once.
pub async fn probe(http: &reqwest::Client, node: &str) -> Result<(), Cause> {
    let unanswered = |error| Cause::from(format!("did not answer: {}", cause::chain(error)));
    let response = match http.get(credentials::own().url(node, "/readyz")).send().await {
        Ok(response) => response,
        Err(error) => {
            let misfit = Cause::misfit(http, node, &error).await;
            let misfit = misfit.map(|cause| Cause { why: format!("did not answer: {cause}"), ..cause });
            return Err(misfit.unwrap_or_else(|| unanswered(error)));
        }
    };
    match response.status() {
        StatusCode::OK => Ok(()),
        StatusCode::SERVICE_UNAVAILABLE => {
            let body = response.text().await.map_err(unanswered)?;
            let problem: Value = serde_json::from_str(&body).unwrap_or_default();
            Err(format!("{NOT_READY}{}", problem["detail"].as_str().unwrap_or(body.trim())).into())
        }
        other => match Cause::https_required(other, &response.bytes().await.map_err(unanswered)?) {
            Some(cause) => Err(Cause { why: format!("did not answer: {cause}"), ..cause }),
            None => Err(format!("answered {other}: it is no node of flotilla").into()),
        },
    }
}
