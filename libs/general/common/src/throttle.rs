//! Limits a flow of bytes to a rate. Idle time earns no burst.

use parking_lot::Mutex;
use std::time::Duration;
use tokio::time::{Instant, sleep_until};

/// A rate that concurrent callers share.
#[derive(Debug)]
pub struct ByteThrottle {
    bytes_per_second: u64,
    /// When the next bytes may be processed.
    due: Mutex<Instant>,
}

impl ByteThrottle {
    /// The rate must be above zero.
    pub fn new(bytes_per_second: u64) -> Self {
        Self { bytes_per_second, due: Mutex::new(Instant::now()) }
    }

    /// Waits until the bytes before these have had their time.
    pub async fn acquire(&self, bytes: u64) {
        let start = {
            let mut due = self.due.lock();
            let start = Instant::now().max(*due);
            *due = start + self.time_of(bytes);
            start
        };
        if start > Instant::now() {
            sleep_until(start).await;
        }
    }

    fn time_of(&self, bytes: u64) -> Duration {
        Duration::from_secs_f64(bytes as f64 / self.bytes_per_second as f64)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Concurrent callers take turns, also after an idle time.
    #[tokio::test(start_paused = true)]
    async fn callers_share_the_rate() {
        let (throttle, began) = (ByteThrottle::new(1_000), Instant::now());
        tokio::time::sleep(Duration::from_secs(10)).await;
        let start = async |bytes| {
            throttle.acquire(bytes).await;
            began.elapsed().as_secs()
        };
        assert_eq!(tokio::join!(biased; start(2_000), start(1_000), start(1)), (10, 12, 13));
    }
}
