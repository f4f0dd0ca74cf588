//! What a group stores of its last round.

use crate::records::GROUPS;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// The errors of all rules of a group must fit in one value.
const ERROR_BYTES_MAX: usize = 400;

/// Written last in a round, and a condition of all its other writes.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(crate) struct GroupState {
    pub(super) file: String,
    /// The hash of the definition that was evaluated.
    pub(super) digest: u64,
    /// The Unix time for which it was evaluated.
    pub(crate) evaluated_ms: u64,
    pub(crate) duration_us: u64,
    pub(super) interval_ms: u64,
    pub(super) query_offset_ms: u64,
    /// Until this Unix time, senders may still be returning from an outage.
    pub(super) grace_end_ms: u64,
    /// The metrics that may have series without a stale marker, each with the time of the last samples that it surely got.
    pub(super) recorded: BTreeMap<String, u64>,
    /// By the rules' ids.
    pub(crate) rules: BTreeMap<String, RuleHealth>,
}

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(crate) struct RuleHealth {
    pub(crate) duration_us: u64,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) error: Option<String>,
}

impl RuleHealth {
    /// Keeps an earlier error.
    pub(super) fn fail(&mut self, error: &str) {
        let error = error.replace(char::is_control, " ");
        self.error.get_or_insert_with(|| error[..error.floor_char_boundary(ERROR_BYTES_MAX)].to_owned());
    }
}

pub(crate) fn group_key(group_id: &str) -> String {
    format!("{GROUPS}{group_id}")
}

pub(crate) fn rule_alerts_key(group_id: &str, rule_id: &str) -> String {
    format!("{GROUPS}{group_id}/{rule_id}")
}
