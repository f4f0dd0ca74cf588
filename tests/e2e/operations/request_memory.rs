//! The heaviest readers of all services at once, on a node with little memory.

mod reader;
mod workloads;

use crate::support::{ClusterExt, ShapeExt, one_node, until};
use futures_util::future::join_all;
use reader::{ClientPace, ReadOutcome};
use std::collections::BTreeMap;
use std::time::Duration;
use tests::{Cluster, rounds};
use tokio::sync::watch;
use tokio::time::{Instant, sleep};
use workloads::Workloads;

const LIMIT_BYTES: u64 = 512 << 20;

/// The least number of puts beside each crowd, and the pause after each.
const PUTS_MIN: usize = 20;
const PUT_INTERVAL: Duration = Duration::from_millis(100);

/// Prompt clients queue behind slow ones, so those speed up after this time. Stalled ones have been evicted by then.
const SLOW_PHASE_MAX: Duration = Duration::from_secs(15);

/// Prompt, slow and stalled clients of every service keep a node within its memory limit, and so do ten times as many. Puts
/// succeed meanwhile, and each request completes or is refused with a reason.
#[tokio::test(flavor = "multi_thread")]
async fn readers_stay_within_the_memory_limit() {
    let mut cluster = Cluster::prepare(&one_node().with(&[&format!("memory_bytes_max={LIMIT_BYTES}")]));
    let workloads = Workloads::start(&mut cluster).await;
    for clients_per_pace in [1, 10].map(|factor| factor * rounds(4, 1)) {
        let outcomes = run_crowd(&cluster, &workloads, clients_per_pace).await;
        let peak = cluster.node(1).peak_memory_bytes();
        eprintln!("{clients_per_pace} clients per pace: peak of {} MiB\n{outcomes}", peak >> 20);
        assert!(peak <= LIMIT_BYTES, "the node took {} MiB", peak >> 20);
    }
    // The memory has come back, and no request is too heavy by itself.
    let is_over = watch::channel(true).1;
    for reader in &workloads.readers {
        until(reader.name, async || {
            reader.run(ClientPace::Prompt, is_over.clone()).await == ReadOutcome::Complete
        })
        .await;
    }
    let status = cluster.cli().json("status").await;
    assert!(status["request_memory"]["1"]["capacity_bytes"].as_u64().expect("a budget") <= LIMIT_BYTES / 3);
    assert!(cluster.cli().text("status").await.contains("REQUEST MEMORY"));
}

/// Slow and stalled clients stay until the prompt ones are done, or for [`SLOW_PHASE_MAX`]. Returns counts for each reader.
async fn run_crowd(cluster: &Cluster, workloads: &Workloads, clients_per_pace: usize) -> String {
    let (end, is_over) = watch::channel(false);
    let evictions_before = evictions(cluster).await;
    let _subscribers = workloads.subscribe_and_stall(clients_per_pace).await;
    let [stalled, slow, prompt] = [ClientPace::Stalled, ClientPace::Slow, ClientPace::Prompt].map(|pace| {
        Vec::from_iter((0..clients_per_pace).flat_map(|_| workloads.readers.clone()).map(|reader| {
            let is_over = is_over.clone();
            common::task::spawn(async move { (reader.name, pace, reader.run(pace, is_over).await) })
        }))
    });
    let (mut puts, began) = (0, Instant::now());
    while puts < PUTS_MIN || !prompt.iter().all(|client| client.is_finished()) {
        // A long timeout, because the readers also take the CPUs.
        cluster.api(1).call("PUT /v1/kv/probe?timeout=50000", "p".repeat(256 << 10)).await;
        workloads.publish().await;
        puts += 1;
        if began.elapsed() >= SLOW_PHASE_MAX {
            end.send_replace(true);
        }
        sleep(PUT_INTERVAL).await;
    }
    end.send_replace(true);
    let (mut counts, mut disconnects) = (BTreeMap::<_, BTreeMap<_, usize>>::new(), 0);
    for client in join_all(prompt.into_iter().chain(slow).chain(stalled)).await {
        let (name, pace, outcome) = client.expect("a valid response");
        // Kafka has a timeout of its own.
        disconnects += u64::from(outcome == ReadOutcome::Evicted && name != "kafka fetch");
        *counts.entry(name).or_default().entry((pace, outcome)).or_default() += 1;
    }
    assert!(disconnects <= evictions(cluster).await - evictions_before, "{counts:?}");
    counts.iter().map(|(name, outcomes)| format!("{name}: {outcomes:?}\n")).collect()
}

async fn evictions(cluster: &Cluster) -> u64 {
    let metrics = cluster.api(1).retry("GET /metrics", "").await.text();
    let counters =
        metrics.lines().filter(|line| line.starts_with("flotilla_request_memory_evictions_total{"));
    counters.map(|line| line.rsplit(' ').next()?.parse::<u64>().ok()).sum::<Option<u64>>().expect("counts")
}
