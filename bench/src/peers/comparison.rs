//! Aggregates the rounds: medians and spreads per system, ratios within rounds, and plots.

use crate::measure::Measurement;
use crate::plot::{Plot, PlotLine, PlotPoint};
use crate::statistics::{MedianRange, median};
use crate::table::{Column, UNKNOWN, format_number};
use anyhow::Result;
use serde::Serialize;

pub(super) const COLUMNS: &[Column<SystemRow>] = &[
    ("WORKLOAD", 8, |row| row.workload.clone()),
    ("IN FLIGHT", 9, |row| row.in_flight.to_string()),
    ("SERVER", 8, |row| row.server.to_owned()),
    ("OPS/S", 22, |row| format_spread(row.spreads.ops_per_s, 0)),
    ("P50 MS", 22, |row| format_spread(row.spreads.p50_ms, 2)),
    ("P99 MS", 24, |row| format_spread(row.spreads.p99_ms, 2)),
    ("CPU µs/OP", 26, |row| format_spread(row.spreads.cpu_us_per_op, 1)),
    ("DISK B/B", 8, |row| format_number(row.disk_bytes_per_byte, 1)),
];

pub(super) const RATIO_COLUMNS: &[Column<RatioRow>] = &[
    ("WORKLOAD", 8, |row| row.workload.clone()),
    ("IN FLIGHT", 9, |row| row.in_flight.to_string()),
    ("RATIO", 14, |row| row.of.clone()),
    ("OPS/S", 19, |row| format_spread(row.spreads.ops_per_s, 2)),
    ("P50", 20, |row| format_spread(row.spreads.p50_ms, 2)),
    ("P99", 20, |row| format_spread(row.spreads.p99_ms, 2)),
    ("CPU/OP", 21, |row| format_spread(row.spreads.cpu_us_per_op, 2)),
];

/// One system's results in one round.
#[derive(Clone, Copy, Debug, Serialize)]
pub(super) struct RoundSample {
    pub(super) ops_per_s: f64,
    p50_ms: f64,
    p99_ms: f64,
    /// Of all its processes.
    cpu_us_per_op: f64,
    /// Bytes that were written to the disk for each byte of key and value that was acknowledged, where that is known.
    disk_bytes_per_byte: Option<f64>,
}

impl RoundSample {
    /// The measurement's counters are the bytes written to the disk by all that use it, where that is known.
    pub(super) fn from_measurement(measured: &Measurement<Option<u64>>) -> Result<Self> {
        let (before, after) = (measured.before.counters, measured.after.counters);
        let disk_bytes = after.zip(before).and_then(|(after, before)| after.checked_sub(before));
        Ok(Self {
            ops_per_s: measured.throughput(),
            p50_ms: measured.tally.quantile_ms(0.5),
            p99_ms: measured.tally.quantile_ms(0.99),
            cpu_us_per_op: measured.cpu_us_per_op()?,
            disk_bytes_per_byte: disk_bytes.and_then(|bytes| measured.per_stored_byte(bytes)),
        })
    }
}

/// The figures that are compared, each over all rounds.
#[derive(Debug, Serialize)]
struct MedianRanges {
    ops_per_s: Option<MedianRange>,
    p50_ms: Option<MedianRange>,
    p99_ms: Option<MedianRange>,
    cpu_us_per_op: Option<MedianRange>,
}

impl MedianRanges {
    /// Calls `summarize` with the accessor of each figure.
    fn new(summarize: impl Fn(fn(&RoundSample) -> f64) -> Option<MedianRange>) -> Self {
        Self {
            ops_per_s: summarize(|sample| sample.ops_per_s),
            p50_ms: summarize(|sample| sample.p50_ms),
            p99_ms: summarize(|sample| sample.p99_ms),
            cpu_us_per_op: summarize(|sample| sample.cpu_us_per_op),
        }
    }
}

/// One system under one workload at one concurrency.
#[derive(Debug, Serialize)]
#[serde(tag = "kind", rename = "row")]
pub(super) struct SystemRow {
    workload: String,
    in_flight: u32,
    server: &'static str,
    #[serde(flatten)]
    spreads: MedianRanges,
    disk_bytes_per_byte: Option<f64>,
    rounds: Vec<RoundSample>,
}

impl SystemRow {
    /// `None` without rounds, as where the system does not support the workload.
    pub(super) fn new(
        workload: String,
        in_flight: u32,
        server: &'static str,
        rounds: Vec<RoundSample>,
    ) -> Option<Self> {
        let spreads = MedianRanges::new(|figure| MedianRange::from_values(rounds.iter().map(figure)));
        let disk_bytes_per_byte = median(rounds.iter().filter_map(|sample| sample.disk_bytes_per_byte));
        (!rounds.is_empty()).then_some(Self {
            workload,
            in_flight,
            server,
            spreads,
            disk_bytes_per_byte,
            rounds,
        })
    }
}

/// The ratios of flotilla's results to another system's, per round.
#[derive(Debug, Serialize)]
#[serde(tag = "kind", rename = "ratio")]
pub(super) struct RatioRow {
    workload: String,
    in_flight: u32,
    /// The two systems.
    of: String,
    #[serde(flatten)]
    spreads: MedianRanges,
}

