//! Runs workers in a closed or an open loop and samples the servers' resource usage.

use crate::open_loop::OpenLoopSchedule;
use crate::process::ProcessUsage;
use crate::tally::LatencyStats;
use crate::tasks::{join_tasks, lock};
use crate::timer::{ThreadTimer, Timer};
use anyhow::{Context, Result};
use common::task::SpawnBoxed;
use std::sync::{Arc, Mutex};
use std::time::Duration;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep_until, timeout};

/// How long queued and in-flight operations may take after the end.
const DRAIN_TIME: Duration = Duration::from_secs(30);

/// Executes operations sequentially.
pub(crate) trait BenchWorker: Send + 'static {
    /// One operation, with all that it needs.
    type Operation: Send;

    /// Generates the next operation; this is not timed.
    fn next_operation(&mut self) -> Self::Operation;

    /// Executes the operation and returns the bytes of keys and values stored.
    fn execute(&mut self, operation: Self::Operation) -> impl Future<Output = Result<u64>> + Send;
}

/// The duration and rate of a measurement.
#[derive(Clone, Copy, Debug)]
pub(crate) struct MeasurementPlan {
    /// The warm-up period.
    warm: Duration,
    measured: Duration,
    /// Operations a second in an open loop; `None` for a closed one: each worker goes on as soon as it can.
    per_second: Option<u32>,
}

impl MeasurementPlan {
    /// Measures for `seconds`, after a warm-up of a fifth of that.
    pub(crate) fn new(seconds: u64, per_second: Option<u32>) -> Self {
        let measured = Duration::from_secs(seconds);
        Self { warm: measured / 5, measured, per_second }
    }
}

/// What the servers have spent since they started.
#[derive(Debug)]
pub(crate) struct CostSample<C> {
    pub(crate) usage: ProcessUsage,
    /// Whatever else the benchmark counts.
    pub(crate) counters: C,
}

/// The result of a measurement.
#[derive(Debug)]
pub(crate) struct Measurement<C> {
    pub(crate) tally: LatencyStats,
    /// Open-loop operations rejected because the backlog was full.
    pub(crate) refused: u64,
    /// From the first operation that counts to the end of the last.
    pub(crate) seconds: f64,
    /// Resource usage before the first counted operation.
    pub(crate) before: CostSample<C>,
    /// Resource usage after the last.
    pub(crate) after: CostSample<C>,
}

impl<C> Measurement<C> {
    /// Operations per second.
    pub(crate) fn throughput(&self) -> f64 {
        self.tally.operations() as f64 / self.seconds
    }

    /// Divides `sum` by the number of operations.
    pub(crate) fn per_operation(&self, sum: f64) -> f64 {
        sum / self.tally.operations() as f64
    }

    /// Divides `bytes` by those of the keys and values that were acknowledged; `None` if nothing was stored.
    pub(crate) fn per_stored_byte(&self, bytes: u64) -> Option<f64> {
        (self.tally.stored_bytes > 0).then(|| bytes as f64 / self.tally.stored_bytes as f64)
    }

    /// What the servers spent meanwhile; an error if one was restarted.
    pub(crate) fn usage(&self) -> Result<ProcessUsage> {
        self.after.usage.since(self.before.usage)
    }

    /// Of all servers together.
    pub(crate) fn cpu_us_per_op(&self) -> Result<f64> {
        Ok(self.per_operation(self.usage()?.cpu.as_secs_f64() * 1e6))
    }
}

/// Runs the workers according to `plan` and samples the processes `pids` and `counters` before and after.
///
/// # Errors
/// An operation failed or timed out, sampling failed, or no operation completed.
pub(crate) async fn measure<W: BenchWorker, C>(
    workers: Vec<W>,
    plan: MeasurementPlan,
    pids: &[u32],
    counters: impl AsyncFn() -> Result<C>,
) -> Result<Measurement<C>> {
    measure_with_timer(&ThreadTimer::start()?, workers, plan, pids, counters).await
}

