//! Benchmarks coordination: transactions compared with puts, lease renewals and sequences.

use crate::cleanup::{BenchOutcome, GatedClient, RunKeys, run_with_cleanup};
use crate::connection::connect;
use crate::report::OutputFormat;
use crate::tally::LatencyStats;
use crate::tasks::join_tasks;
use anyhow::{Context, Result, ensure};
use clap::Args;
use client::{Client, ClusterTopology, Lease, WritePrecondition};
use common::task::SpawnBoxed;
use futures_util::future::try_join_all;
use serde_json::json;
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
    /// Output format.
    #[arg(long, value_enum, default_value_t)]
    output: OutputFormat,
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
    let client = GatedClient::new(connect(nodes).await?);
    run_with_cleanup(&client, &[RunKeys::under(PREFIX)], measure(args, &client), stop).await
}

async fn measure(args: &CoordinationArgs, gated: &GatedClient) -> Result<()> {
    compare_latencies(args, gated).await?;
    let callers = 0..args.callers;
    measure_throughput(
        args,
        gated,
        "transactions of two keys",
        callers.clone().map(CallerWorkload::Transact),
    )
    .await?;
    measure_throughput(
        args,
        gated,
        "numbers, each caller's own sequence",
        callers.clone().map(CallerWorkload::Number),
    )
    .await?;
    let leases = try_join_all(callers.map(|_| gated.client.lease(TTL))).await?;
    measure_throughput(args, gated, "leases kept alive", leases.into_iter().map(CallerWorkload::KeepAlive))
        .await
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
    GatedClient { client, gate }: &GatedClient,
) -> Result<()> {
    let cluster = client.cluster().await?;
    let (together, apart) = (pick_key_pair(&cluster, true)?, pick_key_pair(&cluster, false)?);
    let mut tallies: [LatencyStats; 3] = Default::default();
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
    let text = format!(
        "one by one: a put takes {put:.2} ms, a transaction in one shard {together:.2} ms ({:.2} times as long), in two \
         shards {apart:.2} ms ({:.2} times)",
        together / put,
        apart / put
    );
    let object = json!({"kind": "latency", "put_ms": put, "one_shard_ms": together, "two_shards_ms": apart});
    args.output.print(&text, object)
}

/// What one caller repeats. Those with an index have keys of their own.
enum CallerWorkload {
    Transact(u32),
    Number(u32),
    KeepAlive(Lease),
}

impl CallerWorkload {
    /// Executes the caller's operation number `count`.
    async fn execute(&mut self, client: &Client, count: u64) -> Result<()> {
        match self {
            Self::Transact(caller) => {
                let [one, other] = [0, 1].map(|half| format!("{PREFIX}{caller}/{half}"));
                client
                    .transaction()
                    .put(one, count.to_string())
                    .put(other, count.to_string())
                    .commit()
                    .await?;
            }
            Self::Number(caller) => drop(client.put_next(format!("{PREFIX}{caller}/"), "x").await?),
            Self::KeepAlive(lease) => lease.keep_alive().await?,
        }
        Ok(())
    }
}

/// Runs the callers concurrently, without a warm-up, and prints how many operations they complete.
async fn measure_throughput(
    args: &CoordinationArgs,
    gated: &GatedClient,
    what: &str,
    callers: impl Iterator<Item = CallerWorkload>,
) -> Result<()> {
    let until = Instant::now() + Duration::from_secs(args.seconds);
    let mut tasks = JoinSet::new();
    for mut caller in callers {
        let GatedClient { client, gate } = gated.clone();
        tasks.spawn_boxed(async move {
            let mut count = 0;
            while Instant::now() < until {
                let _pass = gate.acquire_permit().await;
                caller.execute(&client, count).await?;
                count += 1;
            }
            if let CallerWorkload::KeepAlive(lease) = caller {
                lease.revoke().await?;
            }
            Ok(count)
        });
    }
    let done: u64 = join_tasks(tasks).await?.into_iter().sum();
    let (callers, rate) = (args.callers, done / args.seconds);
    let object = json!({"kind": "throughput", "name": what, "callers": callers, "per_second": rate});
    args.output.print(&format!("{callers} callers: {rate} {what} a second"), object)
}
