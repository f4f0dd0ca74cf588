//! Measures the client impact of a shard move. One shard is filled and moved back and forth between two groups while clients
//! use it and others read other shards.

mod interval;
mod shard;
mod totals;

use crate::cleanup::{BenchOutcome, GatedClient, OperationGate, RunKeys, run_with_cleanup};
use crate::connection::connect;
use crate::load::has_keys;
use crate::report::OutputFormat;
use crate::table::format_number;
use crate::tasks::{join_tasks, lock};
use crate::workload::put_batch;
use anyhow::{Context, Result, bail, ensure};
use clap::Args;
use common::task::SpawnBoxed;
use interval::{MoveOperationKind, SharedIntervalStats, monitor_scheduler_delay, wait_for_write_gap};
use rand::rngs::StdRng;
use rand::{Rng, RngExt, SeedableRng};
use serde_json::json;
use shard::{MovingShard, POLL_INTERVAL};
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, timeout};
use totals::{MoveTotals, in_millis};

/// The tag of the keys that move.
const MOVING: &str = "bench-move";

/// The maximum tags tried to find enough on other shards.
const TAGS_MAX: u32 = 64;
const OTHER_TAGS: usize = 8;
const OTHER_KEYS: u64 = 1_000;

/// How many writers fill the shard, and how much each writes at once.
const FILLERS: u64 = 16;
const FILL_BATCH: usize = 256;

/// Options of the shard move benchmark.
#[derive(Debug, Args)]
pub struct MoveArgs {
    /// How much the shard holds, in MiB.
    #[arg(long, default_value_t = 1024, value_parser = clap::value_parser!(u64).range(1..=65_536))]
    shard_mib: u64,
    /// The values' size in bytes.
    #[arg(long, default_value_t = 256, value_parser = clap::value_parser!(u64).range(1..=1_048_576))]
    value_bytes: u64,
    /// How many clients use the shard; each writes and reads in turn, one operation after the other.
    #[arg(long, default_value_t = 32, value_parser = clap::value_parser!(u64).range(1..=4_096))]
    clients: u64,
    /// How many clients read other shards.
    #[arg(long, default_value_t = 8, value_parser = clap::value_parser!(u64).range(1..=4_096))]
    others: u64,
    /// How many times the shard moves.
    #[arg(long, default_value_t = 20, value_parser = clap::value_parser!(u32).range(1..=10_000))]
    moves: u32,
    /// Seconds of baseline measurement before the first move; choose about the duration of a move, so that both see similar
    /// noise.
    #[arg(long, default_value_t = 60, value_parser = clap::value_parser!(u64).range(1..=3_600))]
    rest_seconds: u64,
    /// Timeout of one move, in seconds.
    #[arg(long, default_value_t = 600, value_parser = clap::value_parser!(u64).range(1..=86_400))]
    move_seconds_max: u64,
    /// Leaves the keys for later runs, with --filled; otherwise they are removed at the end.
    #[arg(long)]
    keep: bool,
    /// Reuses and keeps the keys of an earlier --keep run with the same sizes. Writes them if they are missing.
    #[arg(long)]
    filled: bool,
    /// Output format.
    #[arg(long, value_enum, default_value_t)]
    output: OutputFormat,
}

impl MoveArgs {
    fn keys(&self) -> u64 {
        let key_bytes = moving_key(0).len() as u64;
        ((self.shard_mib << 20) / (self.value_bytes + key_bytes)).max(1)
    }
}

fn moving_key(number: u64) -> String {
    format!("{{{MOVING}}}/{number:012}")
}

fn other_key(tag: u32, number: u64) -> String {
    format!("{{{MOVING}-other-{tag}}}/{number:012}")
}

/// Whether a key has this benchmark's format: a tag followed by a number.
fn is_benchmark_key(key: &[u8]) -> bool {
    let key = std::str::from_utf8(key).ok();
    let name = key.and_then(|key| key.strip_prefix('{')?.strip_prefix(MOVING)?.split_once("}/"));
    name.is_some_and(|(tag, number)| {
        let is_number = |text: &str| !text.is_empty() && text.bytes().all(|byte| byte.is_ascii_digit());
        number.len() == 12
            && is_number(number)
            && (tag.is_empty() || tag.strip_prefix("-other-").is_some_and(is_number))
    })
}

/// Moves a shard back and forth and prints each move's cost, until done or `stop` yields a signal. Removes the keys
/// afterwards unless the user chose to keep them.
///
/// # Errors
/// The first operation that failed, a move that was refused or does not end, a cluster of one group.
pub async fn run<S>(
    nodes: &[String],
    args: &MoveArgs,
    stop: impl AsyncFnMut() -> S,
) -> Result<BenchOutcome<S>> {
    let client = GatedClient::new(connect(nodes).await?);
    let is_filled =
        args.filled && has_keys(&client.client, moving_key(0), moving_key(args.keys() - 1)).await?;
    let own = match args.keep || args.filled {
        true => vec![],
        false => vec![RunKeys { prefix: format!("{{{MOVING}"), matches: is_benchmark_key }],
    };
    run_with_cleanup(&client, &own, measure_moves(nodes, args, &client, is_filled), stop).await
}