/// The same with a custom timer for the open loop.
async fn measure_with_timer<W: BenchWorker, C>(
    timer: &impl Timer,
    workers: Vec<W>,
    plan: MeasurementPlan,
    pids: &[u32],
    counters: impl AsyncFn() -> Result<C>,
) -> Result<Measurement<C>> {
    let began = Instant::now();
    let (warm_until, until) = (began + plan.warm, began + plan.warm + plan.measured);
    let schedule = plan.per_second.map(|rate| OpenLoopSchedule::new(began, rate, plan.warm, plan.measured));
    let schedule = schedule.map(|schedule| Arc::new(Mutex::new(schedule)));
    // Shared: a thousand workers with a histogram each would measure memory latency.
    let tally = Arc::new(Mutex::new(LatencyStats::default()));
    let mut tasks = JoinSet::new();
    for worker in workers {
        match schedule.clone() {
            None => tasks.spawn_boxed(run_closed_loop(worker, tally.clone(), warm_until, until)),
            Some(schedule) => {
                tasks.spawn_boxed(run_open_loop(worker, tally.clone(), timer.clone(), schedule))
            }
        };
    }
    let spent =
        async || anyhow::Ok(CostSample { counters: counters().await?, usage: ProcessUsage::read(pids)? });
    let watching = async {
        sleep_until(warm_until).await;
        spent().await
    };
    let working = async {
        join_tasks(tasks).await?;
        Ok(warm_until.elapsed())
    };
    let both = async { tokio::try_join!(watching, working) };
    let time_max = plan.warm + plan.measured + DRAIN_TIME;
    let (before, elapsed) = timeout(time_max, both).await.with_context(|| {
        format!("operations are still in flight {} s after the end", DRAIN_TIME.as_secs())
    })??;
    let after = spent().await?;
    let tally = std::mem::take(&mut *lock(&tally));
    anyhow::ensure!(tally.operations() > 0, "no operation completed in time: measure longer");
    let refused = schedule.map_or(0, |schedule| lock(&schedule).refused());
    Ok(Measurement { tally, refused, seconds: elapsed.as_secs_f64(), before, after })
}

/// One operation after the other until the end.
async fn run_closed_loop<W: BenchWorker>(
    mut worker: W,
    tally: Arc<Mutex<LatencyStats>>,
    warm_until: Instant,
    until: Instant,
) -> Result<()> {
    while Instant::now() < until {
        let operation = worker.next_operation();
        let began = Instant::now();
        let stored_bytes = worker.execute(operation).await?;
        let took = began.elapsed();
        if began >= warm_until {
            lock(&tally).record(took, stored_bytes)?;
        }
    }
    Ok(())
}

