//! Prometheus' `api/v1/rules` and `api/v1/alerts`, which Grafana lists. Each rule is a group of its own.
//!
//! The time and duration of the last evaluation are always zero, because an evaluation that changes nothing is not recorded.

use super::message::{NO_TIME, annotations, format_rfc3339};
use super::report::{ActiveAlert, AlertPhase};
use super::status::{RuleStatus, read_statuses};
use crate::listing::RecordListing;
use axum::Json;
use axum::extract::{Query, State};
use schemars::JsonSchema;
use serde::Deserialize;
use serde_json::{Value, json};
use service_host::{Host, Problem};

/// Stands for the file that holds a group in Prometheus. Grafana shows it as the namespace.
const FILE: &str = "flotilla";

#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub(super) struct RuleFilter {
    /// There are no recording rules.
    #[serde(rename = "type")]
    kind: Option<RuleKind>,
    /// Only the rule with this name.
    #[serde(rename = "rule_name[]")]
    rule_name: Option<String>,
    /// Only the group with this name, which is its rule's.
    #[serde(rename = "rule_group[]")]
    rule_group: Option<String>,
    /// All groups are in the file `flotilla`.
    #[serde(rename = "file[]")]
    file: Option<String>,
    /// Leaves out the alerts.
    #[serde(default)]
    exclude_alerts: bool,
    /// The most alerts to list for each rule.
    limit_alerts: Option<usize>,
    /// The most groups to list.
    group_limit: Option<usize>,
    /// The `groupNextToken` of the previous page.
    group_next_token: Option<String>,
}

#[derive(PartialEq, Deserialize, JsonSchema)]
#[serde(rename_all = "lowercase")]
enum RuleKind {
    Alert,
    Record,
}

pub(super) async fn list_rules(
    State(host): State<Host>,
    Query(filter): Query<RuleFilter>,
) -> Result<Json<Value>, Problem> {
    let mut listing = RecordListing::start(&host).await?;
    let statuses = read_statuses(&mut listing).await?;
    let mut selected = statuses.iter().filter(|status| filter.selects(&status.name));
    let alerts_max = if filter.exclude_alerts { 0 } else { filter.limit_alerts.unwrap_or(usize::MAX) };
    let page = selected.by_ref().take(filter.group_limit.unwrap_or(usize::MAX));
    let mut data = json!({"groups": page.map(|status| group_json(status, alerts_max)).collect::<Vec<_>>()});
    if let Some(next) = selected.next() {
        data["groupNextToken"] = json!(next.name);
    }
    Ok(Json(json!({"status": "success", "data": data})))
}

pub(super) async fn list_alerts(State(host): State<Host>) -> Result<Json<Value>, Problem> {
    let mut listing = RecordListing::start(&host).await?;
    let statuses = read_statuses(&mut listing).await?;
    let alerts: Vec<_> = statuses.iter().flat_map(|status| &status.alerts).map(alert_json).collect();
    Ok(Json(json!({"status": "success", "data": {"alerts": alerts}})))
}

impl RuleFilter {
    fn selects(&self, name: &str) -> bool {
        let allows =
            |wanted: &Option<String>, value: &str| wanted.as_deref().is_none_or(|wanted| wanted == value);
        self.kind != Some(RuleKind::Record)
            && allows(&self.rule_name, name)
            && allows(&self.rule_group, name)
            && allows(&self.file, FILE)
            && self.group_next_token.as_deref().is_none_or(|first| name >= first)
    }
}

fn group_json(status: &RuleStatus, alerts_max: usize) -> Value {
    let RuleStatus { name, rule, is_evaluated, alerts, problems, .. } = status;
    let state = match alerts.iter().any(|alert| alert.state == AlertPhase::Firing) {
        true => "firing",
        false if alerts.is_empty() => "inactive",
        false => "pending",
    };
    let health = match problems.is_empty() {
        false => "err",
        true if *is_evaluated => "ok",
        true => "unknown",
    };
    let seconds = |ms: u64| ms as f64 / 1e3;
    let rule_json = json!({
        "type": "alerting",
        "name": name,
        "query": rule.query,
        "duration": seconds(rule.pending_ms()),
        "labels": rule.labels,
        "annotations": annotations(&rule.summary, &rule.describe_condition()),
        "state": state,
        "alerts": alerts.iter().take(alerts_max).map(alert_json).collect::<Vec<_>>(),
        "health": health,
        "lastError": problems.join("; "),
        "evaluationTime": 0,
        "lastEvaluation": NO_TIME,
    });
    json!({
        "name": name,
        "file": FILE,
        "interval": seconds(rule.interval().ms),
        "limit": 0,
        "rules": [rule_json],
        "evaluationTime": 0,
        "lastEvaluation": NO_TIME,
    })
}

fn alert_json(alert: &ActiveAlert) -> Value {
    json!({
        "labels": alert.labels,
        "annotations": annotations(&alert.summary, &alert.description),
        "state": alert.state,
        "activeAt": format_rfc3339(alert.since_ms),
        "value": alert.value.as_deref().unwrap_or("NaN"),
    })
}
