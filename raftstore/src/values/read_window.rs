//! Bounds the bytes of values that a node reads from disk for its clients at once. Further reads wait in order, without their values.

use tokio::sync::{Semaphore, SemaphorePermit};

/// One read counts as at most half of it, so that one that hangs does not stop all others.
const WINDOW_BYTES: usize = 32 << 20;

/// Smaller reads pass the queue. The number of requests bounds them well enough.
const UNCOUNTED_BYTES_MAX: usize = 4 << 10;

/// One permit per byte.
pub(crate) struct ValueReadWindow(Semaphore);

impl Default for ValueReadWindow {
    fn default() -> Self {
        Self(Semaphore::new(WINDOW_BYTES))
    }
}

impl ValueReadWindow {
    /// `None` for a small read.
    pub(crate) async fn reserve(&self, bytes: usize) -> Option<SemaphorePermit<'_>> {
        if bytes <= UNCOUNTED_BYTES_MAX {
            return None;
        }
        let permits = bytes.min(WINDOW_BYTES / 2) as u32;
        Some(self.0.acquire_many(permits).await.expect("the semaphore is never closed"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use futures_util::FutureExt;
    use std::pin::pin;

    /// Reads of any size get a turn, large ones wait for it, and small ones pass.
    #[tokio::test]
    async fn large_reads_take_turns() {
        let window = ValueReadWindow::default();
        let running = [window.reserve(usize::MAX).await, window.reserve(WINDOW_BYTES).await];
        let mut waiting = pin!(window.reserve(1 << 20));
        assert!((&mut waiting).now_or_never().is_none());
        assert!(window.reserve(100).now_or_never().is_some());
        drop(running);
        assert!(waiting.await.is_some());
    }
}
