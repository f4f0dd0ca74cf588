//! Makes a crowd of downloads wait at their own node, before their timeouts start. A queue at the source would look like its failure.

use std::pin::pin;
use std::time::Duration;
use tokio::sync::Semaphore;
use tokio::time::timeout;

/// The bytes that a node's downloads have requested together.
const WINDOW_BYTES: u64 = 8 << 20;

/// A read that takes longer gives up its place, so that unreachable chunks do not stop the downloads of others.
const TURN_TIME_MAX: Duration = Duration::from_secs(5);

/// One permit per byte.
pub(crate) struct ReadWindow(Semaphore);

impl Default for ReadWindow {
    fn default() -> Self {
        Self(Semaphore::new(WINDOW_BYTES as usize))
    }
}

impl ReadWindow {
    /// Runs a `read` of `bytes` in its turn. It needs a task of its own, or a client that stalls would keep its place.
    pub(crate) async fn run<F: Future>(&self, bytes: u64, read: F) -> F::Output {
        let permits = bytes.min(WINDOW_BYTES) as u32;
        let turn = self.0.acquire_many(permits).await.expect("the semaphore is never closed");
        let mut read = pin!(read);
        let early = timeout(TURN_TIME_MAX, &mut read).await;
        drop(turn);
        match early {
            Ok(output) => output,
            Err(_) => read.await,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use futures_util::future::try_join_all;
    use tokio::sync::Mutex;
    use tokio::time::sleep;

    /// A crowd's reads of a slow disk all end within a short timeout, also behind a read that hangs.
    #[tokio::test(start_paused = true)]
    async fn reads_queue_outside_their_timeout() {
        let (window, disk) = (ReadWindow::default(), Mutex::new(()));
        let read = async || {
            let _disk = disk.lock().await;
            sleep(Duration::from_millis(10)).await;
        };
        let reads =
            (0..1_000).map(|_| window.run(64 << 10, async { timeout(Duration::from_secs(2), read()).await }));
        tokio::select! {
            biased;
            () = window.run(WINDOW_BYTES, sleep(Duration::from_secs(3_600))) => panic!("the others did not pass"),
            results = try_join_all(reads) => assert!(results.is_ok()),
        }
    }
}
