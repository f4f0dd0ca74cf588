//! Limits work to a byte rate, so that nodes on the same machine are not starved.

use std::time::Duration;
use tokio::time::{Instant, sleep_until};

/// The default rate in bytes per second.
pub(super) const PER_SECOND: u64 = 16 << 20;

/// A rate limiter in bytes per second.
pub(super) struct ByteThrottle {
    per_second: u64,
    /// When the next bytes may be processed.
    due: Instant,
}

impl ByteThrottle {
    pub(super) fn new(per_second: u64) -> Self {
        Self { per_second, due: Instant::now() }
    }

    /// Doubles the rate.
    pub(super) fn double_rate(&mut self) {
        self.per_second = self.per_second.saturating_mul(2);
        tracing::debug!(per_second = self.per_second, "doubling the copy rate to keep up with writes");
    }

    /// Delays the next bytes by the time that `bytes` take at this rate. Idle time earns no burst.
    pub(super) fn charge_bytes(&mut self, bytes: u64) {
        let time = Duration::from_secs_f64(bytes as f64 / self.per_second as f64);
        self.due = (self.due + time).max(Instant::now());
    }

    /// Waits at most `most` for the next bytes to be due; returns whether they are.
    pub(super) async fn wait_until_due(&self, most: Duration) -> bool {
        let until = Instant::now() + most;
        sleep_until(self.due.min(until)).await;
        self.due <= until
    }

    /// Charges `bytes` and waits until the next are due.
    pub(super) async fn charge_and_wait(&mut self, bytes: u64) {
        self.charge_bytes(bytes);
        sleep_until(self.due).await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Fast work is delayed, and slow work earns no burst.
    #[tokio::test(start_paused = true)]
    async fn no_burst_follows_a_pause() {
        let began = Instant::now();
        let mut pace = ByteThrottle::new(1_000);
        // Timers are exact to a millisecond.
        let is_after = |ms: u128| (ms..ms + 5).contains(&began.elapsed().as_millis());
        pace.charge_and_wait(500).await;
        assert!(is_after(500));
        tokio::time::sleep(Duration::from_secs(9)).await;
        pace.charge_and_wait(500).await;
        assert!(is_after(9_500));
        pace.charge_and_wait(2_000).await;
        assert!(is_after(11_500));
    }
}
