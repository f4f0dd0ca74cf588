//! Compares flotilla with etcd, Redis and ZooKeeper: one Redis and three nodes of each other, on the same machine and disk,
//! each driven through its native client.
//!
//! Machine performance drifts, so the systems alternate within each round, rounds repeat, and ratios are computed per round.
//! All servers stay up: an idle one costs only heartbeats, while a suspended one would resume with elections.

mod comparison;
mod connector;
mod coordination;
mod etcd;
mod etcd_client;
mod flotilla;
mod http;
mod kubernetes;
mod redis;
mod redis_client;
mod security;
mod store;
mod znode_creation;
mod zookeeper;
mod zookeeper_client;

use crate::cleanup::BenchOutcome;
use crate::disk::DiskCounters;
use crate::harness::HarnessArgs;
use crate::keys::{KeyDistribution, KeyGenerator};
use crate::load::{FILLERS, fill_keys};
use crate::measure::{BenchWorker, MeasurementPlan, measure};
use crate::output::{print_progress, value_name};
use crate::probe::HardwareBaseline;
use crate::process::ProcessUsage;
use crate::report::Report;
use crate::servers::ServerProcesses;
use crate::table::Table;
use anyhow::{Context, Result, ensure};
use clap::{Args, ValueEnum};
use comparison::{RoundSample, SystemRow};
use security::SecurityFiles;
use serde_json::json;
use std::path::{Path, PathBuf};
use store::{NativeClient, StoreWorker, SystemClients};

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
    /// The number of watchers in the workload `watch`, each on a stream of its own.
    #[arg(long, value_name = "N", default_value_t = 100, value_parser = clap::value_parser!(u32).range(1..=100_000))]
    watchers: u32,
    /// Drive flotilla through its etcd endpoint, with the same client as etcd.
    #[arg(long)]
    etcd_endpoint: bool,
    /// Use TLS for clients and between nodes, and a token with each request, in both systems. Needs --vs etcd.
    #[arg(long)]
    secure: bool,
    /// The etcd to start, 3.4 or newer.
    #[arg(long, value_name = "PATH", default_value = "etcd")]
    etcd: PathBuf,
    /// The Redis to start.
    #[arg(long, value_name = "PATH", default_value = "redis-server")]
    redis: PathBuf,
    /// The class path of the ZooKeeper to start.
    #[arg(long, value_name = "PATH", default_value = "/usr/share/java/zookeeper.jar")]
    zookeeper: PathBuf,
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
    /// Three servers of ZooKeeper, alone. flotilla is driven through its ZooKeeper endpoint, and neither's reads are linearizable.
    Zookeeper,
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
    /// Changes a key and waits until all watchers have received the change.
    Watch,
    /// Kubernetes' transaction: a put on condition of the key's revision. Only through etcd's API.
    Update,
    /// Lists all keys in pages of 500. Only through etcd's API.
    List,
    /// Creates znodes below one parent. Only through ZooKeeper's protocol.
    Create,
}

impl ComparisonWorkload {
    fn is_http(self) -> bool {
        matches!(self, Self::HttpPut | Self::HttpGet)
    }

    fn writes(self) -> bool {
        matches!(self, Self::Put | Self::HttpPut)
    }
}

/// One of the systems, as far as it has been started.
#[derive(Debug)]
enum RunningSystem {
    Flotilla(flotilla::FlotillaCluster),
    EtcdEndpoint(etcd::EtcdCluster),
    Etcd(etcd::EtcdCluster),
    Redis(redis::RedisServer),
    ZooKeeperEndpoint(zookeeper::ZooKeeperEnsemble),
    ZooKeeper(zookeeper::ZooKeeperEnsemble),
}

