//! Measures how long a source has been silent, for `window.idle`. It uses the monotonic clock, and counts only silence that a
//! read has confirmed: otherwise records that arrive while the worker is paused or between rounds would become late.

use std::time::Duration;
use tokio::time::Instant;

/// A read that ends this much after its timeout was interrupted by a pause.
const OVERRUN_MAX: Duration = Duration::from_millis(250);

/// Tracks how long a source has been silent.
#[derive(Debug)]
pub(crate) struct IdleTimer {
    /// When the source last returned something.
    active_at: Instant,
}

impl IdleTimer {
    pub(crate) fn new() -> Self {
        Self { active_at: Instant::now() }
    }

    /// Records that the source has returned data.
    pub(crate) fn reset(&mut self) {
        self.active_at = Instant::now();
    }

    /// How long the source has been silent, after a read that began at `started` returned nothing; `None` if the read overran its
    /// `timeout`, because after a pause the timer can fire before the records in the socket are read.
    pub(crate) fn idle_duration(&self, started: Instant, timeout: Duration) -> Option<Duration> {
        (started.elapsed() <= timeout + OVERRUN_MAX).then(|| self.active_at.elapsed())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use tokio::time::advance;

    /// An empty read that a pause interrupted shows no silence; the next complete one does.
    #[tokio::test(start_paused = true)]
    async fn a_pause_is_no_silence() {
        const TIMEOUT: Duration = Duration::from_secs(1);
        let timer = IdleTimer::new();
        for (read_secs, silence_secs) in [(1, Some(1)), (3, None), (1, Some(5))] {
            let started = Instant::now();
            advance(Duration::from_secs(read_secs)).await;
            assert_eq!(timer.idle_duration(started, TIMEOUT), silence_secs.map(Duration::from_secs));
        }
    }
}
