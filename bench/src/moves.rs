//! Measures the client impact of a shard move. One shard is filled and moved back and forth between two groups while clients
//! use it and others read other shards.

mod shard;

use crate::cleanup::{BenchOutcome, OperationGate, RunKeys, run_with_cleanup};
use crate::print_result;
use anyhow::{Context, Result, bail};
use clap::Args;
use client::{Client, Operation, WritePrecondition};
use hdrhistogram::Histogram;
use rand::rngs::StdRng;
use rand::{Rng, RngExt, SeedableRng};
use shard::{
    POLL_INTERVAL, ShardCutover, WRITE_HISTORY, fetch_cutover, fetch_map_entry, start_move, wait_for_move,
};
use std::collections::VecDeque;
use std::fmt::Write as _;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, timeout};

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

/// Statistics of one interval: the baseline, a move, or the time between moves.
struct IntervalStats {
    writes: Histogram<u64>,
    reads: Histogram<u64>,
    others: Histogram<u64>,
    /// When writes of the moving shard were acknowledged, the last [`WRITE_HISTORY`] of them and one before.
    written: VecDeque<Instant>,
    /// The longest time in which no write of the moving shard was acknowledged.
    longest_gap: Duration,
    /// The longest scheduling delay of a thread that only sleeps, which shows machine-wide stalls.
    scheduler_delay: Duration,
}

impl IntervalStats {
    fn new() -> Result<Self> {
        Ok(Self {
            writes: Histogram::new(3)?,
            reads: Histogram::new(3)?,
            others: Histogram::new(3)?,
            written: VecDeque::from([Instant::now()]),
            longest_gap: Duration::ZERO,
            scheduler_delay: Duration::ZERO,
        })
    }

    /// An operation that took `micros` has ended.
    fn record(&mut self, what: MoveOperationKind, micros: u64) -> Result<()> {
        match what {
            MoveOperationKind::Write => {
                self.writes.record(micros)?;
                self.record_write_time(Instant::now());
            }
            MoveOperationKind::Read => self.reads.record(micros)?,
            MoveOperationKind::Other => self.others.record(micros)?,
        }
        Ok(())
    }

    fn record_write_time(&mut self, now: Instant) {
        if let Some(&last) = self.written.back() {
            self.longest_gap = self.longest_gap.max(now - last);
        }
        self.written.push_back(now);
        while self.written.get(1).is_some_and(|second| now - *second > WRITE_HISTORY) {
            self.written.pop_front();
        }
    }

    /// The longest write gap that overlaps a cutover; `None` if the cutover is too old or no write has followed.
    fn gap_at(&self, switch: &ShardCutover) -> Option<Duration> {
        let pairs = self.written.iter().zip(self.written.iter().skip(1));
        let reaches = pairs
            .filter(|(before, after)| **after >= switch.freeze_requested_at && **before <= switch.served_at);
        let is_known =
            self.written.front()? <= &switch.freeze_requested_at && self.written.back()? > &switch.served_at;
        reaches.map(|(before, after)| *after - *before).max().filter(|_| is_known)
    }
}

#[derive(Clone, Copy, Debug)]
enum MoveOperationKind {
    Write,
    Read,
    Other,
}

type SharedIntervalStats = Arc<Mutex<IntervalStats>>;

fn lock(stretch: &SharedIntervalStats) -> MutexGuard<'_, IntervalStats> {
    stretch.lock().unwrap_or_else(PoisonError::into_inner)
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
    let client = crate::connect(nodes, client::Config::default()).await?;
    let is_filled = args.filled && is_filled(&client, args).await?;
    let own = match args.keep || args.filled {
        true => vec![],
        false => vec![RunKeys { prefix: format!("{{{MOVING}"), matches: is_benchmark_key }],
    };
    let gate = OperationGate::open();
    let work = measure_moves(nodes, args, &client, &gate, is_filled);
    run_with_cleanup(&client, &gate, &own, work, stop).await
}

/// Whether the shard's first and last key are there.
async fn is_filled(client: &Client, args: &MoveArgs) -> Result<bool> {
    let last = moving_key(args.keys() - 1);
    Ok(client.get(moving_key(0)).await?.is_some() && client.get(last).await?.is_some())
}