/// Compares each row of flotilla, which is the first system, with the other systems' rows that follow it.
pub(super) fn ratios(rows: &[SystemRow]) -> Vec<RatioRow> {
    let ratio = |ours: &SystemRow, theirs: &SystemRow| {
        let pairs = || ours.rounds.iter().zip(&theirs.rounds);
        let spreads = MedianRanges::new(|figure| {
            MedianRange::from_ratios(pairs().map(|(ours, theirs)| (figure(ours), figure(theirs))))
        });
        let of = format!("{}/{}", ours.server, theirs.server);
        RatioRow { workload: ours.workload.clone(), in_flight: ours.in_flight, of, spreads }
    };
    let groups = rows.chunk_by(|_, next| next.server != rows[0].server);
    groups.flat_map(|group| group[1..].iter().map(|theirs| ratio(&group[0], theirs))).collect()
}

/// Throughput and p99 against what is in flight: a pair of plots for each workload, with a line for each system.
pub(super) fn build_plots(rows: &[SystemRow]) -> Vec<Plot> {
    let plot = |workload: &str, title: &str, figure: fn(&MedianRanges) -> Option<MedianRange>| {
        let mut lines: Vec<PlotLine> = Vec::new();
        for row in rows.iter().filter(|row| row.workload == workload) {
            let Some(MedianRange { median, min, max }) = figure(&row.spreads) else { continue };
            let point = PlotPoint { at: row.in_flight.into(), median, min, max };
            match lines.iter_mut().find(|line| line.name == row.server) {
                Some(line) => line.points.push(point),
                None => lines.push(PlotLine { name: row.server.to_owned(), points: vec![point] }),
            }
        }
        Plot::new(format!("{workload}: {title}"), "in flight", lines)
    };
    let both = |workload| {
        [plot(workload, "operations a second", |of| of.ops_per_s), plot(workload, "p99, ms", |of| of.p99_ms)]
    };
    let mut workloads: Vec<&str> = rows.iter().map(|row| row.workload.as_str()).collect();
    workloads.dedup();
    workloads.into_iter().flat_map(both).collect()
}

fn format_spread(spread: Option<MedianRange>, decimals: usize) -> String {
    spread.map_or_else(|| UNKNOWN.to_owned(), |spread| spread.format(decimals))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fixtures::measurement;
    use crate::table::Table;
    use serde_json::json;

    fn row(server: &'static str, ops_per_s: &[f64]) -> Option<SystemRow> {
        let (p50_ms, p99_ms, cpu_us_per_op, disk_bytes_per_byte) = (1.0, 2.0, 0.0, Some(4.0));
        let sample =
            |&ops_per_s| RoundSample { ops_per_s, p50_ms, p99_ms, cpu_us_per_op, disk_bytes_per_byte };
        SystemRow::new("http-put".into(), 64, server, ops_per_s.iter().map(sample).collect())
    }

    fn comparison() -> [SystemRow; 2] {
        assert!(row("redis", &[]).is_none(), "Redis has no HTTP");
        [row("flotilla", &[200.0, 300.0, 400.0]), row("etcd", &[100.0, 100.0, 400.0])]
            .map(|row| row.expect("rounds"))
    }

    /// A system's costs are those of its processes, but for the disk, which all share.
    #[test]
    fn samples() {
        let sample =
            RoundSample::from_measurement(&measurement(50, Some(100), Some(15_100))).expect("counters grew");
        assert_eq!(
            (sample.ops_per_s, sample.cpu_us_per_op, sample.disk_bytes_per_byte),
            (50.0, 250.0, Some(3.0))
        );
        let mut measured = measurement(50, None, None);
        let unknown = RoundSample::from_measurement(&measured).expect("counters grew");
        assert_eq!(unknown.disk_bytes_per_byte, None);
        std::mem::swap(&mut measured.before, &mut measured.after);
        assert!(RoundSample::from_measurement(&measured).is_err(), "a server was restarted");
    }

    /// Rows have medians and spreads, as text and as objects.
    #[test]
    fn rows() {
        let [ours, theirs] = comparison().map(|row| Table::new(COLUMNS).cells(&row));
        assert_eq!(ours[3], "300 (200..400)");
        assert_eq!((theirs[3].as_str(), theirs[4].as_str()), ("100 (100..400)", "1.00"));
        assert_eq!(ours[7], "4.0");
    }

    /// Ratios are taken within rounds; where something is divided by nothing, there is none.
    #[test]
    fn ratios() {
        let rows = super::ratios(&comparison());
        assert_eq!(rows.len(), 1);
        let cells = Table::new(RATIO_COLUMNS).cells(&rows[0]);
        assert_eq!(cells[2..], ["flotilla/etcd", "2.00 (1.00..3.00)", "1.00", "1.00", "-"]);
        let json = json!(rows[0]);
        assert_eq!((&json["kind"], &json["of"]), (&json!("ratio"), &json!("flotilla/etcd")));
        assert_eq!(json["ops_per_s"], json!({"median": 2.0, "min": 1.0, "max": 3.0}));
        assert!(json["cpu_us_per_op"].is_null());
    }

    /// Each workload has a plot of throughput and one of p99, with a line for each system that was measured.
    #[test]
    fn plots() {
        let plots = build_plots(&comparison());
        let titles: Vec<&str> = plots.iter().map(|plot| plot.title.as_str()).collect();
        assert_eq!(titles, ["http-put: operations a second", "http-put: p99, ms"]);
        assert_eq!(plots[0].lines.len(), 2);
        assert!((plots[0].lines[1].points[0].max - 400.0).abs() < 1e-9);
    }
}
