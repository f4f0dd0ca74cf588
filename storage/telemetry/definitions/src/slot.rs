//! Limits how much work runs at once. A blocking thread cannot be stopped, so it keeps its slot after its request has gone.

use proto::Error;
use std::sync::Arc;
use tokio::sync::{Semaphore, SemaphorePermit};

/// A permit that is returned once its owner and all threads that it started have ended.
pub struct BlockingWorkPermit(Arc<SemaphorePermit<'static>>);

impl BlockingWorkPermit {
    /// Waits for one of `slots`.
    pub async fn acquire(slots: &'static Semaphore) -> Self {
        Self(Arc::new(slots.acquire().await.expect("the semaphore is never closed")))
    }

    /// Runs `work` off the runtime's threads.
    pub async fn run_blocking<T: Send + 'static>(
        &self,
        work: impl FnOnce() -> T + Send + 'static,
    ) -> Result<T, Error> {
        let permit = Arc::clone(&self.0);
        service_segments::run_blocking(move || {
            let _permit = permit;
            work()
        })
        .await
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use futures_util::FutureExt;

    #[tokio::test]
    async fn a_thread_keeps_the_slot_of_a_dropped_request() {
        static SLOTS: Semaphore = Semaphore::const_new(1);
        let (finish, finished) = std::sync::mpsc::channel();
        let slot = BlockingWorkPermit::acquire(&SLOTS).await;
        assert!(slot.run_blocking(move || finished.recv()).now_or_never().is_none());
        drop(slot);
        assert_eq!(SLOTS.available_permits(), 0);
        finish.send(()).unwrap();
        BlockingWorkPermit::acquire(&SLOTS).await;
    }
}
