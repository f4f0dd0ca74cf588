//! The rate of appends to a topic, from the end offsets that this node's pages have read. It covers the producers of all nodes, and
//! costs nothing while no page is open.

use parking_lot::Mutex;
use std::collections::{HashMap, VecDeque};
use std::time::Duration;
use tokio::time::Instant;

const WINDOW: Duration = Duration::from_secs(60);
const SAMPLE_INTERVAL: Duration = Duration::from_secs(5);

/// A shorter time gives no rate.
const SPAN_MIN: Duration = Duration::from_millis(500);

/// All samples are dropped when this many topics have some.
const TOPICS_MAX: usize = 2_000;

/// Samples of the sum of a topic's end offsets, by the topic's id.
#[derive(Default)]
pub(crate) struct AppendRates(Mutex<HashMap<u64, VecDeque<(Instant, u64)>>>);

impl AppendRates {
    /// Adds a sample, and returns the offsets per second since the oldest of the last minute.
    pub(crate) fn observe(&self, topic_id: u64, end_offsets: u64, now: Instant) -> Option<f64> {
        let mut topics = self.0.lock();
        if topics.len() >= TOPICS_MAX {
            topics.clear();
        }
        let samples = topics.entry(topic_id).or_default();
        samples.retain(|(time, _)| now - *time <= WINDOW);
        if samples.back().is_none_or(|(time, _)| now - *time >= SAMPLE_INTERVAL) {
            samples.push_back((now, end_offsets));
        }
        let (time, earlier) = *samples.front()?;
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
