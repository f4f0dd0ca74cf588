//! The addresses of the Alerts page.

use service_metrics_alerts::RuleStatus;

pub(super) const PATH: &str = "/alerts";

pub(super) fn rule_url(status: &RuleStatus) -> String {
    format!("{PATH}/{}", status.id)
}
