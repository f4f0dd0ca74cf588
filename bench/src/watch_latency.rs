//! Measures watch delivery latency and the memory cost of idle watchers.

use crate::cleanup::{BenchOutcome, GatedClient, RunKeys, run_with_cleanup};
use crate::connection::{connect, credentials};
use crate::report::OutputFormat;
use crate::tally::LatencyStats;
use crate::tasks::{join_tasks, lock};
use anyhow::{Context, Result, bail};
use clap::Args;
use common::task::SpawnBoxed;
use futures_util::{StreamExt, TryStreamExt, stream};
use reqwest::Response;
use serde_json::{Value, json};
use std::sync::{Arc, Mutex};
use std::time::Duration;
use tokio::task::JoinSet;
use tokio::time::{Instant, MissedTickBehavior, interval, timeout};

/// What the keys begin with.
const PREFIX: &str = "{bench-watch}/";

/// The same in a query.
const ESCAPED_PREFIX: &str = "%7Bbench-watch%7D/";

/// How long the last changes may take to arrive.
const LATE: Duration = Duration::from_secs(30);

/// How many connections are opened at once.
const OPENING: usize = 64;

/// Options of the watch benchmark.
#[derive(Debug, Args)]
pub struct WatchArgs {
    /// Number of watchers of the changing keys, spread over all nodes.
    #[arg(long, default_value_t = 1_000, value_parser = clap::value_parser!(u32).range(1..=50_000))]
    watchers: u32,
    /// Number of additional idle watchers, on the first node.
    #[arg(long, default_value_t = 0, value_parser = clap::value_parser!(u32).range(0..=50_000))]
    idle: u32,
    /// Changes per second.
    #[arg(long, default_value_t = 50, value_parser = clap::value_parser!(u32).range(1..=100_000))]
    rate: u32,
    /// Duration in seconds.
    #[arg(long, default_value_t = 10, value_parser = clap::value_parser!(u64).range(1..=3_600))]
    seconds: u64,
    /// Output format.
    #[arg(long, value_enum, default_value_t)]
    output: OutputFormat,
}

/// When each change was sent, by its number.
type SendTimes = Arc<Mutex<Vec<Instant>>>;

/// Measures watch latency on the cluster of `nodes` and removes its own keys afterwards.
///
/// # Errors
/// A watch cannot start, or receives a change twice, or misses one.
pub async fn run<S>(
    nodes: &[String],
    args: &WatchArgs,
    stop: impl AsyncFnMut() -> S,
) -> Result<BenchOutcome<S>> {
    let client = GatedClient::new(connect(nodes).await?);
    run_with_cleanup(&client, &[RunKeys::under(PREFIX)], measure(nodes, args, &client), stop).await
}

async fn measure(nodes: &[String], args: &WatchArgs, client: &GatedClient) -> Result<()> {
    let http = build_watch_client()?;
    let first = nodes.first().context("no node is given")?;
    let before = resident_bytes(&http, first).await?;
    let idle =
        open_watches(&http, prefix_watch_urls(std::slice::from_ref(first), args.idle, "idle/")).await?;
    if !idle.is_empty() {
        let each = resident_bytes(&http, first).await?.saturating_sub(before) / idle.len() as u64;
        let text = format!("{} idle watchers: {each} bytes of {first}'s memory each", idle.len());
        args.output.print(&text, json!({"kind": "idle", "watchers": idle.len(), "bytes_each": each}))?;
    }
    let (sent, mut hearing) = (SendTimes::default(), JoinSet::new());
    let count = args.rate as usize * usize::try_from(args.seconds)?;
    for stream in open_watches(&http, prefix_watch_urls(nodes, args.watchers, "")).await? {
        hearing.spawn_boxed(collect_latencies(stream, sent.clone(), count));
    }
    let mut ticks = interval(Duration::from_secs(1) / args.rate);
    ticks.set_missed_tick_behavior(MissedTickBehavior::Burst);
    let mut putting = JoinSet::new();
    for number in 0..count {
        ticks.tick().await;
        let client = client.clone();
        // The key's number is the index of its send time.
        lock(&sent).push(Instant::now());
        putting.spawn_boxed(async move { client.put(format!("{PREFIX}{number}"), "x").await });
    }
    join_tasks(putting).await?;
    let heard = timeout(LATE, join_tasks(hearing)).await.context("some changes were never delivered")??;
    let mut all = LatencyStats::default();
    heard.into_iter().flatten().try_for_each(|latency| all.record(latency, 0))?;
    drop(idle);
    let [median, most, last] = [0.5, 0.99, 1.0].map(|quantile| all.quantile_ms(quantile));
    let text = format!(
        "{} watchers, {} changes a second: heard {median:.1} ms after a change was sent, 99 % within {most:.1} ms, all \
         within {last:.1} ms",
        args.watchers, args.rate
    );
    let object = json!({
        "kind": "latency", "watchers": args.watchers, "rate": args.rate, "p50_ms": median, "p99_ms": most, "max_ms": last,
    });
    args.output.print(&text, object)
}

/// The URLs of `count` watches, each at the next node, of the keys that continue with `more`.
fn prefix_watch_urls(nodes: &[String], count: u32, more: &str) -> Vec<String> {
    let nodes = nodes.iter().cycle().take(count as usize);
    nodes.map(|node| format!("{node}/v1/watch?prefix={ESCAPED_PREFIX}{more}")).collect()
}

/// An HTTP client without a timeout, which keeps no idle connections.
pub(crate) fn build_watch_client() -> Result<reqwest::Client> {
    Ok(credentials().http().pool_max_idle_per_host(0).build()?)
}

/// Opens a stream of events for each URL.
pub(crate) async fn open_watches(http: &reqwest::Client, urls: Vec<String>) -> Result<Vec<Response>> {
    let open = async |url: String| {
        let mut stream = http.get(url).send().await?.error_for_status()?;
        // The first event confirms that the watch has started.
        stream.chunk().await?.context("the stream ended")?;
        Ok(stream)
    };
    stream::iter(urls).map(open).buffer_unordered(OPENING).try_collect().await
}

/// The delivery latency of each of `count` changes.
async fn collect_latencies(mut stream: Response, sent: SendTimes, count: usize) -> Result<Vec<Duration>> {
    let (mut read, mut latencies) = (String::new(), vec![None; count]);
    let mut left = count;
    while left > 0 {
        read.push_str(std::str::from_utf8(&stream.chunk().await?.context("the stream ended")?)?);
        let now = Instant::now();
        while let Some(end) = read.find("\n\n") {
            let event: String = read.drain(..end + 2).collect();
            let Some(data) = event.strip_prefix("event: message").and_then(|rest| rest.split_once("data: "))
            else {
                continue;
            };
            let notification: Value = serde_json::from_str(data.1.trim_end())?;
            for change in notification["changes"].as_array().into_iter().flatten() {
                let key = change["key"].as_str().context("a change has a key")?;
                let number: usize = key.strip_prefix(PREFIX).context("a key of this run")?.parse()?;
                let at = *lock(&sent).get(number).context("it was sent")?;
                if latencies[number].replace(now - at).is_some() {
                    bail!("change {number} was delivered twice");
                }
                left -= 1;
            }
        }
    }
    Ok(latencies.into_iter().flatten().collect())
}

async fn resident_bytes(http: &reqwest::Client, node: &str) -> Result<u64> {
    let status = http.get(format!("{node}/v1/status")).send().await?.error_for_status()?;
    let status: Value = serde_json::from_slice(&status.bytes().await?)?;
    status["memory_rss_bytes"].as_u64().context("the node's status lacks its memory usage")
}
