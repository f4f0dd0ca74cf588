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
    /// Why alerts do not reach Alertmanagers.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(crate) alertmanager_problems: Vec<String>,
}

/// A group of a rule file.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, JsonSchema)]
pub(crate) struct GroupName {
    pub(crate) file: String,
    pub(crate) name: String,
}

#[derive(Debug, Serialize, Deserialize, JsonSchema)]
pub(crate) struct ActiveAlert {
    /// The rule's name.
    pub(crate) rule: String,
    /// Absent for a standalone rule.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) group: Option<GroupName>,
    /// The rule's query.
    pub(crate) query: String,
    pub(crate) state: AlertPhase,
    /// The labels of the series and of the rule, and `alertname`.
    pub(crate) labels: BTreeMap<String, String>,
    /// The expanded annotations; for a standalone rule, its summary and description.
    #[serde(default)]
    pub(crate) annotations: BTreeMap<String, String>,
    /// The rule's summary; empty if it has none.
    pub(crate) summary: String,
    /// The series and what is wrong with it, as in `load{host="a"} is 7, above 4`.
    pub(crate) description: String,
    /// The latest value, or for a standalone rule that when the alert entered its state; null for an absent series.
    pub(crate) value: Option<String>,
    /// When the alert entered its state, in Unix milliseconds.
    pub(crate) since_ms: u64,
    /// For a group's rule: when the alert became pending.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) active_since_ms: Option<u64>,
    /// Since when it stays although the query does not return it, as by `keep_firing_for`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) kept_since_ms: Option<u64>,
    /// The ids of the active silences that match it.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(crate) silenced_by: Vec<String>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "lowercase")]
pub(crate) enum AlertPhase {
    /// The condition holds, but not yet for long enough.
    Pending,
    Firing,
}

impl ActiveAlert {
    /// One word for people.
    pub(crate) fn describe_state(&self) -> &'static str {
        if self.silenced_by.is_empty() { self.state.name() } else { "silenced" }
    }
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
    /// Absent for a standalone rule.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) group: Option<GroupName>,
    pub(crate) error: String,
}
