//! Benchmarks coordination: transactions compared with puts, lease renewals and sequences.

use crate::cleanup::{BenchOutcome, OperationGate, RunKeys, run_with_cleanup};
use crate::print_result;
use crate::tally::LatencyStats;
use anyhow::{Context, Result, ensure};
use clap::Args;
use client::{Client, ClusterTopology, Error, WritePrecondition};
use futures_util::future::BoxFuture;
use std::time::Duration;
use tokio::task::JoinSet;
use tokio::time::Instant;

/// The key prefix.
const PREFIX: &str = "bench-agree/";

/// The TTL of the renewed leases, short so that they expire soon after the run.
const TTL: Duration = Duration::from_secs(20);

/// Options of the coordination benchmark.
#[derive(Debug, Args)]
pub struct CoordinationArgs {
    /// Number of sequential operations of each kind, interleaved to compare their latencies.
    #[arg(long, default_value_t = 500, value_parser = clap::value_parser!(u32).range(10..=1_000_000))]
    count: u32,
    /// Number of concurrent callers in the throughput measurements.
    #[arg(long, default_value_t = 64, value_parser = clap::value_parser!(u32).range(1..=10_000))]
    callers: u32,
    /// Duration of each throughput measurement, in seconds.
    #[arg(long, default_value_t = 5, value_parser = clap::value_parser!(u64).range(1..=3_600))]
    seconds: u64,
}

/// Benchmarks the cluster of `nodes` and removes its own keys afterwards.
///
/// # Errors
/// Fails if an operation fails.
pub async fn run<S>(
    nodes: &[String],
    args: &CoordinationArgs,
    stop: impl AsyncFnMut() -> S,
) -> Result<BenchOutcome<S>> {
    let client = crate::connect(nodes, client::Config::default()).await?;
    let gate = OperationGate::open();
    let own = [RunKeys { prefix: PREFIX.to_owned(), matches: |key| key.starts_with(PREFIX.as_bytes()) }];
    run_with_cleanup(&client, &gate, &own, measure(args, &client, &gate), stop).await
}

async fn measure(args: &CoordinationArgs, client: &Client, gate: &OperationGate) -> Result<()> {
    let cluster = client.cluster().await?;
    compare_latencies(args, client, &cluster, gate).await?;
    let transaction: BenchOperation = |client, caller, count| {
        Box::pin(async move {
            let [one, other] = [0, 1].map(|half| format!("{PREFIX}{caller}/{half}"));
            client
                .transaction()
                .put(one, count.to_string())
                .put(other, count.to_string())
                .commit()
                .await
                .map(drop)
        })
    };
    let number: BenchOperation = |client, caller, _| {
        Box::pin(async move { client.put_next(format!("{PREFIX}{caller}/"), "x").await.map(drop) })
    };
    measure_throughput(args, client, gate, ("transactions of two keys", transaction)).await?;
    measure_throughput(args, client, gate, ("numbers, each caller's own sequence", number)).await?;
    measure_lease_renewals(args, client, gate).await
}

/// Two keys in one shard or in different shards. The two pairs share no key, because a cross-shard transaction keeps its
/// keys locked slightly longer.
fn pick_key_pair(cluster: &ClusterTopology, are_together: bool) -> Result<[String; 2]> {
    let first = format!("{PREFIX}{{{}}}", if are_together { "together" } else { "apart" });
    let shard = |key: &String| cluster.shard_of(key);
    let mut others = (1..100_000).map(|number| format!("{PREFIX}{{{number}}}"));
    let other = others.find(|key| (shard(key) == shard(&first)) == are_together);
    Ok([first, other.context("the cluster has too few shards, or too many")?])
}

/// Interleaves sequential puts and transactions, so that noise affects them equally.
async fn compare_latencies(
    args: &CoordinationArgs,
    client: &Client,
    cluster: &ClusterTopology,
    gate: &OperationGate,
) -> Result<()> {
    let (together, apart) = (pick_key_pair(cluster, true)?, pick_key_pair(cluster, false)?);
    let mut tallies = [LatencyStats::new()?, LatencyStats::new()?, LatencyStats::new()?];
    for first in [&together[0], &apart[0]] {
        client.put(first, "").await?;
    }
    for number in 0..args.count {
        let value = number.to_string();
        for (kind, tally) in tallies.iter_mut().enumerate() {
            let _pass = gate.acquire_permit().await;
            let began = Instant::now();
            match kind {
                0 => drop(client.put(&together[0], &value).await?),
                _ => {
                    let [one, other] = if kind == 1 { &together } else { &apart };
                    let transaction = client.transaction().when(one, WritePrecondition::Present);
                    let done = transaction.put(one, &value).put(other, &value).commit().await?;
                    ensure!(done.held, "a key is gone that nobody else has");
                }
            }
            tally.record(began.elapsed(), 0)?;
        }
    }
    let [put, together, apart] = tallies.map(|tally| tally.quantile_ms(0.5));
    print_result(&format!(
        "one by one: a put takes {put:.2} ms, a transaction in one shard {together:.2} ms ({:.2} times as long), in two \
         shards {apart:.2} ms ({:.2} times)",
        together / put,
        apart / put
    ))
}

/// One operation, given the caller's index and the operation's index.
type BenchOperation = fn(Client, u32, u64) -> BoxFuture<'static, Result<(), Error>>;

async fn measure_throughput(
    args: &CoordinationArgs,
    client: &Client,
    gate: &OperationGate,
    (what, work): (&str, BenchOperation),
) -> Result<()> {
    let until = Instant::now() + Duration::from_secs(args.seconds);
    let mut callers = JoinSet::new();
    for caller in 0..args.callers {
        let (client, gate) = (client.clone(), gate.clone());
        callers.spawn(async move {
            let mut count = 0;
            while Instant::now() < until {
                let _pass = gate.acquire_permit().await;
                work(client.clone(), caller, count).await?;
                count += 1;
            }
            Ok::<u64, Error>(count)
        });
    }
    print_throughput(args, callers, what).await
}

async fn measure_lease_renewals(
    args: &CoordinationArgs,
    client: &Client,
    gate: &OperationGate,
) -> Result<()> {
    let mut callers = JoinSet::new();
    let leases = futures_util::future::try_join_all((0..args.callers).map(|_| client.lease(TTL))).await?;
    let until = Instant::now() + Duration::from_secs(args.seconds);
    for mut lease in leases {
        let gate = gate.clone();
        callers.spawn(async move {
            let mut count = 0;
            while Instant::now() < until {
                let _pass = gate.acquire_permit().await;
                lease.keep_alive().await?;
                count += 1;
            }
            lease.revoke().await?;
            Ok(count)
        });
    }
    print_throughput(args, callers, "leases kept alive").await
}

async fn print_throughput(
    args: &CoordinationArgs,
    mut callers: JoinSet<Result<u64, Error>>,
    what: &str,
) -> Result<()> {
    let mut done = 0;
    while let Some(count) = callers.join_next().await {
        done += count??;
    }
    print_result(&format!("{} callers: {} {what} a second", args.callers, done / args.seconds))
}
