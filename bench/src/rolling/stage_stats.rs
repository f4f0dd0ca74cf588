//! Client statistics per stage. Each operation belongs to one stage: the next starts once none is in flight, which blocks
//! clients until the slowest finishes.

use super::failures::FailureLog;
use crate::tally::LatencyStats;
use crate::tasks::lock;
use anyhow::{Context, Result};
use std::sync::{Mutex, PoisonError};
use std::time::Duration;
use tokio::sync::{RwLock, RwLockReadGuard};
use tokio::time::Instant;

/// Latencies and failures of one stage.
#[derive(Debug)]
pub(super) struct StageStats {
    began: Instant,
    /// How long the stage took; zero while it goes on.
    pub(super) took: Duration,
    /// All operations, those that failed as well: their callers waited, too.
    pub(super) tally: LatencyStats,
    pub(super) troubles: FailureLog,
}

impl StageStats {
    fn new() -> Self {
        let (began, took) = (Instant::now(), Duration::ZERO);
        Self { began, took, tally: LatencyStats::default(), troubles: FailureLog::default() }
    }
}

/// The stage that goes on; `None` once all are over.
#[derive(Debug)]
pub(super) struct CurrentStage(RwLock<Option<Mutex<StageStats>>>);

/// Keeps the current stage open during one operation.
#[derive(Debug)]
pub(super) struct StageGuard<'c>(RwLockReadGuard<'c, Mutex<StageStats>>);

impl CurrentStage {
    /// The first stage begins.
    pub(super) fn begin() -> Self {
        Self(RwLock::new(Some(Mutex::new(StageStats::new()))))
    }

    /// For one operation; `None` once all stages are over.
    pub(super) async fn enter(&self) -> Option<StageGuard<'_>> {
        RwLockReadGuard::try_map(self.0.read().await, Option::as_ref).ok().map(StageGuard)
    }

    /// Ends the stage once no operation is in flight, starts the next if there is one, and returns the statistics.
    pub(super) async fn finish_stage(&self, has_next: bool) -> Result<StageStats> {
        let mut current = self.0.write().await;
        let next = has_next.then(StageStats::new).map(Mutex::new);
        let over = std::mem::replace(&mut *current, next).context("all stages are over")?;
        let mut over = over.into_inner().unwrap_or_else(PoisonError::into_inner);
        over.took = over.began.elapsed();
        Ok(over)
    }
}

impl StageGuard<'_> {
    /// Records an operation's latency and its error, if any.
    pub(super) fn record(&self, took: Duration, done: Result<(), String>) -> Result<()> {
        let mut seen = lock(&self.0);
        seen.tally.record(took, 0)?;
        if let Err(why) = done {
            let at = seen.began.elapsed().as_secs_f64();
            seen.troubles.add(format!("{why}; {at:.1} s into the stage"));
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::sync::Arc;
    use tokio::time::sleep;

    const SECOND: Duration = Duration::from_secs(1);

    /// A stage lasts until its operations have ended, and they count in it alone.
    #[tokio::test(start_paused = true)]
    async fn operations_belong_to_one_stage() {
        let current = Arc::new(CurrentStage::begin());
        let slow = current.clone();
        let slow = common::task::spawn(async move {
            let pass = slow.enter().await.expect("a stage goes on");
            sleep(3 * SECOND).await;
            pass.record(3 * SECOND, Err("no answer".to_owned())).expect("a latency");
        });
        sleep(SECOND).await;
        let first = current.finish_stage(true).await.expect("a stage");
        slow.await.expect("no panic");
        assert_eq!((first.tally.operations(), first.troubles.count, first.took.as_secs()), (1, 1, 3));
        let second = current.finish_stage(false).await.expect("a stage");
        assert_eq!((second.tally.operations(), second.troubles.count), (0, 0));
        assert!(current.enter().await.is_none() && current.finish_stage(true).await.is_err());
    }
}
