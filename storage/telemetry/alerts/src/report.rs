//! The response of `GET /v1/metrics/alerts`, which the console and `flotilla metrics alert list` show.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

#[derive(Debug, Default, Serialize, Deserialize, JsonSchema)]
#[allow(missing_docs, reason = "its comments are the text of the OpenAPI document")]
pub struct AlertList {
    /// The pending and firing alerts, by rule.
    pub alerts: Vec<ActiveAlert>,
    /// What keeps rules from being evaluated, or notifications from being delivered.
    pub problems: Vec<RuleProblem>,
    /// Why alerts do not reach Alertmanagers.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub alertmanager_problems: Vec<String>,
}

/// A group of a rule file.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, JsonSchema)]
#[allow(missing_docs, reason = "its comments are the text of the OpenAPI document")]
pub struct GroupName {
    pub file: String,
    pub name: String,
}

#[derive(Debug, Serialize, Deserialize, JsonSchema)]
#[allow(missing_docs, reason = "its comments are the text of the OpenAPI document")]
pub struct ActiveAlert {
    /// The rule's name.
    pub rule: String,
    /// Absent for a standalone rule.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub group: Option<GroupName>,
    /// The rule's query.
    pub query: String,
    pub state: AlertPhase,
    /// The labels of the series and of the rule, and `alertname`.
    pub labels: BTreeMap<String, String>,
    /// The expanded annotations; for a standalone rule, its summary and description.
    #[serde(default)]
    pub annotations: BTreeMap<String, String>,
    /// The rule's summary; empty if it has none.
    pub summary: String,
    /// The series and what is wrong with it, as in `load{host="a"} is 7, above 4`.
    pub description: String,
    /// The latest value, or for a standalone rule that when the alert entered its state; null for an absent series.
    pub value: Option<String>,
    /// When the alert entered its state, in Unix milliseconds.
    pub since_ms: u64,
    /// For a group's rule: when the alert became pending.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub active_since_ms: Option<u64>,
    /// Since when it stays although the query does not return it, as by `keep_firing_for`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub kept_since_ms: Option<u64>,
    /// The ids of the active silences that match it.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub silenced_by: Vec<String>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "lowercase")]
#[allow(missing_docs, reason = "its comments are the text of the OpenAPI document")]
pub enum AlertPhase {
    /// The condition holds, but not yet for long enough.
    Pending,
    Firing,
}

impl ActiveAlert {
    /// One word for people.
    pub fn describe_state(&self) -> &'static str {
        if self.silenced_by.is_empty() { self.state.name() } else { "silenced" }
    }
}

impl AlertPhase {
    /// As in JSON.
    pub fn name(self) -> &'static str {
        match self {
            Self::Pending => "pending",
            Self::Firing => "firing",
        }
    }
}

#[derive(Debug, Serialize, Deserialize, JsonSchema)]
#[allow(missing_docs, reason = "its comments are the text of the OpenAPI document")]
pub struct RuleProblem {
    /// The rule's name.
    pub rule: String,
    /// Absent for a standalone rule.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub group: Option<GroupName>,
    pub error: String,
}
