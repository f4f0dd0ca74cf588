//! The requests, errors and latency of one route over the last five minutes.
//!
//! A response costs one atomic addition, and an error two. A task moves the counters into slices, which age out.

use common::btree::CollectBTree;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, VecDeque};
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::sync::{Mutex, PoisonError};
use std::time::Duration;
use tokio::time::Instant;

/// How often [`RouteTraffic::close_slice`] is due.
pub(crate) const SLICE: Duration = Duration::from_secs(30);

/// A slice is dropped when its start is this old.
const WINDOW: Duration = Duration::from_secs(300);

/// Four latency buckets for each doubling from 16 µs to 268 s. A bucket's middle is within 13 % of its values.
const BUCKETS: usize = 96;
const LATENCY_US_MIN: u64 = 16;
const LATENCY_US_MAX: u64 = (LATENCY_US_MIN << (BUCKETS / 4)) - 1;

/// The counters of a route or TCP port. They survive configuration changes.
#[derive(Debug)]
pub(crate) struct RouteTraffic {
    buckets: [AtomicU64; BUCKETS],
    client_errors: AtomicU64,
    errors: AtomicU64,
    slices: Mutex<TrafficSlices>,
}

#[derive(Debug)]
struct TrafficSlices {
    /// With their starts, the oldest first.
    closed: VecDeque<(Instant, TrafficCounts)>,
    /// Since when the atomic counters count.
    open_since: Instant,
}

/// The responses of the last five minutes.
#[derive(Clone, Debug, Default, Serialize, Deserialize, JsonSchema)]
pub(crate) struct TrafficCounts {
    /// Requests per second.
    pub(crate) per_second: f64,
    /// Responses with a status of 400 to 499.
    pub(crate) client_errors: u64,
    /// Responses with a status of 500 or more, and TCP connections that reached no backend.
    pub(crate) errors: u64,
    /// The number of responses by their approximate latency in µs.
    #[schemars(with = "BTreeMap<String, u64>")]
    latency_us: BTreeMap<u64, u64>,
}

impl Default for RouteTraffic {
    fn default() -> Self {
        Self {
            buckets: [const { AtomicU64::new(0) }; BUCKETS],
            client_errors: AtomicU64::new(0),
            errors: AtomicU64::new(0),
            slices: Mutex::new(TrafficSlices { closed: VecDeque::new(), open_since: Instant::now() }),
        }
    }
}

impl RouteTraffic {
    pub(crate) fn record_response(&self, status: u16, latency: Duration) {
        self.record(status >= 500, latency);
        if matches!(status, 400..500) {
            self.client_errors.fetch_add(1, Relaxed);
        }
    }

    pub(crate) fn record(&self, is_error: bool, latency: Duration) {
        self.buckets[bucket_of(latency)].fetch_add(1, Relaxed);
        if is_error {
            self.errors.fetch_add(1, Relaxed);
        }
    }

    /// Moves the counters into a slice, and drops old slices.
    pub(crate) fn close_slice(&self) {
        let mut slices = self.slices.lock().unwrap_or_else(PoisonError::into_inner);
        let start = std::mem::replace(&mut slices.open_since, Instant::now());
        slices.closed.push_back((start, self.read_counters(|counter| counter.swap(0, Relaxed))));
        slices.closed.retain(|(start, _)| start.elapsed() < WINDOW);
    }

    /// `None` without requests.
    pub(crate) fn recent(&self) -> Option<TrafficCounts> {
        let slices = self.slices.lock().unwrap_or_else(PoisonError::into_inner);
        let mut counts = self.read_counters(|counter| counter.load(Relaxed));
        slices.closed.iter().for_each(|(_, slice)| counts.add(slice));
        let start = slices.closed.front().map_or(slices.open_since, |(start, _)| *start);
        counts.per_second = counts.requests() as f64 / start.elapsed().as_secs_f64().max(1.0);
        (counts.requests() > 0).then_some(counts)
    }

    fn read_counters(&self, read: impl Fn(&AtomicU64) -> u64) -> TrafficCounts {
        let (client_errors, errors) = (read(&self.client_errors), read(&self.errors));
        let used = self.buckets.iter().map(read).enumerate().filter(|(_, count)| *count > 0);
        let latency_us = used.map(|(bucket, count)| (bucket_middle_us(bucket), count)).collect_map();
        TrafficCounts { per_second: 0.0, client_errors, errors, latency_us }
    }
}

impl TrafficCounts {
    pub(crate) fn add(&mut self, other: &Self) {
        self.per_second += other.per_second;
        self.client_errors += other.client_errors;
        self.errors += other.errors;
        for (latency_us, count) in &other.latency_us {
            *self.latency_us.entry(*latency_us).or_default() += count;
        }
    }

    pub(crate) fn requests(&self) -> u64 {
        self.latency_us.values().sum()
    }

    /// `None` without requests.
    pub(crate) fn percentile_ms(&self, percent: u64) -> Option<f64> {
        let (rank, mut seen) = ((self.requests() * percent).div_ceil(100), 0);
        self.latency_us.iter().find_map(|(latency_us, count)| {
            seen += count;
            (seen >= rank).then_some(*latency_us as f64 / 1000.0)
        })
    }
}

fn bucket_of(latency: Duration) -> usize {
    let us = u64::try_from(latency.as_micros()).unwrap_or(u64::MAX).clamp(LATENCY_US_MIN, LATENCY_US_MAX);
    let (doublings, quarter) = ((us / LATENCY_US_MIN).ilog2(), (us >> (us.ilog2() - 2)) % 4);
    doublings as usize * 4 + quarter as usize
}

fn bucket_middle_us(bucket: usize) -> u64 {
    let width = (LATENCY_US_MIN << (bucket / 4)) / 4;
    width * (4 + bucket as u64 % 4) + width / 2
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Every latency has a bucket whose middle is close to it.
    #[test]
    fn buckets_are_close() {
        for us in std::iter::successors(Some(LATENCY_US_MIN), |us| Some(us + us / 16))
            .take_while(|us| *us <= LATENCY_US_MAX)
        {
            assert!(bucket_middle_us(bucket_of(Duration::from_micros(us))).abs_diff(us) <= us / 8, "{us}");
        }
        assert_eq!([Duration::ZERO, Duration::MAX].map(bucket_of), [0, BUCKETS - 1]);
    }

    /// Responses count across slices, until they leave the window.
    #[tokio::test(start_paused = true)]
    async fn responses_age_out() {
        let traffic = RouteTraffic::default();
        let pass_slice = async || {
            tokio::time::advance(SLICE).await;
            traffic.close_slice();
        };
        (0..58).for_each(|_| traffic.record_response(200, Duration::from_millis(1)));
        pass_slice().await;
        traffic.record_response(429, Duration::ZERO);
        traffic.record_response(504, Duration::from_secs(1));
        let counts = traffic.recent().unwrap();
        assert_eq!(
            (counts.requests(), counts.client_errors, counts.errors, counts.per_second),
            (60, 1, 1, 2.0)
        );
        assert_eq!([50, 99].map(|percent| counts.percentile_ms(percent)), [Some(0.96), Some(983.04)]);
        for _ in 0..9 {
            pass_slice().await;
        }
        assert_eq!(traffic.recent().unwrap().requests(), 2);
        pass_slice().await;
        assert!(traffic.recent().is_none());
    }
}