/// Executes operations as they become due, timing each from its due time.
async fn run_open_loop<W: BenchWorker>(
    mut worker: W,
    tally: Arc<Mutex<LatencyStats>>,
    timer: impl Timer,
    schedule: Arc<Mutex<OpenLoopSchedule>>,
) -> Result<()> {
    loop {
        let taken = lock(&schedule).next_due(Instant::now());
        let Some((due, counts)) = taken else { return Ok(()) };
        let operation = worker.next_operation();
        timer.sleep_until(due).await?;
        let stored_bytes = worker.execute(operation).await?;
        let took = due.elapsed();
        if counts {
            lock(&tally).record(took, stored_bytes)?;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::sync::atomic::{AtomicU64, Ordering};

    const MS: Duration = Duration::from_millis(1);

    /// Uses the runtime's clock, which tests pause.
    #[derive(Clone)]
    struct RuntimeTimer;

    impl Timer for RuntimeTimer {
        async fn sleep_until(&self, moment: Instant) -> Result<()> {
            sleep_until(moment).await;
            Ok(())
        }
    }

    /// Takes a millisecond for each operation, except that all stall from 2 s to 3 s after the beginning.
    struct Stalling {
        began: Instant,
        done: Arc<AtomicU64>,
    }

    impl BenchWorker for Stalling {
        type Operation = ();

        fn next_operation(&mut self) {}

        async fn execute(&mut self, (): ()) -> Result<u64> {
            let at = self.began.elapsed();
            if (Duration::from_secs(2)..Duration::from_secs(3)).contains(&at) {
                sleep_until(self.began + Duration::from_secs(3)).await;
            }
            tokio::time::sleep(MS).await;
            self.done.fetch_add(1, Ordering::Relaxed);
            Ok(10)
        }
    }

    async fn stalled(workers: u32, per_second: Option<u32>) -> Measurement<u64> {
        let done = Arc::new(AtomicU64::new(0));
        let began = Instant::now();
        let workers = (0..workers).map(|_| Stalling { began, done: done.clone() }).collect();
        let spent = async || Ok(done.load(Ordering::Relaxed));
        let plan = MeasurementPlan::new(5, per_second);
        measure_with_timer(&RuntimeTimer, workers, plan, &[], spent).await.expect("all succeed")
    }

    /// In an open loop a stall counts against every operation that was due in it, in a closed one only against one for
    /// each worker.
    #[tokio::test(start_paused = true)]
    async fn a_stall_counts_against_all_that_were_due() {
        let open = stalled(100, Some(100)).await;
        assert_eq!(open.tally.operations(), 500, "all that were due in the five seconds");
        let hit = (0..100).filter(|nth| open.tally.quantile_ms(1.0 - f64::from(*nth) / 500.0) > 9.0).count();
        assert_eq!(hit, 100, "those that were due in the second's stall");
        assert!(
            (open.tally.quantile_ms(0.9) - 500.0).abs() < 20.0,
            "half of them waited for half a second and more"
        );

        let closed = stalled(4, None).await;
        assert!(closed.tally.quantile_ms(0.99) < 3.0, "{}", closed.tally.quantile_ms(0.99));
        assert!(closed.tally.quantile_ms(1.0) > 990.0);
    }

    /// Latency counts from the due time even if all workers are busy.
    #[tokio::test(start_paused = true)]
    async fn waiting_counts() {
        let one = stalled(1, Some(100)).await;
        assert_eq!(one.tally.operations(), 500);
        assert!((one.tally.quantile_ms(1.0) - 1_001.0).abs() < 10.0, "{}", one.tally.quantile_ms(1.0));
        assert_eq!(one.refused, 0);
    }

    /// Resource usage is sampled at the first counted operation and after the last.
    #[tokio::test(start_paused = true)]
    async fn spent_meanwhile() {
        let open = stalled(100, Some(100)).await;
        assert!((100..=101).contains(&open.before.counters), "{:?}", open.before);
        assert_eq!(open.after.counters, 600);
        assert_eq!(open.tally.stored_bytes, 5_000);
        assert!((open.throughput() - 100.0).abs() < 1.0, "{}", open.throughput());
    }

    struct Failing;

    impl BenchWorker for Failing {
        type Operation = ();

        fn next_operation(&mut self) {}

        async fn execute(&mut self, (): ()) -> Result<u64> {
            anyhow::bail!("the disk is full")
        }
    }

    /// An operation that fails ends the measurement at once.
    #[tokio::test(start_paused = true)]
    async fn failures_end_it() {
        let began = Instant::now();
        let failed = measure(vec![Failing], MeasurementPlan::new(3_600, None), &[], async || Ok(())).await;
        assert_eq!(failed.expect_err("it failed").to_string(), "the disk is full");
        assert!(began.elapsed() < Duration::from_secs(1));
    }

    struct Hanging;

    impl BenchWorker for Hanging {
        type Operation = ();

        fn next_operation(&mut self) {}

        async fn execute(&mut self, (): ()) -> Result<u64> {
            std::future::pending().await
        }
    }

    /// A hung operation times out.
    #[tokio::test(start_paused = true)]
    async fn waiting_is_bounded() {
        for rate in [None, Some(10)] {
            let plan = MeasurementPlan::new(10, rate);
            let failed = measure_with_timer(&RuntimeTimer, vec![Hanging], plan, &[], async || Ok(())).await;
            let why = failed.expect_err("it hung").to_string();
            assert_eq!(why, "operations are still in flight 30 s after the end");
        }
    }
}
