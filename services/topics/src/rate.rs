//! The rate of appends to a topic, from the end offsets that this node's pages have read. It covers the producers of all nodes, and
//! costs nothing while no page is open.

use service_host::BoundedCache;
use std::collections::VecDeque;
use std::time::Duration;
use tokio::time::Instant;

const WINDOW: Duration = Duration::from_secs(60);
const SAMPLE_INTERVAL: Duration = Duration::from_secs(5);

/// A shorter time gives no rate.
const SPAN_MIN: Duration = Duration::from_millis(500);

/// The most topics that have samples.
const TOPICS_MAX: usize = 2_000;

/// Samples of the sum of a topic's end offsets, by the topic's id.
pub(crate) struct AppendRates(BoundedCache<u64, VecDeque<(Instant, u64)>>);

impl Default for AppendRates {
    fn default() -> Self {
        Self(BoundedCache::with_limits(TOPICS_MAX, usize::MAX))
    }
}

impl AppendRates {
    /// Adds a sample, and returns the offsets per second since the oldest of the last minute.
    pub(crate) fn observe(&self, topic_id: u64, end_offsets: u64, now: Instant) -> Option<f64> {
        let mut oldest = None;
        self.0.update(topic_id, |samples| {
            let mut samples = samples.cloned().unwrap_or_default();
            samples.retain(|(time, _)| now - *time <= WINDOW);
            if samples.back().is_none_or(|(time, _)| now - *time >= SAMPLE_INTERVAL) {
                samples.push_back((now, end_offsets));
            }
            oldest = samples.front().copied();
            Some((samples, 0))
        });
        let (time, earlier) = oldest?;
        (now - time >= SPAN_MIN)
            .then(|| end_offsets.saturating_sub(earlier) as f64 / (now - time).as_secs_f64())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A rate needs two samples, and forgets what is older than a minute.
    #[test]
    fn a_rate_covers_the_last_minute() {
        let (rates, start) = (AppendRates::default(), Instant::now());
        let observed = [(0, 100), (10, 150), (65, 150), (200, 900)]
            .map(|(seconds, end)| rates.observe(1, end, start + Duration::from_secs(seconds)));
        assert_eq!(observed, [None, Some(5.0), Some(0.0), None]);
    }
}