impl RunningSystem {
    fn name(&self) -> &'static str {
        match self {
            Self::Flotilla(_) | Self::EtcdEndpoint(_) | Self::ZooKeeperEndpoint(_) => "flotilla",
            Self::ZooKeeper(_) => "zookeeper",
            Self::Etcd(_) => "etcd",
            Self::Redis(_) => "redis",
        }
    }

    fn pids(&self) -> &[u32] {
        match self {
            Self::Flotilla(cluster) => &cluster.nodes.pids,
            Self::EtcdEndpoint(cluster) | Self::Etcd(cluster) => &cluster.pids,
            Self::Redis(server) => &server.pids,
            Self::ZooKeeperEndpoint(ensemble) | Self::ZooKeeper(ensemble) => &ensemble.pids,
        }
    }

    /// Connects anew: the leader may have changed.
    async fn connect(&self) -> Result<SystemClients> {
        let connected = match self {
            Self::Flotilla(cluster) => cluster.connect().await,
            Self::EtcdEndpoint(cluster) | Self::Etcd(cluster) => cluster.connect().await,
            Self::Redis(server) => server.connect().await,
            Self::ZooKeeperEndpoint(ensemble) | Self::ZooKeeper(ensemble) => ensemble.connect().await,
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
    let work = async |servers: &mut ServerProcesses, report: &mut Report| {
        compare(args, flotilla, servers, report).await
    };
    args.trial.run("peers", "flotilla beside its peers", work, stop).await
}

/// Measures and reports everything.
async fn compare(
    args: &PeersArgs,
    flotilla: &Path,
    servers: &mut ServerProcesses,
    report: &mut Report,
) -> Result<()> {
    let disk = DiskCounters::for_directory(&servers.dir)?;
    let machine = HardwareBaseline::measure(&servers.dir).await?;
    let peers = start_systems(args, flotilla, servers).await?;
    let mut facts = Vec::new();
    for peer in &peers {
        facts.push((peer.name(), fill_system(peer, args).await?));
    }
    let PeersArgs { rounds, seconds, keys, value_bytes, .. } = args;
    let measured = format!("{rounds} × {seconds} s, in turns, {keys} keys, values of {value_bytes} bytes");
    facts.push(("measured", measured));
    report.print_setup(&machine, facts)?;
    let mut table = Table::new(comparison::COLUMNS);
    report.print_text(&table.header())?;
    for &workload in &args.workloads {
        let in_flight: &[u32] = if workload.is_http() { &[HTTP_CONNECTIONS] } else { &args.in_flight };
        for &in_flight in in_flight {
            let samples = measure_rounds(&peers, &disk, servers, args, workload, in_flight).await?;
            for (peer, rounds) in peers.iter().zip(samples) {
                if let Some(row) = SystemRow::new(value_name(workload), in_flight, peer.name(), rounds) {
                    report.print_row(&mut table, row)?;
                }
            }
        }
    }
    print_summary(&peers, &table, report)
}

/// Prints the ratios and what memory was used, and completes the page.
fn print_summary(peers: &[RunningSystem], table: &Table<SystemRow>, report: &mut Report) -> Result<()> {
    let mut ratios = Table::new(comparison::RATIO_COLUMNS);
    report.print_text(&format!("\n{}", ratios.header()))?;
    for row in comparison::ratios(table.rows()) {
        report.print_row(&mut ratios, row)?;
    }
    let mut peaks = Vec::new();
    for peer in peers {
        let peak = ProcessUsage::read(peer.pids())?.memory_peak_bytes;
        report.print_json(json!({"kind": "memory", "server": peer.name(), "peak_bytes": peak}))?;
        peaks.push(format!("{} {} MiB", peer.name(), peak >> 20));
    }
    let peaks = peaks.join(", ");
    report.print_text(&format!("\npeak memory of all processes: {peaks}"))?;
    report.page.add_fact("peak memory of all processes", peaks);
    report.page.plots = comparison::build_plots(table.rows());
    report.page.add_table("Ratios of the rounds", &ratios);
    report.page.add_table("Measured", table);
    Ok(())
}

/// Starts all systems and waits until each has a leader, flotilla first.
async fn start_systems(
    args: &PeersArgs,
    flotilla: &Path,
    servers: &mut ServerProcesses,
) -> Result<Vec<RunningSystem>> {
    ensure!(!args.secure || args.vs == [ComparedSystem::Etcd], "--secure needs --vs etcd");
    if args.vs.contains(&ComparedSystem::Zookeeper) {
        ensure!(args.vs.len() == 1 && !args.etcd_endpoint, "--vs zookeeper goes with no other system");
        return Ok(vec![
            RunningSystem::ZooKeeperEndpoint(
                zookeeper::ZooKeeperEnsemble::start_flotilla(servers, flotilla).await?,
            ),
            RunningSystem::ZooKeeper(zookeeper::ZooKeeperEnsemble::start(servers, &args.zookeeper).await?),
        ]);
    }
    let security = if args.secure { Some(SecurityFiles::generate(flotilla, servers).await?) } else { None };
    let security = security.as_ref();
    let mut peers = vec![match args.etcd_endpoint {
        true => {
            RunningSystem::EtcdEndpoint(etcd::EtcdCluster::start_flotilla(servers, flotilla, security).await?)
        }
        false => RunningSystem::Flotilla(
            flotilla::FlotillaCluster::start(servers, flotilla, None, security).await?,
        ),
    }];
    if args.vs.contains(&ComparedSystem::Etcd) {
        peers.push(RunningSystem::Etcd(etcd::EtcdCluster::start(servers, &args.etcd, security).await?));
    }
    if args.vs.contains(&ComparedSystem::Redis) {
        peers.push(RunningSystem::Redis(redis::RedisServer::start(servers, &args.redis).await?));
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

/// Each system in turn, round by round. Returns each system's rounds, which are none if it lacks the workload.
async fn measure_rounds(
    peers: &[RunningSystem],
    disk: &DiskCounters,
    servers: &mut ServerProcesses,
    args: &PeersArgs,
    workload: ComparisonWorkload,
    in_flight: u32,
) -> Result<Vec<Vec<RoundSample>>> {
    let what = format!("{} with {in_flight} in flight", value_name(workload));
    let mut samples = vec![Vec::new(); peers.len()];
    for round in 1..=args.rounds {
        for (peer, samples) in peers.iter().zip(&mut samples) {
            let sample = measure_system(peer, disk, args, workload, in_flight).await;
            // A dead server explains failed operations, so check for that first.
            servers.check_running()?;
            if let Some(sample) = sample.with_context(|| format!("{what} at {}", peer.name()))? {
                let result = format!("{} {:.0} ops/s", peer.name(), sample.ops_per_s);
                print_progress(&format!("{what}, round {round} of {}: {result}", args.rounds))?;
                samples.push(sample);
            }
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
    use ComparisonWorkload::{Create, Get, HttpGet, HttpPut, KeepAlive, List, Put, Txn, Update, Watch};
    let connections = peer.connect().await?;
    let natives = &connections.natives;
    let workers = match workload {
        Txn | KeepAlive | Watch
            if matches!(natives[0], NativeClient::Redis(_) | NativeClient::ZooKeeper(_)) =>
        {
            return Ok(None);
        }
        Create => {
            let workers =
                znode_creation::create_workers(natives, in_flight, usize::try_from(args.value_bytes)?)
                    .await?;
            let Some(workers) = workers else { return Ok(None) };
            return collect_sample(workers, peer, disk, args).await.map(Some);
        }
        Txn => coordination::transaction_workers(natives, in_flight),
        KeepAlive => coordination::lease_renewal_workers(natives, in_flight).await?,
        Watch => coordination::watch_workers(natives, in_flight, args.watchers).await?,
        Update | List => {
            let Some(clients) = kubernetes::etcd_clients(natives) else { return Ok(None) };
            let value = vec![b'x'; usize::try_from(args.value_bytes)?];
            let workers = match workload {
                Update => kubernetes::update_workers(&clients, in_flight, &value).await?,
                _ => kubernetes::list_workers(&clients, in_flight, args.keys),
            };
            return collect_sample(workers, peer, disk, args).await.map(Some);
        }
        Put | Get | HttpPut | HttpGet => {
            let keys = KeyGenerator::new(args.keys, KeyDistribution::Uniform)?;
            let mut workers = Vec::new();
            for index in 0..in_flight {
                let Some(store) = connections.connection_for_worker(workload.is_http(), index).await? else {
                    return Ok(None);
                };
                let value_bytes = usize::try_from(args.value_bytes)?;
                workers.push(StoreWorker::new(store, workload.writes(), keys, value_bytes, index));
            }
            return collect_sample(workers, peer, disk, args).await.map(Some);
        }
    };
    collect_sample(workers, peer, disk, args).await.map(Some)
}

/// Runs the workers against one system.
async fn collect_sample(
    workers: Vec<impl BenchWorker>,
    peer: &RunningSystem,
    disk: &DiskCounters,
    args: &PeersArgs,
) -> Result<RoundSample> {
    let plan = MeasurementPlan::new(args.seconds, None);
    let measured = measure(workers, plan, peer.pids(), async || disk.written_bytes()).await?;
    RoundSample::from_measurement(&measured)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fixtures::{assert_fails_to_start, assert_refused, parse};

    /// What would measure nothing, or beside nothing that is known, is refused.
    #[test]
    fn arguments() {
        let args: PeersArgs = parse(&["--vs", "etcd", "--in-flight", "1,64", "--workloads", "put,http-get"]);
        assert_eq!((args.vs, args.in_flight), (vec![ComparedSystem::Etcd], vec![1, 64]));
        assert_eq!(args.workloads, [ComparisonWorkload::Put, ComparisonWorkload::HttpGet]);
        let bad =
            ["--vs=consul", "--rounds=0", "--seconds=0", "--in-flight=0", "--keys=0", "--value-bytes=0"];
        assert_refused::<PeersArgs>(&bad);
    }

    /// A workload is called in results as on the command line.
    #[test]
    fn workloads_have_one_name() {
        let names: Vec<String> =
            ComparisonWorkload::value_variants().iter().copied().map(value_name).collect();
        assert_eq!(
            names,
            ["put", "get", "http-put", "http-get", "txn", "keep-alive", "watch", "update", "list", "create"]
        );
    }

    /// A run whose first server cannot be started fails, says what to do, and leaves no directory behind.
    #[tokio::test]
    async fn failures_leave_nothing_behind() {
        let run = async |args: &PeersArgs, flotilla: &Path| run(args, flotilla, std::future::pending()).await;
        assert_fails_to_start(&["--keys", "1"], run, "cannot start /nowhere/flotilla").await;
    }

    /// A secure flotilla is never compared with a system that would run in plaintext.
    #[tokio::test]
    async fn only_etcd_is_compared_securely() {
        let run = async |args: &PeersArgs, flotilla: &Path| run(args, flotilla, std::future::pending()).await;
        assert_fails_to_start(&["--secure"], run, "--secure needs --vs etcd").await;
    }
}
