//! Compares flotilla with etcd and Redis: three nodes each of the first two and one Redis, on the same machine and disk,
//! each driven through its native client.
//!
//! Machine performance drifts, so the systems alternate within each round, rounds repeat, and ratios are computed per round.
//! All servers stay up: an idle one costs only heartbeats, while a suspended one would resume with elections.

mod comparison;
mod coordination;
mod etcd;
mod etcd_client;
mod flotilla;
mod http;
mod redis;
mod store;

use crate::cleanup::BenchOutcome;
use crate::cluster::LocalCluster;
use crate::disk::DiskCounters;
use crate::harness::HarnessArgs;
use crate::html::HtmlReport;
use crate::keys::{KeyDistribution, KeyGenerator};
use crate::load::{FILLERS, fill_keys};
use crate::measure::{BenchWorker, MeasurementPlan, measure};
use crate::probe::HardwareBaseline;
use crate::process::ProcessUsage;
use crate::report::{OutputFormat, ReportProperty, print_properties, report_property};
use crate::servers::ServerProcesses;
use anyhow::{Context, Result};
use clap::{Args, ValueEnum};
use comparison::{Comparison, RoundSample, SystemCosts};
use serde_json::json;
use std::path::{Path, PathBuf};
use store::{StoreWorker, SystemClients};

/// How many connections a client of a single server spreads its operations over.
const CONNECTIONS: usize = 16;

/// The number of plain HTTP connections, each with one request in flight.
const HTTP_CONNECTIONS: u32 = 64;

/// Options of the comparison benchmark.
#[derive(Debug, Args)]
pub struct PeersArgs {
    /// The systems to compare flotilla with.
    #[arg(long, value_enum, value_delimiter = ',', default_value = "etcd,redis")]
    vs: Vec<ComparedSystem>,
    /// The workloads to run.
    #[arg(long, value_enum, value_delimiter = ',', default_value = "put,get,http-put,http-get")]
    workloads: Vec<ComparisonWorkload>,
    /// How many operations to keep in flight; HTTP always has 64 connections.
    #[arg(long, value_delimiter = ',', value_name = "N,N", default_value = "1,64,256,1024", value_parser = clap::value_parser!(u32).range(1..=4_096))]
    in_flight: Vec<u32>,
    /// Number of rounds.
    #[arg(long, value_name = "N", default_value_t = 5, value_parser = clap::value_parser!(u32).range(1..=1_000))]
    rounds: u32,
    /// Seconds per measurement, after a warm-up of a fifth of that.
    #[arg(long, value_name = "N", default_value_t = 5, value_parser = clap::value_parser!(u64).range(1..=3_600))]
    seconds: u64,
    /// The values' size in bytes.
    #[arg(long, value_name = "N", default_value_t = 256, value_parser = clap::value_parser!(u64).range(1..=1_048_576))]
    value_bytes: u64,
    /// Number of keys, accessed uniformly.
    #[arg(long, value_name = "N", default_value_t = 10_000, value_parser = clap::value_parser!(u64).range(1..=10_000_000))]
    keys: u64,
    /// The etcd to start, 3.4 or newer.
    #[arg(long, value_name = "PATH", default_value = "etcd")]
    etcd: PathBuf,
    /// The Redis to start.
    #[arg(long, value_name = "PATH", default_value = "redis-server")]
    redis: PathBuf,
    #[command(flatten)]
    trial: HarnessArgs,
}

/// Another system.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
enum ComparedSystem {
    /// Three nodes of etcd.
    Etcd,
    /// One Redis that syncs every write before it answers.
    Redis,
}

/// The operation that a benchmark repeats.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
enum ComparisonWorkload {
    /// Replaces values.
    Put,
    /// Reads values, linearizably.
    Get,
    /// Replaces values over plain HTTP, one request after the other on each of 64 connections.
    HttpPut,
    /// Reads values over plain HTTP, likewise.
    HttpGet,
    /// Writes two keys in one transaction.
    Txn,
    /// Keeps leases alive.
    KeepAlive,
    /// Changes a key and waits until 100 watchers have received the change.
    Watch,
}