async fn measure_moves(
    nodes: &[String],
    args: &MoveArgs,
    client: &Client,
    gate: &OperationGate,
    is_filled: bool,
) -> Result<()> {
    let http = crate::build_http_client()?;
    let node = nodes.first().context("no node is given")?.as_str();
    let shard = shard_of(&http, node, client, &moving_key(0)).await?;
    if fetch_map_entry(&http, node, shard).await?.other.is_none() {
        bail!("moves need two groups: `flotilla group add` adds one");
    }
    let tags = other_tags(&http, node, client, shard).await?;
    if !is_filled {
        fill_shard(nodes, args, gate, &tags).await?;
    }

    let (stretches, current) = watch::channel(Arc::new(Mutex::new(IntervalStats::new()?)));
    let mut users = JoinSet::new();
    for user in 0..args.clients + args.others {
        let client = crate::connect(nodes, client::Config::default()).await?;
        let user = MoveLoadClient {
            client,
            gate: gate.clone(),
            current: current.clone(),
            random: StdRng::seed_from_u64(user),
            keys: args.keys(),
            value_bytes: usize::try_from(args.value_bytes)?,
            tags: tags.clone(),
        };
        match users.len() < usize::try_from(args.clients)? {
            true => users.spawn(user.load_moving_shard()),
            false => users.spawn(user.read_other_shards()),
        };
    }
    let watched = tokio::task::spawn_blocking(move || monitor_scheduler_delay(&current));
    let measured = tokio::select! {
        measured = measure(&http, nodes, shard, args, &stretches) => measured,
        // Clients run until stopped, so one that returns has failed.
        Some(ended) = users.join_next() => ended?.and_then(|()| bail!("a client has ended too soon")),
    };
    gate.close().await?;
    users.shutdown().await;
    drop(stretches);
    watched.await?;
    measured
}

/// Samples scheduling delay every millisecond until the benchmark ends.
#[expect(
    clippy::disallowed_methods,
    reason = "what is measured is a thread of its own, not a task among others"
)]
fn monitor_scheduler_delay(current: &watch::Receiver<SharedIntervalStats>) {
    const EVERY: Duration = Duration::from_millis(1);
    while current.has_changed().is_ok() {
        let began = Instant::now();
        std::thread::sleep(EVERY);
        let stretch = current.borrow().clone();
        let mut seen = lock(&stretch);
        seen.scheduler_delay = seen.scheduler_delay.max(began.elapsed().saturating_sub(EVERY));
    }
}

async fn measure(
    http: &reqwest::Client,
    nodes: &[String],
    shard: u32,
    args: &MoveArgs,
    stretches: &watch::Sender<SharedIntervalStats>,
) -> Result<()> {
    let node = nodes.first().context("no node is given")?.as_str();
    sleep(Duration::from_secs(args.rest_seconds) / 5).await;
    let begin = || -> Result<SharedIntervalStats> {
        let stretch = Arc::new(Mutex::new(IntervalStats::new()?));
        stretches.send_replace(stretch.clone());
        Ok(stretch)
    };
    let rest = begin()?;
    sleep(Duration::from_secs(args.rest_seconds)).await;
    print_result(&format!(
        "shard {shard}, {} keys of {} bytes, {} clients on it, {} on other shards",
        args.keys(),
        args.value_bytes,
        args.clients,
        args.others
    ))?;
    print_result(
        "                                             longest ms       ms between writes   pause  held up",
    )?;
    print_result(
        "move      from   to  seconds  writes/s    write     read    longest  at switch      ms       ms",
    )?;
    let mut pauses = Histogram::<u64>::new(3)?;
    let (mut gaps, mut gaps_at_switches) = (Histogram::<u64>::new(3)?, Histogram::<u64>::new(3)?);
    let (mut writes, mut others) = (Histogram::<u64>::new(3)?, Histogram::<u64>::new(3)?);
    begin()?;
    for number in 1..=args.moves {
        let at = fetch_map_entry(http, node, shard).await?;
        let to = at.other.context("the second group is gone")?;
        let moving = begin()?;
        let began = Instant::now();
        let epoch = start_move(http, node, shard, to).await?;
        let ended =
            timeout(Duration::from_secs(args.move_seconds_max), wait_for_move(http, node, shard, to, epoch))
                .await;
        ended.with_context(|| format!("move {number} has not ended in {} s", args.move_seconds_max))??;
        let took = began.elapsed();
        // Not before the shard is written again.
        let switch = fetch_cutover(http, nodes, shard, epoch).await?;
        let gap = match &switch {
            Some(switch) => Some(wait_for_write_gap(&moving, switch).await?),
            None => None,
        };
        begin()?;
        let row = {
            let seen = lock(&moving);
            let pause = switch.map(|switch| switch.served_at - switch.freeze_requested_at);
            gaps.record(micros(seen.longest_gap)?)?;
            for (times, time) in [(&mut pauses, pause), (&mut gaps_at_switches, gap)] {
                time.map(micros).transpose()?.map_or(Ok(()), |micros| times.record(micros))?;
            }
            let known = |time: Option<Duration>| {
                time.map_or_else(|| "-".into(), |time| format!("{:.1}", in_millis(time)))
            };
            writes.add(&seen.writes)?;
            others.add(&seen.others)?;
            format!(
                "{number:<8}  {:>4}  {:>3}  {:>7.2}  {:>8.0}  {:>7.1}  {:>7.1}  {:>9.1}  {:>9}  {:>6}  {:>7.1}",
                format!("g{}", at.owner),
                format!("g{to}"),
                took.as_secs_f64(),
                seen.writes.len() as f64 / took.as_secs_f64(),
                millis(seen.writes.max()),
                millis(seen.reads.max()),
                in_millis(seen.longest_gap),
                known(gap),
                known(pause),
                in_millis(seen.scheduler_delay),
            )
        };
        print_result(&row)?;
        // Like an operator, the next move does not wait for the source to drop the shard.
        sleep(POLL_INTERVAL).await;
    }
    let rest = lock(&rest);
    print_result("")?;
    print_result(&format_quantiles("pause: asked to freeze until served", &pauses)?)?;
    print_result(&format_quantiles("gap between writes at the switch", &gaps_at_switches)?)?;
    print_result(&format_quantiles("longest gap between writes of a move", &gaps)?)?;
    let (gap, held_up) = (in_millis(rest.longest_gap), in_millis(rest.scheduler_delay));
    print_result(&format!(
        "longest gap between writes at rest, in {} s: {gap:.1} ms, held up for {held_up:.1} ms at most",
        args.rest_seconds
    ))?;
    print_result(&format_quantiles("writes at rest", &rest.writes)?)?;
    print_result(&format_quantiles("writes during moves", &writes)?)?;
    print_result(&format_quantiles("reads of other shards at rest", &rest.others)?)?;
    print_result(&format_quantiles("reads of other shards during moves", &others)?)?;
    let (before, during) = (rest.others.value_at_quantile(0.99), others.value_at_quantile(0.99));
    print_result(&format!(
        "reads of other shards, p99 during moves / at rest: {:.2}",
        during as f64 / before.max(1) as f64
    ))
}

