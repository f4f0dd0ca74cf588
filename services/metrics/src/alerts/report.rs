//! The response of `GET /v1/metrics/alerts`, which the console and `flotilla metrics alert list` show.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

#[derive(Debug, Default, Serialize, Deserialize, JsonSchema)]
pub(crate) struct AlertList {
    /// The pending and firing alerts, by rule.
    pub(crate) alerts: Vec<ActiveAlert>,
    /// What keeps rules from being evaluated, or notifications from being delivered.
    pub(crate) problems: Vec<RuleProblem>,
}

#[derive(Debug, Serialize, Deserialize, JsonSchema)]
pub(crate) struct ActiveAlert {
    /// The rule's name.
    pub(crate) rule: String,
    /// The rule's query.
    pub(crate) query: String,
    pub(crate) state: AlertPhase,
    /// The labels of the series and of the rule, and `alertname`.
    pub(crate) labels: BTreeMap<String, String>,
    /// The rule's summary; empty if it has none.
    pub(crate) summary: String,
    /// The series and what is wrong with it, as in `load{host="a"} is 7, above 4`.
    pub(crate) description: String,
    /// The value when the alert entered its state; null for an absent series.
    pub(crate) value: Option<String>,
    /// When the alert entered its state, in Unix milliseconds.
    pub(crate) since_ms: u64,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "lowercase")]
pub(crate) enum AlertPhase {
    /// The condition holds, but not yet for long enough.
    Pending,
    Firing,
}

impl AlertPhase {
    pub(crate) fn name(self) -> &'static str {
        match self {
            Self::Pending => "pending",
            Self::Firing => "firing",
        }
    }
}

#[derive(Debug, Serialize, Deserialize, JsonSchema)]
pub(crate) struct RuleProblem {
    /// The rule's name.
    pub(crate) rule: String,
    pub(crate) error: String,
}