async fn measure_moves(
    nodes: &[String],
    args: &MoveArgs,
    GatedClient { client, gate }: &GatedClient,
    is_filled: bool,
) -> Result<()> {
    let cluster = client.cluster().await?;
    let shard = MovingShard::new(cluster.shard_of(moving_key(0)).0, nodes)?;
    ensure!(
        shard.map_entry().await?.other.is_some(),
        "moves need two groups: `flotilla group create` adds one"
    );
    let is_elsewhere = |tag: &u32| cluster.shard_of(other_key(*tag, 0)).0 != shard.id;
    let tags: Vec<u32> = (0..TAGS_MAX).filter(is_elsewhere).take(OTHER_TAGS).collect();
    ensure!(!tags.is_empty(), "there is only one shard");
    if !is_filled {
        fill_shard(nodes, args, gate, &tags).await?;
    }

    let (stretches, current) = watch::channel(SharedIntervalStats::default());
    let mut users = JoinSet::new();
    for user in 0..args.clients + args.others {
        let user = MoveLoadClient {
            gated: GatedClient { client: connect(nodes).await?, gate: gate.clone() },
            current: current.clone(),
            random: StdRng::seed_from_u64(user),
            keys: args.keys(),
            value_bytes: usize::try_from(args.value_bytes)?,
            tags: tags.clone(),
        };
        match users.len() < usize::try_from(args.clients)? {
            true => users.spawn_boxed(user.load_moving_shard()),
            false => users.spawn_boxed(user.read_other_shards()),
        };
    }
    let watched = common::task::spawn_blocking(move || monitor_scheduler_delay(&current));
    let measured = tokio::select! {
        measured = measure(&shard, args, &stretches) => measured,
        // Clients run until stopped, so one that returns has failed.
        Some(ended) = users.join_next() => ended?.and_then(|()| bail!("a client has ended too soon")),
    };
    gate.close().await?;
    users.shutdown().await;
    drop(stretches);
    watched.await?;
    measured
}

async fn measure(
    shard: &MovingShard<'_>,
    args: &MoveArgs,
    stretches: &watch::Sender<SharedIntervalStats>,
) -> Result<()> {
    sleep(Duration::from_secs(args.rest_seconds) / 5).await;
    let begin = || {
        let stretch = SharedIntervalStats::default();
        stretches.send_replace(stretch.clone());
        stretch
    };
    let rest = begin();
    sleep(Duration::from_secs(args.rest_seconds)).await;
    print_setup(shard.id, args)?;
    let mut totals = MoveTotals::default();
    begin();
    for number in 1..=args.moves {
        let at = shard.map_entry().await?;
        let to = at.other.context("the second group is gone")?;
        let (moving, began) = (begin(), Instant::now());
        let epoch = shard.start_move(to).await?;
        let ended = timeout(Duration::from_secs(args.move_seconds_max), shard.wait_for_move(to, epoch)).await;
        ended.with_context(|| format!("move {number} has not ended in {} s", args.move_seconds_max))??;
        let took = began.elapsed();
        // Not before the shard is written again.
        let switch = shard.cutover(epoch).await?;
        let gap = match &switch {
            Some(switch) => Some(wait_for_write_gap(&moving, switch).await?),
            None => None,
        };
        begin();
        let (row, object) = {
            let seen = lock(&moving);
            let pause = switch.map(|switch| switch.served_at - switch.freeze_requested_at);
            totals.add(&seen, pause, gap)?;
            let object = json!({
                "kind": "move", "number": number, "from": at.owner, "to": to, "seconds": took.as_secs_f64(),
                "writes": seen.writes.operations(), "write_max_ms": seen.writes.quantile_ms(1.0),
                "read_max_ms": seen.reads.quantile_ms(1.0), "gap_max_ms": in_millis(seen.longest_gap),
                "switch_gap_ms": gap.map(in_millis), "pause_ms": pause.map(in_millis),
                "scheduler_delay_ms": in_millis(seen.scheduler_delay),
            });
            let row = format!(
                "{number:<8}  {:>4}  {:>3}  {:>7.2}  {:>8.0}  {:>7.1}  {:>7.1}  {:>9.1}  {:>9}  {:>6}  {:>7.1}",
                format!("g{}", at.owner),
                format!("g{to}"),
                took.as_secs_f64(),
                seen.writes.operations() as f64 / took.as_secs_f64(),
                seen.writes.quantile_ms(1.0),
                seen.reads.quantile_ms(1.0),
                in_millis(seen.longest_gap),
                format_number(gap.map(in_millis), 1),
                format_number(pause.map(in_millis), 1),
                in_millis(seen.scheduler_delay),
            );
            (row, object)
        };
        args.output.print(&row, object)?;
        // Like an operator, the next move does not wait for the source to drop the shard.
        sleep(POLL_INTERVAL).await;
    }
    totals.print(args.output, &lock(&rest), args.rest_seconds)
}

