//! Paces a backup: by the user's rate, or else by whether clients use the cluster.
//!
//! An idle cluster is copied at full speed. On a busy one the command works in small steps, and rests for a multiple of the time
//! that each took, so it also slows down when the nodes or its own machine do.

use client::Client;
use cluster_health::ScrapedMetrics;
use common::task::SpawnBoxed;
use std::cell::LazyCell;
use std::future::poll_fn;
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::Poll;
use std::time::Duration;
use tokio::task::{JoinSet, yield_now};
use tokio::time::{Instant, sleep};

/// The bytes between two rests. Copying them blocks a replica's state machine for under a millisecond.
pub(crate) const SMALL_STEP_BYTES: u32 = 128 << 10;

/// How many times as long as its last step the command rests on a busy cluster.
const REST_FACTOR: u32 = 15;

/// Rests never slow the command below this rate. On a distant link most of a step is waiting, which costs the nodes nothing.
const BYTES_PER_SECOND_MIN: u64 = 8 << 20;

/// A node that executes more operations is busy. The services' own background work stays below it.
const IDLE_OPERATIONS_PER_SECOND_MAX: f64 = 50.0;

/// The time between the first two readings of a node's metrics, and between later ones.
const FIRST_SAMPLE_INTERVAL: Duration = Duration::from_millis(200);
const SAMPLE_INTERVAL: Duration = Duration::from_secs(1);

/// Work that only shares a machine with a node rests this many times as long as each slice of it took, up to a maximum.
const LOCAL_REST_FACTOR: u32 = 3;
const LOCAL_SLICE: Duration = Duration::from_millis(5);
const LOCAL_REST_MAX: Duration = Duration::from_secs(2);

/// See the [module](self).
pub(crate) struct BackupPacer {
    /// The user's rate, or the lowest adaptive one.
    bytes_per_second: u64,
    /// `None` if the user set a rate.
    activity: Option<ClientActivityMonitor>,
    step_began_at: Instant,
    rest_ends_at: Instant,
    /// From when on an adaptive pacer does not rest.
    full_speed_at: Option<Instant>,
}

impl BackupPacer {
    /// A pacer for the cluster of `client`; `rate` is in bytes per second.
    pub(crate) fn new(client: &Client, rate: Option<u64>) -> Self {
        rate.map_or_else(|| Self::adaptive(ClientActivityMonitor::start(client)), Self::at_rate)
    }

    /// A pacer that never rests.
    pub(crate) fn unlimited() -> Self {
        Self::adaptive(ClientActivityMonitor::default())
    }

    pub(crate) fn at_rate(bytes_per_second: u64) -> Self {
        let now = Instant::now();
        Self { bytes_per_second, activity: None, step_began_at: now, rest_ends_at: now, full_speed_at: None }
    }

    fn adaptive(activity: ClientActivityMonitor) -> Self {
        Self { activity: Some(activity), ..Self::at_rate(BYTES_PER_SECOND_MIN) }
    }

    #[cfg(test)]
    pub(crate) fn for_busy_cluster() -> Self {
        Self::adaptive(ClientActivityMonitor { nodes: vec![Arc::default()], samplers: JoinSet::new() })
    }

    /// Gives way to clients only for `time`. Work that recurs must end before it is due again, or it falls ever further behind.
    pub(crate) fn limit_rests_to(&mut self, time: Duration) {
        self.full_speed_at = Instant::now().checked_add(time);
    }

    pub(crate) fn is_at_full_speed(&self) -> bool {
        let is_late = self.full_speed_at.is_some_and(|at| Instant::now() >= at);
        self.activity.as_ref().is_some_and(|activity| is_late || activity.is_idle())
    }

    /// Doubles the lowest adaptive rate. The user's rate stays.
    pub(crate) fn speed_up(&mut self) {
        if self.activity.is_some() {
            self.bytes_per_second = self.bytes_per_second.saturating_mul(2);
            tracing::debug!(self.bytes_per_second, "doubling the lowest copy rate to keep up with writes");
        }
    }

    /// Ends a step of `bytes`.
    pub(crate) fn charge(&mut self, bytes: u64) {
        let now = Instant::now();
        let work = now - std::mem::replace(&mut self.step_began_at, now);
        let time_at_rate = Duration::from_secs_f64(bytes as f64 / self.bytes_per_second as f64);
        self.rest_ends_at = match &self.activity {
            None => (self.rest_ends_at + time_at_rate).max(now),
            Some(_) if self.is_at_full_speed() => now,
            Some(_) => self.rest_ends_at.max(now + time_at_rate.saturating_sub(work).min(work * REST_FACTOR)),
        };
    }

    /// Rests for at most `timeout`; returns whether the next step is due.
    pub(crate) async fn wait_until_due(&mut self, timeout: Duration) -> bool {
        let rest = self.rest_ends_at.saturating_duration_since(Instant::now());
        // Even a timer that is due waits for the next millisecond.
        if !rest.is_zero() {
            sleep(rest.min(timeout)).await;
        }
        self.step_began_at = Instant::now();
        rest <= timeout
    }

    /// Ends a step of `bytes`, and waits until the next is due.
    pub(crate) async fn charge_and_wait(&mut self, bytes: u64) {
        self.charge(bytes);
        self.wait_until_due(Duration::MAX).await;
    }
}

