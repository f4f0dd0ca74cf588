//! Caps the read-only transactions that run on after their callers have left, and so no longer count as requests in flight.
//!
//! One that runs on releases its locks promptly. One that is dropped leaves them to the [driver](super::driver), as if its
//! coordinator had died.

use std::pin::Pin;
use std::sync::Arc;
use tokio::sync::Semaphore;

const TRANSACTIONS_MAX: usize = 64;

/// See the [module](self). Clones share the limit.
#[derive(Clone)]
pub(super) struct AbandonedReadLimit(Arc<Semaphore>);

impl Default for AbandonedReadLimit {
    fn default() -> Self {
        Self(Arc::new(Semaphore::new(TRANSACTIONS_MAX)))
    }
}

impl AbandonedReadLimit {
    /// The result of `work`; `None` if the limit is reached when `caller_left` completes.
    pub(super) async fn run<F: Future>(
        &self,
        mut work: Pin<&mut F>,
        caller_left: impl Future<Output = ()>,
    ) -> Option<F::Output> {
        tokio::select! {
            biased;
            result = &mut work => return Some(result),
            () = caller_left => {}
        }
        let _permit = self.0.try_acquire().ok()?;
        Some(work.await)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use futures_util::future::join_all;
    use std::pin::pin;
    use std::time::Duration;
    use tokio::time::sleep;

    /// Only so many transactions outlive their callers at a time, and those whose callers wait all finish.
    #[tokio::test(start_paused = true)]
    async fn only_abandoned_transactions_are_capped() {
        let (limit, after) = (AbandonedReadLimit::default(), |seconds| sleep(Duration::from_secs(seconds)));
        for (leaves_after, finished) in [(1, TRANSACTIONS_MAX), (9, 100), (1, TRANSACTIONS_MAX)] {
            let runs = (0..100).map(|_| async { limit.run(pin!(after(5)), after(leaves_after)).await });
            assert_eq!(join_all(runs).await.into_iter().flatten().count(), finished);
        }
    }
}