/// Prints what is measured, and the heading of the table of moves.
fn print_setup(shard: u32, args: &MoveArgs) -> Result<()> {
    let (keys, MoveArgs { value_bytes, clients, others, .. }) = (args.keys(), args);
    let text = format!(
        "shard {shard}, {keys} keys of {value_bytes} bytes, {clients} clients on it, {others} on other shards
                                             longest ms       ms between writes   pause  held up
move      from   to  seconds  writes/s    write     read    longest  at switch      ms       ms"
    );
    let object = json!({
        "kind": "setup", "shard": shard, "keys": keys, "value_bytes": value_bytes, "clients": clients, "others": others,
    });
    args.output.print(&text, object)
}

/// A client that uses the cluster, one operation after the other.
struct MoveLoadClient {
    gated: GatedClient,
    current: watch::Receiver<SharedIntervalStats>,
    random: StdRng,
    keys: u64,
    value_bytes: usize,
    tags: Vec<u32>,
}

impl MoveLoadClient {
    /// Writes and reads the moving shard in turn.
    async fn load_moving_shard(mut self) -> Result<()> {
        let mut value = vec![0; self.value_bytes];
        loop {
            let key = moving_key(self.random.random_range(0..self.keys));
            self.random.fill_bytes(&mut value);
            let (stretch, began) = (self.current_interval(), Instant::now());
            self.gated.put(&key, &value).await?;
            self.record(&stretch, MoveOperationKind::Write, began)?;
            let key = moving_key(self.random.random_range(0..self.keys));
            self.read(&key, MoveOperationKind::Read).await?;
        }
    }

    /// Reads other shards.
    async fn read_other_shards(mut self) -> Result<()> {
        loop {
            let tag = self.tags[self.random.random_range(0..self.tags.len())];
            let key = other_key(tag, self.random.random_range(0..OTHER_KEYS));
            self.read(&key, MoveOperationKind::Other).await?;
        }
    }

    async fn read(&self, key: &str, what: MoveOperationKind) -> Result<()> {
        let (stretch, began) = (self.current_interval(), Instant::now());
        let read = self.gated.client.get(key).await?;
        self.record(&stretch, what, began)?;
        read.map(drop).with_context(|| format!("key {key} is gone"))
    }

    fn current_interval(&self) -> SharedIntervalStats {
        self.current.borrow().clone()
    }

    /// Records an operation in the intervals in which it started and ended.
    fn record(&self, stretch: &SharedIntervalStats, what: MoveOperationKind, began: Instant) -> Result<()> {
        let took = began.elapsed();
        lock(stretch).record(what, took)?;
        let now = self.current_interval();
        if !Arc::ptr_eq(stretch, &now) {
            lock(&now).record(what, took)?;
        }
        Ok(())
    }
}

async fn fill_shard(nodes: &[String], args: &MoveArgs, gate: &OperationGate, tags: &[u32]) -> Result<()> {
    let began = Instant::now();
    let mut tasks = JoinSet::new();
    let others = tags.iter().flat_map(|&tag| (0..OTHER_KEYS).map(move |number| other_key(tag, number)));
    let others: Vec<String> = others.collect();
    let client = connect(nodes).await?;
    for keys in others.chunks(FILL_BATCH) {
        put_batch(&client, keys.iter().map(|key| (key, [b'x'; 256]))).await?;
    }
    for filler in 0..FILLERS {
        let client = connect(nodes).await?;
        let (keys, mut value) = (args.keys(), vec![0; usize::try_from(args.value_bytes)?]);
        let gate = gate.clone();
        tasks.spawn_boxed(async move {
            let mut random = StdRng::seed_from_u64(filler);
            let mut numbers = (filler..keys).step_by(usize::try_from(FILLERS)?);
            loop {
                let batch: Vec<String> = numbers.by_ref().take(FILL_BATCH).map(moving_key).collect();
                if batch.is_empty() {
                    return anyhow::Ok(());
                }
                random.fill_bytes(&mut value);
                let _pass = gate.acquire_permit().await;
                put_batch(&client, batch.into_iter().map(|key| (key, &value))).await?;
            }
        });
    }
    join_tasks(tasks).await?;
    let seconds = began.elapsed().as_secs_f64();
    args.output.print(&format!("filled in {seconds:.1} s"), json!({"kind": "fill", "seconds": seconds}))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fixtures::{assert_refused, parse};

    /// Only keys that a run has written are its own, whatever else begins like them.
    #[test]
    fn own_keys() {
        assert!(is_benchmark_key(moving_key(7).as_bytes()) && is_benchmark_key(other_key(3, 7).as_bytes()));
        for other in [
            "{bench-move}/mine",
            "{bench-moved}/000000000007",
            "{bench-move}/7",
            "bench-move",
            "{bench-move-other-}/000000000007",
        ] {
            assert!(!is_benchmark_key(other.as_bytes()), "{other}");
        }
    }

    /// As many keys as the shard should hold, and one at least.
    #[test]
    fn sizes() {
        let keys =
            |value_bytes| parse::<MoveArgs>(&["--shard-mib", "1", "--value-bytes", value_bytes]).keys();
        assert_eq!(keys("231"), 4_096);
        assert_eq!(keys("1048576"), 1);
        assert_refused::<MoveArgs>(&["--moves=0"]);
    }
}
