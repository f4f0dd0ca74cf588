//! Readable reasons for failed requests to a node, with advice. The command decides how to handle the failure.

use crate::credentials;
use crate::remedy::ConnectionAdvice;
use client::TlsMismatch;
use reqwest::StatusCode;
use serde::Serialize;
use std::fmt;

#[doc(inline)]
pub use client::any_node::format_error_chain;

/// Why a request to a node failed.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
#[serde(transparent)]
pub struct RequestFailureCause {
    /// The reason, for people.
    pub why: String,
    /// Advice for the user, if a retry would not help.
    #[serde(skip)]
    pub remedy: Option<ConnectionAdvice>,
}

impl RequestFailureCause {
    /// A short reason for the failed request that `http` sent to `address`.
    pub async fn from_error(http: &reqwest::Client, address: &str, error: reqwest::Error) -> Self {
        let misfit = Self::from_tls_mismatch(http, address, &error).await;
        misfit.unwrap_or_else(|| root_cause(error).into())
    }

    /// The cause, if it is a TLS mismatch or a rejected certificate.
    pub async fn from_tls_mismatch(
        http: &reqwest::Client,
        address: &str,
        error: &reqwest::Error,
    ) -> Option<Self> {
        credentials::process_credentials().misfit(http, address, error).await.map(Self::from)
    }

    /// The cause, if the response is that of a TLS port to plain HTTP.
    pub fn https_required(status: StatusCode, body: &[u8]) -> Option<Self> {
        TlsMismatch::of_response(status.as_u16(), body).map(Self::from)
    }

    /// The reason with its advice, if any.
    pub fn with_advice(&self) -> String {
        match self.remedy {
            Some(remedy) => format!("{}; {}", self.why, remedy.advice()),
            None => self.why.clone(),
        }
    }
}

impl From<TlsMismatch> for RequestFailureCause {
    fn from(misfit: TlsMismatch) -> Self {
        Self { why: misfit.to_string(), remedy: ConnectionAdvice::for_setting(misfit.setting()) }
    }
}

impl From<String> for RequestFailureCause {
    fn from(why: String) -> Self {
        Self { why, remedy: None }
    }
}

impl fmt::Display for RequestFailureCause {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.why)
    }
}

/// The cause at the end of the chain: "connection refused" rather than "error sending request".
fn root_cause(error: reqwest::Error) -> String {
    if error.is_timeout() {
        return "no answer in time".into();
    }
    common::error::root_cause(&error)
}
