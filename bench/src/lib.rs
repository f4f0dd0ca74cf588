//! Black-box benchmarks: load and its server cost, shard moves, watch latency, transactions and leases, comparison with etcd
//! and Redis, scaling, and the client impact of restarts, upgrades and certificate rotation.
//!
//! ```text
//!   load     a cluster that runs        ──┐                     ┌── process, metrics: what the servers spent
//!   peers    servers that it starts     ──┼─▶ measure ──────────┤
//!   growth   one cluster after another  ──┘   closed or open    ├── tally: latencies
//!   rolling  a cluster that changes     ────▶ users ────────────┘
//!                                               │
//!                                               ▼
//!                                             report: table, JSON, or a page with plots and what they show
//! ```
//!
//! Any failure aborts a benchmark, because failed operations would distort its results. Only `rolling` continues, since it
//! counts failures, and returns the error at the end. A benchmark always stops the servers that it started.

mod cleanup;
mod cluster;
mod compat;
mod coordination;
mod disk;
#[cfg(test)]
mod fixtures;
mod growth;
mod harness;
mod html;
mod idle_connections;
mod keys;
mod load;
mod markup;
mod measure;
mod metrics;
mod moves;
mod open_loop;
mod peers;
mod plot;
mod ports;
mod probe;
mod process;
mod report;
mod rolling;
mod servers;
mod statistics;
mod table;
mod tally;
mod tasks;
mod timer;
mod trend;
mod watch_latency;
mod workload;

pub use cleanup::BenchOutcome;
pub use coordination::{CoordinationArgs, run as agree};
pub use growth::{GrowthArgs, run as growth};
pub use load::{LoadArgs, run as load};
pub use moves::{MoveArgs, run as moves};
pub use peers::{PeersArgs, run as peers};
pub use rolling::{RollingArgs, run as rolling};
pub use watch_latency::{WatchArgs, run as watch};

use anyhow::{Context, Result};
use client::{Client, Config, Credentials};
use std::io::Write as _;
use std::sync::OnceLock;
use std::time::Duration;

#[doc(hidden)]
pub use compat::*;

/// The timeout of HTTP requests to servers.
const HTTP_TIMEOUT: Duration = Duration::from_secs(10);

/// Credentials for an existing cluster.
static CREDENTIALS: OnceLock<Credentials> = OnceLock::new();

/// Sets the credentials for the cluster under test. Only the first call has an effect.
pub fn set_credentials(credentials: Credentials) {
    CREDENTIALS.get_or_init(|| credentials);
}

fn credentials() -> Credentials {
    CREDENTIALS.get().cloned().unwrap_or_default()
}

/// A client of the existing cluster of `nodes`.
async fn connect(nodes: &[String]) -> Result<Client> {
    connect_with(nodes, credentials(), Config::default()).await
}

async fn connect_with(nodes: &[String], credentials: Credentials, config: Config) -> Result<Client> {
    let config = Config { credentials, ..config };
    Ok(Client::builder().config(config).seeds(nodes.iter().map(String::as_str)).connect().await?)
}

/// An HTTP client for direct requests to the servers.
fn build_http_client(credentials: &Credentials) -> Result<reqwest::Client> {
    credentials.http().timeout(HTTP_TIMEOUT).build().context("cannot make HTTP requests")
}

/// A flag's value as it is written on the command line.
fn value_name(value: impl clap::ValueEnum) -> String {
    value.to_possible_value().map_or_else(String::new, |value| value.get_name().to_owned())
}

/// The reader of the results has closed the pipe.
#[derive(Clone, Copy, Debug, thiserror::Error)]
#[error("standard output was closed")]
pub struct ClosedOutput;

/// A result, on stdout.
fn print_result(line: &str) -> Result<()> {
    match writeln!(std::io::stdout().lock(), "{line}") {
        Err(error) if error.kind() == std::io::ErrorKind::BrokenPipe => Err(ClosedOutput.into()),
        result => result.context("standard output"),
    }
}

/// Prints progress on stderr.
fn print_progress(line: &str) -> Result<()> {
    writeln!(std::io::stderr().lock(), "{line}").context("standard error")
}
