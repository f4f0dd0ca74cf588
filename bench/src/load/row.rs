//! The results of one workload at one concurrency, as a table row, a JSON object and plot points.

use super::args::LoadArgs;
use crate::measure::Measurement;
use crate::metrics::LogCounters;
use crate::output::value_name;
use crate::plot::{Plot, PlotLine, PlotPoint};
use crate::table::{Column, format_number};
use crate::workload::Workload;
use anyhow::Result;
use serde::Serialize;

pub(super) const COLUMNS: &[Column<LoadResultRow>] = &[
    ("WORKLOAD", 15, |row| row.workload.clone()),
    ("IN FLIGHT", 9, |row| row.in_flight.to_string()),
    ("RATE", 7, |row| format_number(row.rate.map(f64::from), 0)),
    ("OPS/S", 8, |row| format_number(row.ops_per_s, 0)),
    ("P50 MS", 8, |row| format_number(row.p50_ms, 2)),
    ("P99 MS", 8, |row| format_number(row.p99_ms, 2)),
    ("P99.9 MS", 8, |row| format_number(row.p999_ms, 2)),
    ("MAX MS", 8, |row| format_number(row.max_ms, 2)),
    ("REFUSED", 7, |row| format_number(row.refused.map(|count| count as f64), 0)),
    ("CPU µs/OP", 9, |row| format_number(row.cpu_us_per_op, 1)),
    ("SYNCS/OP", 8, |row| format_number(row.syncs_per_op, 3)),
    ("LOG B/OP", 8, |row| format_number(row.log_bytes_per_op, 0)),
    ("DISK B/B", 8, |row| format_number(row.disk_bytes_per_byte, 1)),
    ("PEAK MIB", 8, |row| format_number(row.memory_peak_bytes.map(|bytes| (bytes >> 20) as f64), 0)),
];

/// Results of one measurement. `None` means not requested or unknown.
#[derive(Clone, Debug, Serialize)]
pub(super) struct LoadResultRow {
    workload: String,
    in_flight: u32,
    /// Operations a second that were due, in an open loop.
    rate: Option<u32>,
    ops_per_s: f64,
    p50_ms: f64,
    p99_ms: f64,
    p999_ms: f64,
    max_ms: f64,
    /// Open-loop operations rejected because the backlog was full.
    refused: Option<u64>,
    cpu_us_per_op: Option<f64>,
    syncs_per_op: f64,
    log_bytes_per_op: f64,
    /// Bytes that all servers wrote to their disks for each byte of key and value that was acknowledged.
    disk_bytes_per_byte: Option<f64>,
    /// The sum of the most memory that each server has had since its start.
    memory_peak_bytes: Option<u64>,
}

impl LoadResultRow {
    pub(super) fn new(
        workload: Workload,
        in_flight: u32,
        args: &LoadArgs,
        measured: &Measurement<LogCounters>,
    ) -> Result<Self> {
        let usage = measured.usage()?;
        let logs = measured.after.counters.since(measured.before.counters)?;
        let tally = &measured.tally;
        // Without process ids the usage is unknown, not zero.
        let known = !args.pids.is_empty();
        Ok(Self {
            workload: value_name(workload),
            in_flight,
            rate: args.rate,
            ops_per_s: measured.throughput(),
            p50_ms: tally.quantile_ms(0.5),
            p99_ms: tally.quantile_ms(0.99),
            p999_ms: tally.quantile_ms(0.999),
            max_ms: tally.quantile_ms(1.0),
            refused: args.rate.map(|_| measured.refused),
            cpu_us_per_op: known.then_some(measured.cpu_us_per_op()?),
            syncs_per_op: measured.per_operation(logs.syncs as f64),
            log_bytes_per_op: measured.per_operation(logs.bytes as f64),
            disk_bytes_per_byte: measured.per_stored_byte(usage.written_bytes).filter(|_| known),
            memory_peak_bytes: known.then_some(usage.memory_peak_bytes),
        })
    }
}

/// Throughput and p99 of all workloads.
pub(super) fn build_plots(rows: &[LoadResultRow]) -> Vec<Plot> {
    let mut workloads: Vec<&str> = rows.iter().map(|row| row.workload.as_str()).collect();
    workloads.dedup();
    let plot = |title: &str, figure: fn(&LoadResultRow) -> f64| {
        let line = |workload: &&str| {
            let rows = rows.iter().filter(|row| row.workload == **workload);
            let point = |row: &LoadResultRow| PlotPoint::from_single_round(row.in_flight.into(), figure(row));
            PlotLine { name: (*workload).to_owned(), points: rows.map(point).collect() }
        };
        Plot::new(title.to_owned(), "in flight", workloads.iter().map(line).collect())
    };
    vec![plot("operations a second", |row| row.ops_per_s), plot("p99, ms", |row| row.p99_ms)]
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fixtures::{measurement, parse};
    use crate::table::Table;

    fn row(arguments: &[&str]) -> LoadResultRow {
        let measured =
            measurement(50, LogCounters { syncs: 5, bytes: 0 }, LogCounters { syncs: 15, bytes: 0 });
        LoadResultRow::new(Workload::Put, 64, &parse(arguments), &measured).expect("counters grew")
    }

    /// What was spent is each operation's part, and writes are compared with what was stored.
    #[test]
    fn costs_are_each_operations_part() {
        let row = row(&["--pids", "1,2", "--rate", "100"]);
        assert_eq!(
            (row.ops_per_s, row.syncs_per_op, row.cpu_us_per_op, row.disk_bytes_per_byte),
            (50.0, 0.1, Some(250.0), Some(3.0))
        );
        assert_eq!((row.refused, row.memory_peak_bytes), (Some(7), Some(3 << 20)));
    }

    /// Where no process was named, nothing is said of what they spent, not that it was nothing.
    #[test]
    fn unknown_costs_are_not_zero() {
        let row = row(&[]);
        assert_eq!((row.cpu_us_per_op, row.disk_bytes_per_byte, row.memory_peak_bytes), (None, None, None));
        assert_eq!(row.refused, None, "a closed loop refuses nothing");
        assert_eq!(Table::new(COLUMNS).cells(&row).iter().filter(|cell| *cell == "-").count(), 5);
        let json = serde_json::to_value(&row).expect("an object");
        assert!(json["cpu_us_per_op"].is_null() && json["ops_per_s"] == 50.0);
    }

    /// Each workload is a line of its own, and each concurrency a point.
    #[test]
    fn plots_have_a_line_for_each_workload() {
        let (one, mut other) = (row(&[]), row(&[]));
        other.workload = "get".into();
        let plots = build_plots(&[one.clone(), one, other]);
        let lines: Vec<usize> = plots[0].lines.iter().map(|line| line.points.len()).collect();
        assert_eq!((plots.len(), lines), (2, vec![2, 1]));
    }
}
