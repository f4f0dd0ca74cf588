//! The series `ALERTS` and `ALERTS_FOR_STATE`, which record every pending and firing alert at each evaluation.

use common::btree::CollectBTree;
use service_series::{Labels, NAME_LABEL, Sample, SampleBatch};
use std::collections::BTreeMap;

/// The sender as which the samples of all rules count.
pub(crate) const SENDER: &str = "rules";

/// What both names start with.
pub(crate) const ALERTS: &str = "ALERTS";

/// The samples that stand for a rule's alerts.
#[derive(Default)]
pub(crate) struct AlertSeries(Vec<(Labels, f64)>);

impl AlertSeries {
    pub(crate) fn add(&mut self, labels: &BTreeMap<String, String>, is_firing: bool, active_at_ms: u64) {
        let pairs = labels.iter().map(|(name, value)| (name.as_str(), value.as_str()));
        let state = ("alertstate", if is_firing { "firing" } else { "pending" });
        self.0.push((Labels::from_pairs(pairs.clone().chain([(NAME_LABEL, ALERTS), state])), 1.0));
        let since = Labels::from_pairs(pairs.chain([(NAME_LABEL, "ALERTS_FOR_STATE")]));
        self.0.push((since, (active_at_ms / 1_000) as f64));
    }

    /// Adds its samples to `batch`, and a stale marker for each series that only `before` has.
    pub(crate) fn write(&self, before: &Self, unix_ms: u64, batch: &mut SampleBatch) {
        let (time_ms, current) =
            (unix_ms.cast_signed(), self.0.iter().map(|(labels, _)| labels).collect_set());
        for (labels, _) in before.0.iter().filter(|(labels, _)| !current.contains(labels)) {
            batch.push(labels, Sample::stale(time_ms));
        }
        self.0.iter().for_each(|(labels, value)| batch.push(labels, Sample { time_ms, value: *value }));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// When an alert begins to fire, its pending series ends at once.
    #[test]
    fn a_state_that_is_left_goes_stale() {
        let [before, after] = [false, true].map(|is_firing| {
            let mut series = AlertSeries::default();
            series.add(&[("alertname".to_owned(), "a".to_owned())].into(), is_firing, 7_900);
            series
        });
        let mut batch = SampleBatch::new();
        after.write(&before, 9_000, &mut batch);
        let expected = [
            r#"ALERTS{alertname="a", alertstate="pending"} NaN"#,
            r#"ALERTS{alertname="a", alertstate="firing"} 1"#,
            r#"ALERTS_FOR_STATE{alertname="a"} 7"#,
        ];
        assert_eq!(
            Vec::from_iter(batch.iter().map(|(labels, sample)| format!("{labels} {}", sample.value))),
            expected
        );
    }
}
