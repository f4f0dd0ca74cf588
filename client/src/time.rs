//! Cluster time: one clock for all nodes and clients, which no machine's wall clock can move.

use crate::Error;
use futures_util::future::BoxFuture;
use serde::{Deserialize, Serialize};
use std::fmt;
use std::time::Duration;

/// A reading of the cluster's clock, in milliseconds.
///
/// Cluster time is the replicated time of leases. It starts at the Unix time of its first use, runs as monotonic clocks do,
/// and stands still while the cluster is down. A reading is an interval, usually a few milliseconds wide. Nothing expires
/// early if deadlines count from [`latest_ms`](Self::latest_ms) and are judged by [`has_passed`](Self::has_passed).
///
/// The time of day is [`agreed_unix_ms`](Self::agreed_unix_ms). It steps when most nodes' clocks do, so it must not measure durations.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ClusterTime {
    earliest_ms: u64,
    latest_ms: u64,
    wall_offset_ms: i64,
}

/// Supplies [`Client::time`](crate::Client::time) without a request to a node; the service host uses it for its cache.
pub trait ClusterTimeSource: fmt::Debug + Send + Sync + 'static {
    /// The time, if it is known without waiting.
    fn time_if_known(&self) -> Option<ClusterTime>;

    /// Reads the time with a request that starts after this call.
    fn fetch_time(&self) -> BoxFuture<'_, Result<ClusterTime, Error>>;
}

impl ClusterTime {
    /// A time between two bounds, to which `wall_offset_ms` is added for the time of day.
    pub fn new(earliest_ms: u64, latest_ms: u64, wall_offset_ms: i64) -> Self {
        Self { earliest_ms, latest_ms: latest_ms.max(earliest_ms), wall_offset_ms }
    }

    /// A time without uncertainty that is also the time of day.
    pub fn from_exact_ms(ms: u64) -> Self {
        Self::new(ms, ms, 0)
    }

    /// Cluster time is at least this.
    pub fn earliest_ms(self) -> u64 {
        self.earliest_ms
    }

    /// Cluster time was at most this when it was read.
    pub fn latest_ms(self) -> u64 {
        self.latest_ms
    }

    /// Whether cluster time has certainly reached `deadline_ms`.
    pub fn has_passed(self, deadline_ms: u64) -> bool {
        self.earliest_ms >= deadline_ms
    }

    /// The Unix time that most nodes agree on.
    pub fn agreed_unix_ms(self) -> u64 {
        self.to_wall_ms(self.earliest_ms)
    }

    /// The Unix time minus the cluster time.
    pub fn wall_offset_ms(self) -> i64 {
        self.wall_offset_ms
    }

    /// The Unix time of a cluster time.
    pub fn to_wall_ms(self, cluster_ms: u64) -> u64 {
        cluster_ms.saturating_add_signed(self.wall_offset_ms)
    }

    /// The cluster time of a Unix time.
    pub fn to_cluster_ms(self, wall_ms: u64) -> u64 {
        wall_ms.saturating_add_signed(self.wall_offset_ms.saturating_neg())
    }

    /// This reading, `elapsed` later.
    #[must_use]
    pub fn advanced_by(self, elapsed: Duration) -> Self {
        let elapsed_ms = u64::try_from(elapsed.as_millis()).unwrap_or(u64::MAX);
        let later = |ms: u64| ms.saturating_add(elapsed_ms);
        Self::new(later(self.earliest_ms), later(self.latest_ms), self.wall_offset_ms)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A deadline has passed only once the lower bound has reached it, and conversions are each other's inverse.
    #[test]
    fn deadlines_are_judged_by_the_lower_bound() {
        let time = ClusterTime::new(1_000, 1_010, -300);
        assert!(time.has_passed(1_000) && !time.has_passed(1_001));
        assert!(time.advanced_by(Duration::from_millis(10)).has_passed(time.latest_ms()));
        assert_eq!((time.agreed_unix_ms(), time.to_cluster_ms(700), time.to_wall_ms(100)), (700, 1_000, 0));
    }
}
