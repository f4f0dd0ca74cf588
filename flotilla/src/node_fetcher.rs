//! Reads the status and other pages of nodes over HTTP.

use cluster_health::NodeHttpFetcher;
use reqwest::StatusCode;
use serde_json::Value;
use service_cli::cause::RequestFailureCause;
use service_cli::{ConnectionAdvice, Failure, credentials};

/// Maximum response size.
const RESPONSE_BYTES_MAX: usize = 16 << 20;

/// Reads nodes with this process's credentials.
#[derive(Clone)]
pub(crate) struct ReqwestNodeFetcher(pub(crate) reqwest::Client);

impl ReqwestNodeFetcher {
    pub(crate) fn build(http: reqwest::ClientBuilder) -> Result<Self, Failure> {
        http.build().map(Self).map_err(|error| Failure::Failed(format!("cannot make HTTP requests: {error}")))
    }
}

impl NodeHttpFetcher for ReqwestNodeFetcher {
    type Error = RequestFailureCause;

    async fn get_bytes(&self, address: &str, path: &str) -> Result<Vec<u8>, RequestFailureCause> {
        let http = &self.0;
        let mut response = match http.get(credentials::process_credentials().url(address, path)).send().await
        {
            Ok(response) => response,
            Err(error) => return Err(RequestFailureCause::from_error(http, address, error).await),
        };
        let status = response.status();
        let mut body = Vec::new();
        loop {
            match response.chunk().await {
                Ok(Some(chunk)) if body.len() + chunk.len() > RESPONSE_BYTES_MAX => {
                    return Err(format!("answered more than {RESPONSE_BYTES_MAX} bytes").into());
                }
                Ok(Some(chunk)) => body.extend_from_slice(&chunk),
                Ok(None) => break,
                Err(error) => return Err(RequestFailureCause::from_error(http, address, error).await),
            }
        }
        if let Some(cause) = RequestFailureCause::https_required(status, &body) {
            return Err(cause);
        }
        if !status.is_success() {
            return Err(refusal_cause(status, &body));
        }
        Ok(body)
    }
}

/// The node's own words, or the status if it gives none.
fn refusal_cause(status: StatusCode, body: &[u8]) -> RequestFailureCause {
    let problem: Value = serde_json::from_slice(body).unwrap_or_default();
    RequestFailureCause {
        why: problem["detail"].as_str().map_or_else(|| format!("answered {status}"), str::to_owned),
        remedy: ConnectionAdvice::for_status(status),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_reason_replaces_the_status() {
        let cause = refusal_cause(StatusCode::UNAUTHORIZED, br#"{"detail":"no token"}"#);
        assert_eq!((cause.why.as_str(), cause.remedy), ("no token", Some(ConnectionAdvice::Token)));
        assert_eq!(refusal_cause(StatusCode::BAD_GATEWAY, b"<html>").why, "answered 502 Bad Gateway");
    }
}