/// Runs `work`, which sends nothing to the cluster of `client`. For at most `time`, it rests while that cluster is busy.
pub(crate) async fn give_way_to_clients<T>(
    client: Option<&Client>,
    time: Duration,
    work: impl Future<Output = T>,
) -> T {
    // Work that is shorter than a measurement costs the nodes none.
    let activity = LazyCell::new(|| client.map(ClientActivityMonitor::start).unwrap_or_default());
    let began_at = Instant::now();
    rest_between_slices(
        &|| (FIRST_SAMPLE_INTERVAL..time).contains(&began_at.elapsed()) && !activity.is_idle(),
        work,
    )
    .await
}

async fn rest_between_slices<T>(should_rest: &dyn Fn() -> bool, work: impl Future<Output = T>) -> T {
    let mut work = pin!(work);
    loop {
        let began_at = Instant::now();
        let slice = poll_fn(|context| match work.as_mut().poll(context) {
            Poll::Pending if began_at.elapsed() >= LOCAL_SLICE => Poll::Ready(None),
            polled => polled.map(Some),
        });
        match slice.await {
            Some(output) => return output,
            None if should_rest() => {
                sleep((began_at.elapsed() * LOCAL_REST_FACTOR).min(LOCAL_REST_MAX)).await
            }
            None => yield_now().await,
        }
    }
}

/// Follows each node in a task of its own, so that a silent node delays nothing.
#[derive(Default)]
struct ClientActivityMonitor {
    nodes: Vec<Arc<NodeActivity>>,
    samplers: JoinSet<()>,
}

#[derive(Default)]
struct NodeActivity {
    is_measured: AtomicBool,
    is_busy: AtomicBool,
}

impl ClientActivityMonitor {
    fn start(client: &Client) -> Self {
        let mut monitor = Self::default();
        for node in &client.cached_cluster().nodes {
            let activity = Arc::<NodeActivity>::default();
            monitor.samplers.spawn_boxed(sample_node(client.clone(), node.http.clone(), activity.clone()));
            monitor.nodes.push(activity);
        }
        monitor
    }

    /// The cluster counts as busy while most nodes cannot be measured from here.
    fn is_idle(&self) -> bool {
        let measured = self.nodes.iter().filter(|node| node.is_measured.load(Ordering::Relaxed));
        2 * measured.clone().count() >= self.nodes.len()
            && !measured.into_iter().any(|node| node.is_busy.load(Ordering::Relaxed))
    }
}

async fn sample_node(client: Client, address: String, activity: Arc<NodeActivity>) {
    let (mut before, mut interval) = (count_operations(&client, &address).await, FIRST_SAMPLE_INTERVAL);
    loop {
        let began_at = Instant::now();
        sleep(std::mem::replace(&mut interval, SAMPLE_INTERVAL)).await;
        let count = count_operations(&client, &address).await;
        let rate =
            count.zip(before).map(|(count, before)| (count - before) / began_at.elapsed().as_secs_f64());
        tracing::debug!(address, ?rate, "measured a node's operations per second");
        activity.is_busy.store(rate > Some(IDLE_OPERATIONS_PER_SECOND_MAX), Ordering::Relaxed);
        activity.is_measured.store(rate.is_some(), Ordering::Relaxed);
        before = count;
    }
}

async fn count_operations(client: &Client, address: &str) -> Option<f64> {
    const COUNTER: &str = "flotilla_shard_operations_total";
    let page = client.look(address, "/metrics").await.ok()?;
    let lines = str::from_utf8(&page).ok()?.split_inclusive('\n').filter(|line| line.starts_with(COUNTER));
    Some(
        ScrapedMetrics::parse_prometheus_text(&String::from_iter(lines))
            .sum_series(COUNTER)
            .unwrap_or_default(),
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The milliseconds of rest after a MiB that took `work_ms`.
    async fn rest_ms(mut pacer: BackupPacer, work_ms: u64) -> u128 {
        sleep(Duration::from_millis(work_ms)).await;
        let began_at = Instant::now();
        pacer.charge_and_wait(1 << 20).await;
        began_at.elapsed().as_millis()
    }

    /// The command rests only on a busy cluster, in proportion to its work and down to the lowest rate; a user's rate always holds.
    #[tokio::test(start_paused = true)]
    async fn rests_follow_the_work() {
        assert_eq!(rest_ms(BackupPacer::unlimited(), 2).await, 0);
        for (work_ms, expected_ms) in [(2, 30), (4, 60), (100, 25), (500, 0)] {
            assert_eq!(rest_ms(BackupPacer::for_busy_cluster(), work_ms).await, expected_ms);
        }
        assert_eq!(rest_ms(BackupPacer::at_rate(1 << 20), 2).await, 998);
        for (limit_ms, expected_ms) in [(1_000, 30), (1, 0)] {
            let mut pacer = BackupPacer::for_busy_cluster();
            pacer.limit_rests_to(Duration::from_millis(limit_ms));
            assert_eq!(rest_ms(pacer, 2).await, expected_ms);
        }
    }

    /// Local work takes a quarter of the time while clients are busy, and all of it otherwise.
    #[tokio::test(start_paused = true)]
    async fn local_work_gives_way() {
        for (is_busy, expected_ms) in [(false, 100), (true, 400)] {
            let began_at = Instant::now();
            let work = async {
                for _ in 0..10 {
                    tokio::time::advance(Duration::from_millis(10)).await;
                }
            };
            rest_between_slices(&|| is_busy, work).await;
            assert_eq!(began_at.elapsed().as_millis(), expected_ms);
        }
    }
}
