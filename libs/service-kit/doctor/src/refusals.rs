//! Reports the clients that a node has recently turned away. A node of an earlier release reports none.

use crate::finding::DoctorFinding;
use crate::repair_page::RepairPage;
use cluster_health::{MetricSample, ScrapedMetrics};

/// How long a refusal is reported, in seconds.
const RECENT_SECONDS: f64 = 900.0;

/// One warning for each cause of recent refusals.
pub(crate) fn check_refusals(node: u64, metrics: &ScrapedMetrics) -> Vec<DoctorFinding> {
    let finding = |last: &MetricSample| {
        let mut totals = metrics.samples_named("flotilla_refusals_by_cause_total");
        let total = totals.find(|it| cause_of(it) == cause_of(last))?.value;
        let ([_, source, reason], age) = (cause_of(last), last.value);
        let saw = format!("n{node}, {source}: {reason} ({total} since its start, the last {age} s ago)");
        let advice = format!("{}; the node's log has details under \"refused:\"", last.label("remedy"));
        Some(DoctorFinding::new_warning("refusals", saw, advice, RepairPage::REFUSED_CLIENTS))
    };
    let ages = metrics.samples_named("flotilla_refusal_age_seconds");
    ages.filter(|age| age.value < RECENT_SECONDS).filter_map(finding).collect()
}

fn cause_of(sample: &MetricSample) -> [&str; 3] {
    ["kind", "source", "reason"].map(|name| sample.label(name))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A recent cause is shown with its count and remedy. An old one is not, and a page without the series has none.
    #[test]
    fn recent_refusals_are_shown() {
        let page = [
            r#"flotilla_refusals_by_cause_total{kind="watch",source="a",reason="full"} 1"#,
            r#"flotilla_refusals_by_cause_total{kind="watch",source="b",reason="full"} 7"#,
            r#"flotilla_refusal_age_seconds{kind="watch",source="a",reason="full",remedy="raise a"} 900"#,
            r#"flotilla_refusal_age_seconds{kind="watch",source="b",reason="full",remedy="raise b"} 3"#,
        ];
        let found = check_refusals(2, &ScrapedMetrics::parse_prometheus_text(&page.join("\n")));
        assert_eq!(found.len(), 1);
        assert_eq!(found[0].saw, "n2, b: full (7 since its start, the last 3 s ago)");
        assert!(found[0].advice.as_ref().unwrap().starts_with("raise b;"));
        assert!(check_refusals(2, &ScrapedMetrics::default()).is_empty());
    }
}