impl ComparisonWorkload {
    /// As it is said on the command line.
    fn name(self) -> &'static str {
        match self {
            Self::Put => "put",
            Self::Get => "get",
            Self::HttpPut => "http-put",
            Self::HttpGet => "http-get",
            Self::Txn => "txn",
            Self::KeepAlive => "keep-alive",
            Self::Watch => "watch",
        }
    }

    fn is_http(self) -> bool {
        matches!(self, Self::HttpPut | Self::HttpGet)
    }

    /// Whether the workload needs transactions, leases or watches.
    fn is_coordination(self) -> bool {
        matches!(self, Self::Txn | Self::KeepAlive | Self::Watch)
    }

    fn writes(self) -> bool {
        matches!(self, Self::Put | Self::HttpPut)
    }
}

/// One of the systems, as far as it has been started.
#[derive(Debug)]
enum RunningSystem {
    Flotilla(LocalCluster),
    Etcd(etcd::EtcdCluster),
    Redis(redis::RedisServer),
}

impl RunningSystem {
    fn name(&self) -> &'static str {
        match self {
            Self::Flotilla(_) => "flotilla",
            Self::Etcd(_) => "etcd",
            Self::Redis(_) => "redis",
        }
    }

    fn pids(&self) -> &[u32] {
        match self {
            Self::Flotilla(cluster) => &cluster.pids,
            Self::Etcd(cluster) => &cluster.pids,
            Self::Redis(server) => &server.pids,
        }
    }

    /// Connects anew: the leader may have changed.
    async fn connect(&self) -> Result<SystemClients> {
        let connected = match self {
            Self::Flotilla(cluster) => flotilla::connect(cluster).await,
            Self::Etcd(cluster) => cluster.connect().await,
            Self::Redis(server) => server.connect().await,
        };
        connected.with_context(|| format!("cannot connect to {}", self.name()))
    }
}

/// Compares the executable `flotilla` with other systems, until done or `stop` yields a signal. Always stops its servers.
///
/// # Errors
/// A server that cannot be started, or the first operation that failed.
pub async fn run<S>(
    args: &PeersArgs,
    flotilla: &Path,
    stop: impl Future<Output = S>,
) -> Result<BenchOutcome<S>> {
    let work = async |dir: &Path, servers: &mut ServerProcesses| compare(args, flotilla, dir, servers).await;
    args.trial.run("peers", work, stop).await
}

/// Measures everything, prints it, and returns it as a page.
async fn compare(
    args: &PeersArgs,
    flotilla: &Path,
    dir: &Path,
    servers: &mut ServerProcesses,
) -> Result<HtmlReport> {
    let (disk, probe) = (DiskCounters::for_directory(dir)?, HardwareBaseline::measure(dir).await?);
    let (peers, output) = (start_systems(args, flotilla, dir, servers).await?, args.trial.output);
    let mut facts = probe.facts();
    for peer in &peers {
        facts.push(report_property(peer.name(), fill_system(peer, args).await?));
    }
    facts.push(report_property(
        "measured",
        format!(
            "{} × {} s, in turns, {} keys, values of {} bytes",
            args.rounds, args.seconds, args.keys, args.value_bytes
        ),
    ));
    print_properties(output, &facts, &probe.json())?;
    let mut comparison = Comparison::new(peers.iter().map(RunningSystem::name).collect());
    output.print(&comparison.header(), None)?;
    for &workload in &args.workloads {
        let in_flight: &[u32] = if workload.is_http() { &[HTTP_CONNECTIONS] } else { &args.in_flight };
        for &in_flight in in_flight {
            let samples = measure_rounds(&peers, &disk, servers, args, workload, in_flight).await?;
            for row in comparison.add(workload.name(), in_flight, samples)? {
                output.print(&row.text, Some(&row.json))?;
            }
        }
    }
    print_summary(args, &peers, comparison, facts)
}

