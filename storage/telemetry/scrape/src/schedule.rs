//! When an endpoint is scraped: once at the start, and then at times that are the same on every node.

use service_series::intake::SampleQueue;
use std::time::Duration;
use tokio::time::sleep;

/// The times of one endpoint's scrapes.
pub(crate) struct ScrapeSchedule {
    /// Spreads the endpoints over the interval.
    phase: u64,
    last_ms: Option<u64>,
}

impl ScrapeSchedule {
    pub(crate) fn new(phase: u64) -> Self {
        Self { phase, last_ms: None }
    }

    /// Waits for the next scrape, and returns the time of its samples. Cancel-safe.
    pub(crate) async fn wait_until_due(&mut self, queue: &SampleQueue, interval_ms: u64) -> u64 {
        let now_ms = queue.wait_for_time().await;
        let due_ms = self.next_due_ms(now_ms, interval_ms);
        sleep(Duration::from_millis(due_ms - now_ms)).await;
        *self.last_ms.insert(due_ms)
    }

    /// A time after the last scrape.
    pub(crate) fn end_ms(&self, now_ms: u64) -> u64 {
        self.last_ms.map_or(now_ms, |last_ms| now_ms.max(last_ms + 1))
    }

    /// Times that have been missed are skipped.
    fn next_due_ms(&self, now_ms: u64, interval_ms: u64) -> u64 {
        let Some(last_ms) = self.last_ms else { return now_ms };
        let since_due_ms = (now_ms + interval_ms - self.phase % interval_ms) % interval_ms;
        let due_ms = now_ms + interval_ms - since_due_ms;
        // The cluster's clock may be a little behind this node's timer.
        if due_ms == last_ms { due_ms + interval_ms } else { due_ms }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Whenever a node asks, it gets the next time of the same series, and never the last one again.
    #[test]
    fn times_depend_only_on_phase_and_interval() {
        let schedule = ScrapeSchedule { phase: 7_250, last_ms: Some(5_250) };
        let due = [5_249, 5_250, 5_900, 8_300, 1_000].map(|now_ms| schedule.next_due_ms(now_ms, 1_000));
        assert_eq!(due, [6_250, 6_250, 6_250, 9_250, 1_250]);
        assert_eq!(ScrapeSchedule::new(7).next_due_ms(5_900, 1_000), 5_900);
    }
}
