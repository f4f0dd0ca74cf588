//! Reads the status and other pages of nodes over HTTP.

use cluster_health::NodeHttpFetcher;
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
            let problem: Value = serde_json::from_slice(&body).unwrap_or_default();
            let detail = problem["detail"].as_str().map(|detail| format!(": {detail}")).unwrap_or_default();
            return Err(RequestFailureCause {
                why: format!("answered {status}{detail}"),
                remedy: ConnectionAdvice::for_status(status),
            });
        }
        Ok(body)
    }
}
