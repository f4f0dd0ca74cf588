//! One address of a target, with everything that its scrapes need.

use super::page_rules::PageRules;
use super::target::{BasicAuth, EscapingScheme};
use reqwest::Url;
use service_series::Labels;
use std::sync::Arc;
use std::time::Duration;

/// Identifies an endpoint: its target's name and its labels. Two targets may give their endpoints the same labels.
pub(super) type EndpointId = (String, Labels);

#[derive(PartialEq, Eq)]
pub(super) struct ScrapeEndpoint {
    /// The target's name.
    pub(super) target: String,
    /// The labels of its samples.
    pub(super) labels: Labels,
    /// Its labels before relabelling.
    pub(super) discovered: Labels,
    pub(super) url: Url,
    pub(super) interval_ms: u64,
    pub(super) timeout_ms: u64,
    pub(super) request: Arc<RequestOptions>,
    pub(super) page_rules: Arc<PageRules>,
}

/// What the requests of a target's endpoints share.
#[derive(PartialEq, Eq)]
pub(super) struct RequestOptions {
    pub(super) bearer_token: Option<String>,
    pub(super) basic_auth: Option<BasicAuth>,
    pub(super) follow_redirects: Option<bool>,
    pub(super) escaping: Option<EscapingScheme>,
}

impl ScrapeEndpoint {
    pub(super) fn id(&self) -> EndpointId {
        (self.target.clone(), self.labels.clone())
    }

    /// `job@instance`. It names the endpoint as a sender, and its hash chooses the node and the times of its scrapes.
    pub(super) fn sender(&self) -> String {
        ["job", "instance"].map(|name| self.labels.get(name).unwrap_or_default()).join("@")
    }

    /// Leaves a tenth of the interval for recording.
    pub(super) fn timeout(&self) -> Duration {
        Duration::from_millis(self.timeout_ms.min(self.interval_ms / 10 * 9))
    }
}
