//! What readers see of the rules: their alerts and their problems, without the paths of webhooks. Any node reads it from the
//! cluster's keys.

use super::machine::{LABELS_BYTES_MAX, RuleState, SERIES_MAX};
use super::message::AlertText;
use super::outbox::Outbox;
use super::records::{OUTBOXES, RULES, STATES, digest};
use super::report::{ActiveAlert, AlertPhase};
use super::rule::Rule;
use crate::listing::RecordListing;
use client::Record;
use proto::Error;
use service_recipes::{from_json, to_json};
use std::collections::BTreeMap;

/// Roughly what the maps of an alert need beyond its text.
const ALERT_OVERHEAD_BYTES: usize = 1 << 10;

pub(super) struct RuleStatus {
    pub(super) name: String,
    /// Redacted; empty if the key does not hold a rule.
    pub(super) rule: Rule,
    pub(super) revision: u64,
    pub(super) is_evaluated: bool,
    pub(super) alerts: Vec<ActiveAlert>,
    pub(super) problems: Vec<String>,
}

/// All rules, by name.
pub(super) async fn read_statuses(listing: &mut RecordListing<'_>) -> Result<Vec<RuleStatus>, Error> {
    let (rules, states) = (listing.read(RULES).await?, listing.read(STATES).await?);
    let states: BTreeMap<_, _> =
        states.iter().map(|state| (&state.key[STATES.len()..], &state.value)).collect();
    let mut delivery_problems = BTreeMap::<String, Vec<String>>::new();
    let add_problem = |record: &Record| {
        let Some(outbox) = from_json::<Outbox>(&record.value) else { return };
        delivery_problems.entry(outbox.rule_name.clone()).or_default().extend(describe_outbox(&outbox));
    };
    listing.visit(OUTBOXES, add_problem).await?;
    let mut statuses = Vec::new();
    for record in &rules {
        let state = states.get(&record.key[RULES.len()..]).and_then(|state| from_json(state));
        let mut status = RuleStatus::new(&record.key, &record.value, record.revision.0, state).await;
        status.problems.extend(delivery_problems.remove(&status.name).unwrap_or_default());
        // Each alert repeats its rule's query, labels and summary.
        listing
            .add_bytes(status.alerts.iter().map(|alert| to_json(alert).len() + ALERT_OVERHEAD_BYTES).sum())
            .await?;
        statuses.push(status);
    }
    Ok(statuses)
}

impl RuleStatus {
    async fn new(key: &[u8], value: &[u8], revision: u64, state: Option<RuleState>) -> Self {
        let name = String::from_utf8_lossy(&key[RULES.len()..]).into_owned();
        let rule = from_json::<Rule>(value);
        // The state of an earlier version of the rule is about to be resolved.
        let state = state.filter(|state| state.rule_digest == digest(value));
        let invalid = match &rule {
            None => Some("its key does not hold a rule".to_owned()),
            // Only a valid rule gets a state, so its query need not be compiled again.
            Some(_) if state.is_some() => None,
            Some(rule) => rule.find_mistake().await.unwrap_or_else(|error| Some(error.message)),
        };
        Self {
            rule: rule.unwrap_or_default().redacted(),
            is_evaluated: state.is_some(),
            alerts: state.iter().flat_map(|state| active_alerts(&name, state)).collect(),
            problems: invalid.into_iter().chain(state.as_ref().and_then(describe_state)).collect(),
            name,
            revision,
        }
    }
}

pub(super) fn active_alerts(name: &str, state: &RuleState) -> Vec<ActiveAlert> {
    let alerts = state.series.iter().filter_map(|series| Some((&series.labels, series.alert.as_ref()?)));
    let alerts = alerts.map(|(series, alert)| {
        let AlertText { labels, summary, description } = AlertText::new(name, &state.rule, series, alert);
        ActiveAlert {
            rule: name.to_owned(),
            query: state.rule.query.clone(),
            state: if alert.is_firing { AlertPhase::Firing } else { AlertPhase::Pending },
            labels,
            summary,
            description,
            value: alert.value.clone(),
            since_ms: alert.since_unix_ms,
        }
    });
    alerts.collect()
}

pub(super) fn describe_state(state: &RuleState) -> Option<String> {
    let truncated = || {
        let limits = format!("{SERIES_MAX} series with {} KiB of labels", LABELS_BYTES_MAX >> 10);
        format!(
            "some series are not watched, because a rule tracks at most {limits}; aggregate or split the query"
        )
    };
    let failure = state.failure.as_ref().map(|failure| format!("the query fails: {}", failure.message));
    failure.or_else(|| state.is_truncated.then(truncated))
}

fn describe_outbox(outbox: &Outbox) -> Option<String> {
    let Outbox { destination, queue, dropped, error, .. } = outbox;
    let error =
        error.as_deref().or((*dropped > 0).then_some("notifications came faster than it took them"))?;
    Some(format!("{destination}: {error} ({} waiting, {dropped} dropped)", queue.len()))
}

#[cfg(test)]
mod tests {
    use super::*;
    use service_recipes::to_json;

    /// The query is invalid, so a problem shows that it was compiled.
    #[tokio::test]
    async fn only_rules_without_a_state_are_compiled() {
        let rule = Rule { query: "rate(".to_owned(), ..Rule::default() };
        let (key, json) = (format!("{RULES}a"), to_json(&rule));
        for (rule_digest, problems) in [(digest(json.as_bytes()), 0), (0, 1)] {
            let state = RuleState::new(rule.clone(), rule_digest, 0);
            let status = RuleStatus::new(key.as_bytes(), json.as_bytes(), 1, Some(state)).await;
            assert_eq!(status.problems.len(), problems);
        }
    }
}
