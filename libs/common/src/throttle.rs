//! Limits a flow of bytes to a rate. Idle time earns no burst.

use parking_lot::Mutex;
use std::time::Duration;
use tokio::time::{Instant, sleep_until};

/// Callers that know their bytes beforehand [`acquire`](Self::acquire) them; the others [`charge`](Self::charge) them afterwards.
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

    /// Doubles the rate, and returns it.
    pub fn double_rate(&mut self) -> u64 {
        self.bytes_per_second = self.bytes_per_second.saturating_mul(2);
        self.bytes_per_second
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

    /// Delays the next bytes by what is left of the time of `bytes`, which have been processed.
    pub fn charge(&mut self, bytes: u64) {
        let (time, due) = (self.time_of(bytes), self.due.get_mut());
        *due = (*due + time).max(Instant::now());
    }

    /// Charges `bytes` and waits until the next are due.
    pub async fn charge_and_wait(&mut self, bytes: u64) {
        self.charge(bytes);
        sleep_until(*self.due.get_mut()).await;
    }

    /// Waits at most `timeout` for the next bytes to be due; returns whether they are.
    pub async fn wait_until_due(&self, timeout: Duration) -> bool {
        let (due, until) = (*self.due.lock(), Instant::now() + timeout);
        sleep_until(due.min(until)).await;
        due <= until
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