/// Prints the ratios and what memory was used, and makes a page of everything.
fn print_summary(
    args: &PeersArgs,
    peers: &[RunningSystem],
    comparison: Comparison,
    mut facts: Vec<ReportProperty>,
) -> Result<HtmlReport> {
    let ((ratios, rows), output) = (comparison.ratios()?, args.trial.output);
    output.print("", None)?;
    output.print(&ratios.header(), None)?;
    for row in &rows {
        output.print(&row.text, Some(&row.json))?;
    }
    let mut memory = Vec::new();
    for peer in peers {
        let peak = ProcessUsage::read(peer.pids())?.memory_peak_bytes;
        memory.push((peer.name(), peak));
    }
    let peaks: Vec<String> = memory.iter().map(|(name, peak)| format!("{name} {} MiB", peak >> 20)).collect();
    let peaks = peaks.join(", ");
    match output {
        OutputFormat::Table => crate::print_result(&format!("\npeak memory of all processes: {peaks}"))?,
        OutputFormat::Json => {
            for (name, peak) in memory {
                crate::print_result(
                    &json!({"kind": "memory", "server": name, "peak_bytes": peak}).to_string(),
                )?;
            }
        }
    }
    facts.push(report_property("peak memory of all processes", peaks));
    let plots = comparison.plots();
    let tables = vec![("Ratios of the rounds".to_owned(), ratios), ("Measured".to_owned(), comparison.table)];
    Ok(HtmlReport { title: "flotilla beside its peers".to_owned(), facts, plots, tables })
}

/// Starts all systems and waits until each has a leader, flotilla first.
async fn start_systems(
    args: &PeersArgs,
    flotilla: &Path,
    dir: &Path,
    servers: &mut ServerProcesses,
) -> Result<Vec<RunningSystem>> {
    let mut peers = vec![RunningSystem::Flotilla(LocalCluster::start(servers, flotilla, dir, &[]).await?)];
    if args.vs.contains(&ComparedSystem::Etcd) {
        peers.push(RunningSystem::Etcd(etcd::EtcdCluster::start(servers, &args.etcd, dir).await?));
    }
    if args.vs.contains(&ComparedSystem::Redis) {
        peers.push(RunningSystem::Redis(redis::RedisServer::start(servers, &args.redis, dir).await?));
    }
    Ok(peers)
}

/// Writes every key once and returns the system's description.
async fn fill_system(peer: &RunningSystem, args: &PeersArgs) -> Result<String> {
    let connections = peer.connect().await?;
    let client = connections.natives[0].clone();
    let put = move |key: String, value: Vec<u8>| {
        let mut client = client.clone();
        async move { client.put(&key, &value).await }
    };
    let keys = KeyGenerator::new(args.keys, KeyDistribution::Uniform)?;
    let filled = fill_keys(keys, usize::try_from(args.value_bytes)?, FILLERS, put).await;
    filled.with_context(|| format!("cannot fill {}", peer.name()))?;
    Ok(connections.about)
}

/// Each system in turn, round by round.
async fn measure_rounds(
    peers: &[RunningSystem],
    disk: &DiskCounters,
    servers: &mut ServerProcesses,
    args: &PeersArgs,
    workload: ComparisonWorkload,
    in_flight: u32,
) -> Result<Vec<Vec<Option<RoundSample>>>> {
    let mut samples = vec![Vec::new(); peers.len()];
    for round in 1..=args.rounds {
        for (peer, samples) in peers.iter().zip(&mut samples) {
            let sample = measure_system(peer, disk, args, workload, in_flight).await;
            // A dead server explains failed operations, so check for that first.
            servers.check_running()?;
            let sample = sample.with_context(|| {
                format!("{} with {in_flight} in flight at {}", workload.name(), peer.name())
            })?;
            if let Some(RoundSample { ops_per_s, .. }) = &sample {
                crate::print_progress(&format!(
                    "{} with {in_flight} in flight, round {round} of {}: {} {ops_per_s:.0} ops/s",
                    workload.name(),
                    args.rounds,
                    peer.name()
                ))?;
            }
            samples.push(sample);
        }
    }
    Ok(samples)
}

