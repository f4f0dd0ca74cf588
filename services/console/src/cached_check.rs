//! A slow read that pages share and never wait for: they show its last result, and start it again when that is due.

use common::task::SpawnBoxed;
use futures_util::FutureExt;
use parking_lot::Mutex;
use std::panic::AssertUnwindSafe;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio::time::{Instant, timeout};

/// A check's value, or why there is none.
pub(crate) type CheckResult<T> = Result<Arc<T>, String>;

/// An older result is not shown while the next run is under way. It leaves time to reload a page without JavaScript.
const RESULT_AGE_MAX: Duration = Duration::from_secs(30);

/// See the [module](self). Dropping it cancels the read.
pub(crate) struct CachedCheck<T> {
    /// From the end of one run to the start of the next.
    interval: Duration,
    timeout: Duration,
    /// With the time at which the run ended.
    last: watch::Sender<Option<(Instant, CheckResult<T>)>>,
    /// Holds at most one task.
    running: Mutex<JoinSet<()>>,
}

impl<T: Send + Sync + 'static> CachedCheck<T> {
    pub(crate) fn new(interval: Duration, timeout: Duration) -> Self {
        Self { interval, timeout, last: watch::Sender::new(None), running: Mutex::default() }
    }

    /// Runs `check` in the background, unless it is running or its result is fresh. Forgets a result from an earlier visit.
    pub(crate) fn refresh<F>(&self, check: impl FnOnce() -> F)
    where
        F: Future<Output = Result<T, String>> + Send + 'static,
    {
        let mut running = self.running.lock();
        if !running.is_empty() && running.try_join_next().is_none() {
            return;
        }
        let age = self.last.borrow().as_ref().map_or(Duration::MAX, |(ended, _)| ended.elapsed());
        if age < self.interval {
            return;
        }
        if age > RESULT_AGE_MAX {
            self.last.send_replace(None);
        }
        let (check, last, time_max) = (check(), self.last.clone(), self.timeout);
        running.spawn_boxed(async move {
            let result = match timeout(time_max, AssertUnwindSafe(check).catch_unwind()).await {
                Ok(Ok(result)) => result.map(Arc::new),
                Ok(Err(_)) => Err("the check panicked; see the node's log".to_owned()),
                Err(_) => Err(format!("no answer within {} s", time_max.as_secs())),
            };
            last.send_replace(Some((Instant::now(), result)));
        });
    }

    /// `None` during the first run.
    pub(crate) fn result(&self) -> Option<CheckResult<T>> {
        self.last.borrow().as_ref().map(|(_, result)| result.clone())
    }

    /// Completes once there is a result.
    pub(crate) async fn wait_for_result(&self) {
        self.last.subscribe().wait_for(Option::is_some).await.map(drop).expect("self holds the sender");
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::future::{pending, ready};
    use tokio::time::sleep;

    const SECOND: Duration = Duration::from_secs(1);

    /// Readers share a fresh result; a check that hangs replaces it with an error, and an old result is forgotten.
    #[tokio::test(start_paused = true)]
    async fn no_result_outlives_its_time() {
        let check = CachedCheck::new(5 * SECOND, 3 * SECOND);
        for value in [1, 2] {
            check.refresh(|| ready(Ok(value)));
            sleep(3 * SECOND).await;
        }
        check.refresh(pending);
        check.refresh(|| ready(Ok(3)));
        sleep(2 * SECOND).await;
        assert_eq!(check.result(), Some(Ok(Arc::new(1))));
        sleep(60 * SECOND).await;
        assert_eq!(check.result(), Some(Err("no answer within 3 s".to_owned())));
        check.refresh(pending);
        assert_eq!(check.result(), None);
    }
}