fn micros(time: Duration) -> Result<u64> {
    Ok(u64::try_from(time.as_micros())?)
}

fn in_millis(time: Duration) -> f64 {
    time.as_secs_f64() * 1e3
}

fn millis(micros: u64) -> f64 {
    micros as f64 / 1e3
}

fn format_quantiles(name: &str, of: &Histogram<u64>) -> Result<String> {
    let mut line = format!("{name:<38}");
    for (label, quantile) in [("p50", 0.5), ("p99", 0.99), ("max", 1.0)] {
        write!(line, "  {label} {:>7.1} ms", millis(of.value_at_quantile(quantile)))?;
    }
    write!(line, "  of {}", of.len())?;
    Ok(line)
}

/// A client that uses the cluster, one operation after the other.
struct MoveLoadClient {
    client: Client,
    gate: OperationGate,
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
            let pass = self.gate.acquire_permit().await;
            self.client.put(&key, &value).await?;
            drop(pass);
            self.record(&stretch, MoveOperationKind::Write, began)?;
            let key = moving_key(self.random.random_range(0..self.keys));
            let (stretch, began) = (self.current_interval(), Instant::now());
            let read = self.client.get(&key).await?;
            self.record(&stretch, MoveOperationKind::Read, began)?;
            read.with_context(|| format!("key {key} is gone"))?;
        }
    }

    /// Reads other shards.
    async fn read_other_shards(mut self) -> Result<()> {
        loop {
            let tag = self.tags[self.random.random_range(0..self.tags.len())];
            let key = other_key(tag, self.random.random_range(0..OTHER_KEYS));
            let (stretch, began) = (self.current_interval(), Instant::now());
            let read = self.client.get(&key).await?;
            self.record(&stretch, MoveOperationKind::Other, began)?;
            read.with_context(|| format!("key {key} is gone"))?;
        }
    }

    fn current_interval(&self) -> SharedIntervalStats {
        self.current.borrow().clone()
    }

    /// Records an operation in the intervals in which it started and ended.
    fn record(&self, stretch: &SharedIntervalStats, what: MoveOperationKind, began: Instant) -> Result<()> {
        let micros = u64::try_from(began.elapsed().as_micros())?;
        lock(stretch).record(what, micros)?;
        let now = self.current_interval();
        if !Arc::ptr_eq(stretch, &now) {
            lock(&now).record(what, micros)?;
        }
        Ok(())
    }
}

/// The shard of a key, as the front end says.
async fn shard_of(http: &reqwest::Client, node: &str, client: &Client, key: &str) -> Result<u32> {
    client.put(key, "").await?;
    let path: String = key.bytes().map(|byte| format!("%{byte:02x}")).collect();
    let answer = http.get(format!("{node}/v1/kv/{path}")).send().await?.error_for_status()?;
    let shard = answer.headers().get("flotilla-shard").context("the answer names no shard")?;
    Ok(shard.to_str()?.parse()?)
}

