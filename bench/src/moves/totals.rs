//! The summary that follows the table of moves.

use super::interval::IntervalStats;
use crate::output::print_result;
use crate::report::OutputFormat;
use crate::tally::LatencyStats;
use anyhow::Result;
use serde_json::json;
use std::time::Duration;

/// Statistics of all moves together.
#[derive(Default)]
pub(super) struct MoveTotals {
    pauses: LatencyStats,
    gaps_at_switches: LatencyStats,
    longest_gaps: LatencyStats,
    writes: LatencyStats,
    others: LatencyStats,
}

impl MoveTotals {
    /// Adds a move, with its pause and the write gap at its cutover if those are known.
    pub(super) fn add(
        &mut self,
        seen: &IntervalStats,
        pause: Option<Duration>,
        gap: Option<Duration>,
    ) -> Result<()> {
        if let Some((pause, gap)) = pause.zip(gap) {
            self.pauses.record(pause, 0)?;
            self.gaps_at_switches.record(gap, 0)?;
        }
        self.longest_gaps.record(seen.longest_gap, 0)?;
        self.writes.merge(&seen.writes)?;
        self.others.merge(&seen.others)
    }

    /// Prints them beside the baseline.
    pub(super) fn print(&self, output: OutputFormat, rest: &IntervalStats, rest_seconds: u64) -> Result<()> {
        if output == OutputFormat::Table {
            print_result("")?;
        }
        print_quantiles(output, "pause: asked to freeze until served", &self.pauses)?;
        print_quantiles(output, "gap between writes at the switch", &self.gaps_at_switches)?;
        print_quantiles(output, "longest gap between writes of a move", &self.longest_gaps)?;
        let (gap, held_up) = (in_millis(rest.longest_gap), in_millis(rest.scheduler_delay));
        let text = format!(
            "longest gap between writes at rest, in {rest_seconds} s: {gap:.1} ms, held up for {held_up:.1} ms at most"
        );
        output.print(&text, json!({"kind": "rest", "gap_max_ms": gap, "scheduler_delay_ms": held_up}))?;
        print_quantiles(output, "writes at rest", &rest.writes)?;
        print_quantiles(output, "writes during moves", &self.writes)?;
        print_quantiles(output, "reads of other shards at rest", &rest.others)?;
        print_quantiles(output, "reads of other shards during moves", &self.others)?;
        let ratio = self.others.quantile_ms(0.99) / rest.others.quantile_ms(0.99).max(0.001);
        let text = format!("reads of other shards, p99 during moves / at rest: {ratio:.2}");
        output.print(&text, json!({"kind": "other_shards", "p99_ratio": ratio}))
    }
}

pub(super) fn in_millis(time: Duration) -> f64 {
    time.as_secs_f64() * 1e3
}

fn print_quantiles(output: OutputFormat, name: &str, of: &LatencyStats) -> Result<()> {
    let [p50, p99, max] = [0.5, 0.99, 1.0].map(|quantile| of.quantile_ms(quantile));
    let count = of.operations();
    let text = format!("{name:<38}  p50 {p50:>7.1} ms  p99 {p99:>7.1} ms  max {max:>7.1} ms  of {count}");
    let object =
        json!({"kind": "latency", "name": name, "p50_ms": p50, "p99_ms": p99, "max_ms": max, "count": count});
    output.print(&text, object)
}
