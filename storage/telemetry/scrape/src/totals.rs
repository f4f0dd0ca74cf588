//! The limits of all targets together. Every node holds the compiled rules and the endpoints of every target.

use crate::target::ScrapeTarget;
use service_metrics_definitions::DefinitionError;

/// What is counted, and its limit.
const LIMITS: [(&str, usize); 3] = [
    ("listed addresses", 50_000),
    ("bytes of labels, paths and parameters, counted for each listed address", 32 << 20),
    ("relabelling rules", 5_000),
];

/// What some targets count towards the limits of all.
#[derive(Clone, Copy, Default)]
pub struct TargetTotals([usize; 3]);

impl TargetTotals {
    /// Counts one more target.
    pub fn add(&mut self, target: &ScrapeTarget) {
        let shared = text_bytes(target.labels.iter())
            + text_bytes(
                target.params.iter().flat_map(|(name, all)| all.iter().map(move |value| (name, value))),
            )
            + target.path.as_ref().map_or(0, String::len);
        let grouped =
            target.static_configs.iter().map(|group| (&group.targets, text_bytes(group.labels.iter())));
        let [addresses, bytes, rules] = &mut self.0;
        for (listed, own) in grouped.chain([(&target.urls, 0)]) {
            *addresses += listed.len();
            *bytes += listed.iter().map(|address| address.len() + own + shared).sum::<usize>();
        }
        *rules += target.relabel_configs.len() + target.metric_relabel_configs.len();
    }

    /// Refuses to go from these totals to `after` if one grows beyond its limit.
    pub fn check_growth(self, after: Self) -> Result<(), DefinitionError> {
        for ((what, limit), (before, after)) in LIMITS.into_iter().zip(self.0.into_iter().zip(after.0)) {
            if after > limit.max(before) {
                return Err(format!(
                    "all targets together have at most {limit} {what}; this one would make it {after}"
                )
                .into());
            }
        }
        Ok(())
    }
}

fn text_bytes<'a>(pairs: impl Iterator<Item = (&'a String, &'a String)>) -> usize {
    pairs.map(|(name, value)| name.len() + value.len()).sum()
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    /// Each total may reach its limit, and one beyond it may stay but not grow.
    #[test]
    fn totals_do_not_grow_beyond_their_limits() {
        let wide = json!([{"targets": vec!["a"; 1_024], "labels": {"b": "c".repeat(1_022)}}]);
        for (target, fitting, what) in [
            (json!({"static_configs": [{"targets": vec!["a"; 5_000]}]}), 10, "listed addresses"),
            (json!({"static_configs": wide}), 32, "bytes of labels"),
            (json!({"metric_relabel_configs": vec![json!({}); 50]}), 100, "relabelling rules"),
        ] {
            let (target, mut full) = (serde_json::from_value(target).unwrap(), TargetTotals::default());
            (0..fitting).for_each(|_| full.add(&target));
            let mut beyond = full;
            beyond.add(&target);
            assert_eq!(TargetTotals::default().check_growth(full), Ok(()));
            assert!(full.check_growth(beyond).unwrap_err().to_string().contains(what));
            assert_eq!(beyond.check_growth(beyond), Ok(()));
        }
    }
}