/// Tags whose keys are on other shards than the moving one.
async fn other_tags(http: &reqwest::Client, node: &str, client: &Client, moving: u32) -> Result<Vec<u32>> {
    let mut tags = Vec::new();
    for tag in 0..TAGS_MAX {
        if shard_of(http, node, client, &other_key(tag, 0)).await? != moving {
            tags.push(tag);
        }
        if tags.len() == OTHER_TAGS {
            return Ok(tags);
        }
    }
    if tags.is_empty() { bail!("there is only one shard") } else { Ok(tags) }
}

async fn fill_shard(nodes: &[String], args: &MoveArgs, gate: &OperationGate, tags: &[u32]) -> Result<()> {
    let began = Instant::now();
    let mut tasks = JoinSet::new();
    let others = tags.iter().flat_map(|&tag| (0..OTHER_KEYS).map(move |number| other_key(tag, number)));
    let others: Vec<String> = others.collect();
    let client = crate::connect(nodes, client::Config::default()).await?;
    for keys in others.chunks(FILL_BATCH) {
        put_all(&client, keys.iter().cloned(), &[b'x'; 256]).await?;
    }
    for filler in 0..FILLERS {
        let client = crate::connect(nodes, client::Config::default()).await?;
        let (keys, mut value) = (args.keys(), vec![0; usize::try_from(args.value_bytes)?]);
        let gate = gate.clone();
        tasks.spawn(async move {
            let mut random = StdRng::seed_from_u64(filler);
            let mut numbers = (filler..keys).step_by(usize::try_from(FILLERS)?);
            loop {
                let batch: Vec<String> = numbers.by_ref().take(FILL_BATCH).map(moving_key).collect();
                if batch.is_empty() {
                    return anyhow::Ok(());
                }
                random.fill_bytes(&mut value);
                let _pass = gate.acquire_permit().await;
                put_all(&client, batch.into_iter(), &value).await?;
            }
        });
    }
    while let Some(done) = tasks.join_next().await {
        done??;
    }
    print_result(&format!("filled in {:.1} s", began.elapsed().as_secs_f64()))
}

async fn put_all(client: &Client, keys: impl Iterator<Item = String>, value: &[u8]) -> Result<()> {
    for reply in client.batch(keys.map(|key| Operation::put(key, value, WritePrecondition::Any))).await {
        reply?;
    }
    Ok(())
}

/// The longest time without an acknowledged write at a switch, once a write has followed it.
async fn wait_for_write_gap(stretch: &SharedIntervalStats, switch: &ShardCutover) -> Result<Duration> {
    let looking = async {
        loop {
            if let Some(gap) = lock(stretch).gap_at(switch) {
                return gap;
            }
            sleep(POLL_INTERVAL).await;
        }
    };
    timeout(WRITE_HISTORY / 2, looking).await.context("nothing was written around the switch of a move")
}

#[cfg(test)]
mod tests {
    use super::*;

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

    /// The gap at a switch is the longest that reaches into it; it is not known before a write has followed.
    #[test]
    fn gaps_at_switches() {
        let began = Instant::now();
        let at = |ms: u64| began + Duration::from_millis(ms);
        let mut seen = IntervalStats::new().expect("a histogram");
        seen.written = VecDeque::from([at(0)]);
        [100, 200, 210, 240].into_iter().for_each(|ms| seen.record_write_time(at(ms)));
        let switch =
            |requested, served| ShardCutover { freeze_requested_at: at(requested), served_at: at(served) };
        assert_eq!(seen.gap_at(&switch(205, 230)), Some(Duration::from_millis(30)));
        assert_eq!(seen.gap_at(&switch(195, 199)), Some(Duration::from_millis(100)));
        assert_eq!(seen.gap_at(&switch(205, 240)), None);
        assert_eq!(seen.longest_gap, Duration::from_millis(100));
        seen.record_write_time(at(240) + WRITE_HISTORY);
        assert_eq!(seen.gap_at(&switch(195, 230)), None, "not remembered any more");
    }

    /// As many keys as the shard should hold, and one at least.
    #[test]
    fn sizes() {
        #[derive(Debug, clap::Parser)]
        struct Command {
            #[command(flatten)]
            moves: MoveArgs,
        }
        let of = |arguments: &[&str]| {
            let arguments = std::iter::once("bench").chain(arguments.iter().copied());
            <Command as clap::Parser>::try_parse_from(arguments).map(|command| command.moves.keys())
        };
        assert_eq!(of(&["--shard-mib", "1", "--value-bytes", "231"]).expect("good arguments"), 4_096);
        assert_eq!(of(&["--shard-mib", "1", "--value-bytes", "1048576"]).expect("good arguments"), 1);
        assert!(of(&["--moves", "0"]).is_err());
    }
}
