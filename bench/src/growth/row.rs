//! The results of one scaling point, as a table row, a JSON object and plot points.

use super::point::{ScalingPoint, ScalingSeries};
use crate::measure::Measurement;
use crate::plot::{self, Plot, PlotLine};
use crate::table::{Column, Table, format_number};
use crate::trend::describe_trends;
use anyhow::Result;
use serde::Serialize;

/// Plots whose values span more than this factor use a logarithmic scale.
const TENFOLD_FROM: f64 = 20.0;

/// The columns that follow the varied number in every series.
const COLUMNS: &[Column<ScalingRow>] = &[
    ("PUTS/S", 8, |row| format_number(row.puts.ops_per_s, 0)),
    ("PUT MIB/S", 9, |row| format_number(row.puts.mib_per_s, 2)),
    ("PUT P50 MS", 10, |row| format_number(row.puts.p50_ms, 2)),
    ("PUT P99 MS", 10, |row| format_number(row.puts.p99_ms, 2)),
    ("PUT CPU µs", 10, |row| format_number(row.puts.cpu_us_per_op, 1)),
    ("GETS/S", 8, |row| format_number(row.gets.ops_per_s, 0)),
    ("GET P50 MS", 10, |row| format_number(row.gets.p50_ms, 2)),
    ("GET P99 MS", 10, |row| format_number(row.gets.p99_ms, 2)),
    ("GET CPU µs", 10, |row| format_number(row.gets.cpu_us_per_op, 1)),
    ("MIB", 7, |row| format_number(bytes_to_mib(row.memory_bytes), 0)),
    ("PEAK MIB", 8, |row| format_number(bytes_to_mib(row.memory_peak_bytes), 0)),
];

const RECOVERY_COLUMNS: &[Column<ScalingRow>] = &[
    ("ANSWERS S", 9, |row| format_number(row.recovery.map(|recovery| recovery.answers_s), 2)),
    ("READY S", 7, |row| format_number(row.recovery.map(|recovery| recovery.ready_s), 2)),
];

/// Results for one kind of operation.
#[derive(Clone, Copy, Debug, Serialize)]
pub(super) struct WorkloadStats {
    pub(super) ops_per_s: f64,
    /// Of keys and values that were acknowledged.
    mib_per_s: f64,
    p50_ms: f64,
    p99_ms: f64,
    /// Of all nodes.
    cpu_us_per_op: f64,
}

impl WorkloadStats {
    pub(super) fn from_measurement(measured: &Measurement<()>) -> Result<Self> {
        Ok(Self {
            ops_per_s: measured.throughput(),
            mib_per_s: bytes_to_mib(measured.tally.stored_bytes) / measured.seconds,
            p50_ms: measured.tally.quantile_ms(0.5),
            p99_ms: measured.tally.quantile_ms(0.99),
            cpu_us_per_op: measured.cpu_us_per_op()?,
        })
    }
}

/// Times measured from the restart of all nodes after SIGKILL.
#[derive(Clone, Copy, Debug, Serialize)]
pub(super) struct RecoveryTimes {
    /// Until the first linearizable get was answered.
    pub(super) answers_s: f64,
    /// Until every node reported ready.
    pub(super) ready_s: f64,
}

/// Figures of one point.
#[derive(Clone, Copy, Debug, Serialize)]
#[serde(tag = "kind", rename = "row")]
pub(super) struct ScalingRow {
    #[serde(flatten)]
    pub(super) point: ScalingPoint,
    pub(super) puts: WorkloadStats,
    pub(super) gets: WorkloadStats,
    /// Resident in all nodes together after both were measured.
    pub(super) memory_bytes: u64,
    /// The sum of the most that each node had until then.
    pub(super) memory_peak_bytes: u64,
    /// Where that was measured.
    pub(super) recovery: Option<RecoveryTimes>,
}

fn bytes_to_mib(bytes: u64) -> f64 {
    bytes as f64 / (1 << 20) as f64
}

impl ScalingRow {
    /// An empty table for the rows of a series.
    pub(super) fn table(series: ScalingSeries) -> Table<Self> {
        let (name, width) = match series {
            ScalingSeries::ValueSize => ("VALUE B", 8),
            ScalingSeries::DataSet => ("KEYS", 10),
            ScalingSeries::Groups => ("GROUPS", 6),
            ScalingSeries::Clients => ("IN FLIGHT", 9),
            ScalingSeries::Watchers => ("WATCHERS", 8),
        };
        let varied: Column<Self> = (name, width, |row| row.point.at.to_string());
        let recovery = if series == ScalingSeries::DataSet { RECOVERY_COLUMNS } else { &[] };
        Table::new(&[&[varied], COLUMNS, recovery].concat())
    }
}