/// `None` if the system does not support the workload or its protocol.
async fn measure_system(
    peer: &RunningSystem,
    disk: &DiskCounters,
    args: &PeersArgs,
    workload: ComparisonWorkload,
    in_flight: u32,
) -> Result<Option<RoundSample>> {
    let connections = peer.connect().await?;
    let natives = &connections.natives;
    if workload.is_coordination() && matches!(peer, RunningSystem::Redis(_)) {
        return Ok(None);
    }
    let sample = match workload {
        ComparisonWorkload::Txn => {
            collect_sample(coordination::transaction_workers(natives, in_flight), peer, disk, args).await
        }
        ComparisonWorkload::KeepAlive => {
            collect_sample(coordination::lease_renewal_workers(natives, in_flight).await?, peer, disk, args)
                .await
        }
        ComparisonWorkload::Watch => {
            collect_sample(coordination::watch_workers(natives, in_flight).await?, peer, disk, args).await
        }
        ComparisonWorkload::Put
        | ComparisonWorkload::Get
        | ComparisonWorkload::HttpPut
        | ComparisonWorkload::HttpGet => {
            let keys = KeyGenerator::new(args.keys, KeyDistribution::Uniform)?;
            let mut workers = Vec::new();
            for index in 0..in_flight {
                let Some(store) = connections.connection_for_worker(workload.is_http(), index).await? else {
                    return Ok(None);
                };
                let value_bytes = usize::try_from(args.value_bytes)?;
                workers.push(StoreWorker::new(store, workload.writes(), keys, value_bytes, index));
            }
            collect_sample(workers, peer, disk, args).await
        }
    };
    sample.map(Some)
}

/// Runs the workers against one system.
async fn collect_sample(
    workers: Vec<impl BenchWorker>,
    peer: &RunningSystem,
    disk: &DiskCounters,
    args: &PeersArgs,
) -> Result<RoundSample> {
    let spent = async || {
        Ok(SystemCosts { usage: ProcessUsage::read(peer.pids())?, disk_bytes: disk.written_bytes()? })
    };
    let measured = measure(workers, MeasurementPlan::new(args.seconds, None), spent).await?;
    RoundSample::from_measurement(&measured)
}

#[cfg(test)]
mod tests {
    use super::*;
    use clap::Parser;

    #[derive(Debug, Parser)]
    struct Command {
        #[command(flatten)]
        peers: PeersArgs,
    }

    fn parse(arguments: &[&str]) -> Result<PeersArgs, clap::Error> {
        let arguments = std::iter::once("bench").chain(arguments.iter().copied());
        Command::try_parse_from(arguments).map(|command| command.peers)
    }

    /// What would measure nothing, or beside nothing that is known, is refused.
    #[test]
    fn arguments() {
        let args = parse(&["--vs", "etcd", "--in-flight", "1,64", "--workloads", "put,http-get"]);
        let args = args.expect("good arguments");
        assert_eq!((args.vs, args.in_flight), (vec![ComparedSystem::Etcd], vec![1, 64]));
        assert_eq!(args.workloads, [ComparisonWorkload::Put, ComparisonWorkload::HttpGet]);
        for bad in
            ["--vs=consul", "--rounds=0", "--seconds=0", "--in-flight=0", "--keys=0", "--value-bytes=0"]
        {
            assert!(parse(&[bad]).is_err(), "{bad}");
        }
    }

    /// A workload is called in results as on the command line.
    #[test]
    fn workloads_have_one_name() {
        for workload in ComparisonWorkload::value_variants() {
            let value = workload.to_possible_value().expect("it can be said");
            assert_eq!(value.get_name(), workload.name());
        }
    }

    /// A run whose first server cannot be started fails, says what to do, and leaves no directory behind.
    #[tokio::test]
    async fn failures_leave_nothing_behind() {
        let dir = tempfile::tempdir().expect("a directory");
        let path = dir.path().to_str().expect("UTF-8");
        let args = parse(&["--dir", path, "--keys", "1"]).expect("good arguments");
        let ended = run(&args, Path::new("/nowhere/flotilla"), std::future::pending::<&str>()).await;
        let why = format!("{:#}", ended.expect_err("there is no such program"));
        assert!(why.contains("cannot start /nowhere/flotilla"), "{why}");
        assert_eq!(std::fs::read_dir(dir.path()).expect("a directory").count(), 0);
    }
}
