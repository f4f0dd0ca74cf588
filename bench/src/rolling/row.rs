//! The results of one stage, as a table row and a JSON object.

use super::stage_stats::StageStats;
use crate::report::{Table, format_number};
use serde::Serialize;

const COLUMNS: [(&str, usize); 8] = [
    ("STAGE", 12),
    ("OPERATIONS", 10),
    ("FAILED", 6),
    ("P50 MS", 8),
    ("P99 MS", 8),
    ("P99.9 MS", 8),
    ("MAX MS", 8),
    ("SECONDS", 7),
];

/// Figures of one stage.
#[derive(Clone, Debug, Serialize)]
pub(super) struct StageResultRow {
    cluster: &'static str,
    stage: &'static str,
    operations: u64,
    /// Those that failed, and those that found something else than what was acknowledged.
    failed: u64,
    p50_ms: f64,
    p99_ms: f64,
    p999_ms: f64,
    max_ms: f64,
    seconds: f64,
}

impl StageResultRow {
    pub(super) fn new(cluster: &'static str, stage: &'static str, seen: &StageStats) -> Self {
        Self {
            cluster,
            stage,
            operations: seen.tally.operations(),
            failed: seen.troubles.count,
            p50_ms: seen.tally.quantile_ms(0.5),
            p99_ms: seen.tally.quantile_ms(0.99),
            p999_ms: seen.tally.quantile_ms(0.999),
            max_ms: seen.tally.quantile_ms(1.0),
            seconds: seen.took.as_secs_f64(),
        }
    }

    /// An empty table for such rows.
    pub(super) fn table() -> Table {
        Table::new(COLUMNS.to_vec())
    }

    pub(super) fn cells(&self) -> Vec<String> {
        vec![
            self.stage.to_owned(),
            self.operations.to_string(),
            self.failed.to_string(),
            format_number(Some(self.p50_ms), 2),
            format_number(Some(self.p99_ms), 2),
            format_number(Some(self.p999_ms), 2),
            format_number(Some(self.max_ms), 2),
            format_number(Some(self.seconds), 1),
        ]
    }
}
