//! One address of a target, with everything that its scrapes need.

use crate::page_rules::PageRules;
use crate::target::{BasicAuth, EscapingScheme};
use reqwest::Url;
use service_series::Labels;
use std::sync::Arc;
use std::time::Duration;

/// Identifies an endpoint: its target's name and its labels. Two targets may give their endpoints the same labels.
pub(crate) type EndpointId = (String, Labels);

/// One address of a target.
#[derive(PartialEq, Eq)]
pub struct ScrapeEndpoint {
    /// The target's name.
    pub(crate) target: String,
    /// The labels of its samples.
    pub(crate) labels: Labels,
    /// Its labels before relabelling.
    pub discovered: Labels,
    pub(crate) url: Url,
    /// The time between scrapes.
    pub interval_ms: u64,
    /// As configured; a scrape gets at most nine tenths of the interval.
    pub timeout_ms: u64,
    pub(crate) request: Arc<RequestOptions>,
    pub(crate) page_rules: Arc<PageRules>,
}

/// What the requests of a target's endpoints share.
#[derive(PartialEq, Eq)]
pub(crate) struct RequestOptions {
    pub(crate) bearer_token: Option<String>,
    pub(crate) basic_auth: Option<BasicAuth>,
    pub(crate) follow_redirects: Option<bool>,
    pub(crate) escaping: Option<EscapingScheme>,
}

impl ScrapeEndpoint {
    pub(crate) fn id(&self) -> EndpointId {
        (self.target.clone(), self.labels.clone())
    }

    /// `job@instance`. It names the endpoint as a sender, and its hash chooses the node and the times of its scrapes.
    pub(crate) fn sender(&self) -> String {
        ["job", "instance"].map(|name| self.labels.get(name).unwrap_or_default()).join("@")
    }

    /// Leaves a tenth of the interval for recording.
    pub(crate) fn timeout(&self) -> Duration {
        Duration::from_millis(self.timeout_ms.min(self.interval_ms / 10 * 9))
    }
}
