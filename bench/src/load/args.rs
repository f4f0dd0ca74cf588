//! The command line of the load benchmark.

use crate::idle_connections::IdleConnectionArgs;
use crate::keys::KeyDistribution;
use crate::report::OutputFormat;
use crate::workload::Workload;
use clap::Args;
use std::path::PathBuf;

/// The default concurrencies for a closed loop and for a fixed rate.
pub(super) const IN_FLIGHT: [u32; 3] = [1, 64, 256];

pub(super) const IN_FLIGHT_AT_RATE: [u32; 1] = [256];

/// Options of the load benchmark.
#[derive(Debug, Args)]
pub struct LoadArgs {
    /// The servers' processes, for their CPU time, disk writes and memory.
    #[arg(long, value_delimiter = ',', value_name = "PID,PID")]
    pub(super) pids: Vec<u32>,
    /// The workloads to run.
    #[arg(long, value_enum, value_delimiter = ',', default_value = "put,get")]
    pub(super) workloads: Vec<Workload>,
    /// How many operations to keep in flight, or with --rate how many to have in flight at most [default: 1,64,256, or
    /// 256 with --rate].
    #[arg(long, value_delimiter = ',', value_name = "N,N", value_parser = clap::value_parser!(u32).range(1..=65_536))]
    in_flight: Vec<u32>,
    /// Starts this many operations per second regardless of latency, timing each from when it was due. Up to 10000 due
    /// operations wait while all --in-flight slots are busy; the rest are counted as refused.
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u32).range(1..=1_000_000))]
    pub(super) rate: Option<u32>,
    /// Seconds per measurement, after a warm-up of a fifth of that.
    #[arg(long, value_name = "N", default_value_t = 10, value_parser = clap::value_parser!(u64).range(1..=86_400))]
    pub(super) seconds: u64,
    /// The values' size in bytes.
    #[arg(long, value_name = "N", default_value_t = 256, value_parser = clap::value_parser!(u64).range(1..=1_048_576))]
    pub(super) value_bytes: u64,
    /// Number of keys.
    #[arg(long, value_name = "N", default_value_t = 100_000, value_parser = clap::value_parser!(u64).range(1..=1_000_000_000))]
    pub(super) keys: u64,
    /// Distribution of key accesses.
    #[arg(long, value_enum, default_value = "uniform")]
    pub(super) distribution: KeyDistribution,
    #[command(flatten)]
    pub(super) crowd: IdleConnectionArgs,
    /// Writes every key once, for this and later runs, and measures nothing. Without it, a run writes keys of its own, which
    /// are removed at the end.
    #[arg(long)]
    pub(super) fill: bool,
    /// Output format.
    #[arg(long, value_enum, default_value_t)]
    pub(super) output: OutputFormat,
    /// Also writes a self-contained HTML report with plots and the table.
    #[arg(long, value_name = "FILE")]
    pub(super) html: Option<PathBuf>,
}

impl LoadArgs {
    pub(super) fn in_flight(&self) -> &[u32] {
        match (self.in_flight.is_empty(), self.rate) {
            (false, _) => &self.in_flight,
            (true, None) => &IN_FLIGHT,
            (true, Some(_)) => &IN_FLIGHT_AT_RATE,
        }
    }
}