/// A line's name, and its figure where a row has one.
type PlotLineSpec = (&'static str, fn(&ScalingRow) -> Option<f64>);

/// What is plotted against what grows.
struct PlotSpec {
    title: &'static str,
    unit: &'static str,
    /// Restricts the plot to one series.
    only: Option<ScalingSeries>,
    lines: &'static [PlotLineSpec],
}

const FIGURES: [PlotSpec; 6] = [
    PlotSpec {
        title: "operations a second",
        unit: "/s",
        only: None,
        lines: &[("puts", |row| Some(row.puts.ops_per_s)), ("gets", |row| Some(row.gets.ops_per_s))],
    },
    PlotSpec {
        title: "keys and values that puts stored, MiB a second",
        unit: " MiB/s",
        only: Some(ScalingSeries::ValueSize),
        lines: &[("puts", |row| Some(row.puts.mib_per_s))],
    },
    PlotSpec {
        title: "p99, ms",
        unit: " ms",
        only: None,
        lines: &[("p99 of puts", |row| Some(row.puts.p99_ms)), ("p99 of gets", |row| Some(row.gets.p99_ms))],
    },
    PlotSpec {
        title: "CPU time of all nodes, µs an operation",
        unit: " µs",
        only: None,
        lines: &[
            ("CPU time of a put", |row| Some(row.puts.cpu_us_per_op)),
            ("CPU time of a get", |row| Some(row.gets.cpu_us_per_op)),
        ],
    },
    PlotSpec {
        title: "memory of all nodes, MiB",
        unit: " MiB",
        only: None,
        lines: &[
            ("peak memory", |row| Some(bytes_to_mib(row.memory_peak_bytes))),
            ("memory at the end", |row| Some(bytes_to_mib(row.memory_bytes))),
        ],
    },
    PlotSpec {
        title: "recovery after SIGKILL to all nodes, s",
        unit: " s",
        only: Some(ScalingSeries::DataSet),
        lines: &[
            ("time to the first get", |row| Some(row.recovery?.answers_s)),
            ("time until all are ready", |row| Some(row.recovery?.ready_s)),
        ],
    },
];

/// The plots of a series, each with its sentence; none where nothing was measured.
pub(super) fn build_plots(series: ScalingSeries, rows: &[ScalingRow]) -> Vec<Plot> {
    let has = |figure: &&PlotSpec| figure.only.is_none_or(|only| only == series);
    FIGURES.iter().filter(has).filter_map(|figure| build_plot(series, figure, rows)).collect()
}

fn build_plot(series: ScalingSeries, figure: &PlotSpec, rows: &[ScalingRow]) -> Option<Plot> {
    let line = |(name, of): &PlotLineSpec| {
        let point = |row: &ScalingRow| Some(plot::PlotPoint::from_single_round(row.point.at, of(row)?));
        PlotLine { name: (*name).to_owned(), points: rows.iter().filter_map(point).collect() }
    };
    let lines: Vec<PlotLine> = figure.lines.iter().map(line).collect();
    let sentence = describe_trends(series.axis(), figure.unit, &lines)?;
    let figures = || lines.iter().flat_map(|line| line.points.iter().map(|point| point.median));
    let tenfold = figures().fold(0.0, f64::max) > TENFOLD_FROM * figures().fold(f64::INFINITY, f64::min);
    let title = format!("{}: {}", series.name(), figure.title);
    Some(Plot { is_logarithmic: tenfold, sentence: Some(sentence), ..Plot::new(title, series.axis(), lines) })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fixtures::{measurement, parse};
    use clap::ValueEnum;

    fn rows(series: ScalingSeries) -> Vec<ScalingRow> {
        let work = |ops_per_s| WorkloadStats {
            ops_per_s,
            mib_per_s: 0.5,
            p50_ms: 1.0,
            p99_ms: 2.0,
            cpu_us_per_op: 9.0,
        };
        let row = |point: ScalingPoint| ScalingRow {
            point,
            puts: work(100.0 * point.at as f64),
            gets: work(7.0),
            memory_bytes: 5 << 20,
            memory_peak_bytes: 6 << 20,
            recovery: (series == ScalingSeries::DataSet)
                .then_some(RecoveryTimes { answers_s: 1.5, ready_s: 2.0 }),
        };
        let args: crate::GrowthArgs = parse(&[
            "--keys=1,8,64",
            "--groups=1,8,64",
            "--clients=1,8,64",
            "--value-bytes=1,8,64",
            "--watchers=1,8,64",
        ]);
        args.points(series).into_iter().map(row).collect()
    }

    /// What was spent is each operation's part.
    #[test]
    fn work() {
        let work = WorkloadStats::from_measurement(&measurement(1 << 20, (), ())).expect("counters grew");
        assert_eq!((work.ops_per_s, work.mib_per_s, work.cpu_us_per_op), (50.0, 50.0, 250.0));
    }

    /// Every series has a cell for each of its columns, and recovery where it was measured.
    #[test]
    fn cells() {
        for &series in ScalingSeries::value_variants() {
            let mut table = ScalingRow::table(series);
            rows(series).into_iter().for_each(|row| drop(table.add(row)));
            let recovers = table.column_names().iter().any(|column| column == "READY S");
            assert_eq!(recovers, series == ScalingSeries::DataSet);
        }
        let json = serde_json::to_value(rows(ScalingSeries::DataSet)[0]).expect("an object");
        assert_eq!((&json["series"], &json["at"], &json["keys"]), (&"data-set".into(), &1.into(), &1.into()));
        assert_eq!(json["kind"], "row");
        assert_eq!(json["recovery"]["answers_s"], 1.5);
    }

    /// Each plot has a sentence that summarises its figures, and a scale that fits them; unmeasured figures have no plot.
    #[test]
    fn sentences() {
        for (&series, count) in ScalingSeries::value_variants().iter().zip([5, 5, 4, 4, 4]) {
            let plots = build_plots(series, &rows(series));
            assert_eq!(plots.len(), count, "{series:?}");
            let axis = series.axis();
            let expected = format!(
                "From 1 to 64 {axis}, puts grew from 100/s to 6400/s, in proportion; gets stayed at 7.00/s."
            );
            assert_eq!(plots[0].sentence, Some(expected));
            assert!(plots[0].is_logarithmic && !plots[count - 1].is_logarithmic);
        }
        let recovery =
            build_plots(ScalingSeries::DataSet, &rows(ScalingSeries::DataSet)).pop().expect("a plot");
        assert!(recovery.sentence.expect("a sentence").contains("time to the first get stayed at 1.50 s"));
        assert!(build_plots(ScalingSeries::Groups, &[]).is_empty());
    }
}
