//! The results of one stage, as a table row and a JSON object.

use super::stage_stats::StageStats;
use crate::table::{Column, format_number};
use serde::Serialize;

pub(super) const COLUMNS: &[Column<StageResultRow>] = &[
    ("STAGE", 12, |row| row.stage.to_owned()),
    ("OPERATIONS", 10, |row| row.operations.to_string()),
    ("FAILED", 6, |row| row.failed.to_string()),
    ("P50 MS", 8, |row| format_number(row.p50_ms, 2)),
    ("P99 MS", 8, |row| format_number(row.p99_ms, 2)),
    ("P99.9 MS", 8, |row| format_number(row.p999_ms, 2)),
    ("MAX MS", 8, |row| format_number(row.max_ms, 2)),
    ("SECONDS", 7, |row| format_number(row.seconds, 1)),
];

/// Figures of one stage.
#[derive(Clone, Debug, Serialize)]
#[serde(tag = "kind", rename = "row")]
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
}
