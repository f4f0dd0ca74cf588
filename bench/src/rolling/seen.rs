//! Client statistics per stage. Each operation belongs to one stage: the next starts once none is in flight, which blocks
//! clients until the slowest finishes.

use super::troubles::Troubles;
use crate::tally::Tally;
use anyhow::{Context, Result};
use std::sync::{Mutex, PoisonError};
use std::time::Duration;
use tokio::sync::{RwLock, RwLockReadGuard};
use tokio::time::Instant;

/// Latencies and failures of one stage.
#[derive(Debug)]
pub(super) struct Seen {
    began: Instant,
    /// How long the stage took; zero while it goes on.
    pub(super) took: Duration,
    /// All operations, those that failed as well: their callers waited, too.
    pub(super) tally: Tally,
    pub(super) troubles: Troubles,
}

impl Seen {
    fn new() -> Result<Self> {
        let (began, took) = (Instant::now(), Duration::ZERO);
        Ok(Self { began, took, tally: Tally::new()?, troubles: Troubles::default() })
    }
}

/// The stage that goes on; `None` once all are over.
#[derive(Debug)]
pub(super) struct Current(RwLock<Option<Mutex<Seen>>>);

/// Keeps the current stage open during one operation.
#[derive(Debug)]
pub(super) struct Pass<'c>(RwLockReadGuard<'c, Mutex<Seen>>);

impl Current {
    /// The first stage begins.
    pub(super) fn begin() -> Result<Self> {
        Ok(Self(RwLock::new(Some(Mutex::new(Seen::new()?)))))
    }

    /// For one operation; `None` once all stages are over.
    pub(super) async fn pass(&self) -> Option<Pass<'_>> {
        RwLockReadGuard::try_map(self.0.read().await, Option::as_ref).ok().map(Pass)
    }

    /// Ends the stage once no operation is in flight, starts the next if there is one, and returns the statistics.
    pub(super) async fn next(&self, has_next: bool) -> Result<Seen> {
        let mut current = self.0.write().await;
        let next = has_next.then(Seen::new).transpose()?.map(Mutex::new);
        let over = std::mem::replace(&mut *current, next).context("all stages are over")?;
        let mut over = over.into_inner().unwrap_or_else(PoisonError::into_inner);
        over.took = over.began.elapsed();
        Ok(over)
    }
}

impl Pass<'_> {
    /// Records an operation's latency and its error, if any.
    pub(super) fn note(&self, took: Duration, done: Result<(), String>) -> Result<()> {
        let mut seen = self.0.lock().unwrap_or_else(PoisonError::into_inner);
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
        let current = Arc::new(Current::begin().expect("a stage"));
        let slow = current.clone();
        let slow = tokio::spawn(async move {
            let pass = slow.pass().await.expect("a stage goes on");
            sleep(3 * SECOND).await;
            pass.note(3 * SECOND, Err("no answer".to_owned())).expect("a latency");
        });
        sleep(SECOND).await;
        let first = current.next(true).await.expect("a stage");
        slow.await.expect("no panic");
        assert_eq!((first.tally.operations(), first.troubles.count, first.took.as_secs()), (1, 1, 3));
        let second = current.next(false).await.expect("a stage");
        assert_eq!((second.tally.operations(), second.troubles.count), (0, 0));
        assert!(current.pass().await.is_none() && current.next(true).await.is_err());
    }
}
