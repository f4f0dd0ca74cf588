//! Cluster time as one node's scheduler reads it.
//!
//! Agreed wall time moves ahead of cluster time for two reasons: clocks were set forward, or the cluster was down and its time
//! stopped. Only in the second case has time passed. A node that kept running distinguishes them by its monotonic clock.

use client::{Client, ClusterTime, Error};
use parking_lot::Mutex;
use tokio::time::Instant;

/// The route that returns the agreed wall time. It cannot collide with a schedule's routes, even if the schedule is named
/// `clock`.
pub(crate) const PATH: &str = "/clock/now";

/// A smaller change of the offset is noise between readings, in ms.
pub(crate) const STEP_MS_MIN: u64 = 1_000;

/// Cluster time, with the last wall-clock step that the reader observed.
#[derive(Clone, Copy, Debug)]
pub(crate) struct TimeWithLastStep {
    pub(crate) time: ClusterTime,
    /// The cluster time at which the reader last saw wall time step forward.
    pub(crate) stepped_at_ms: Option<u64>,
}

impl From<ClusterTime> for TimeWithLastStep {
    fn from(time: ClusterTime) -> Self {
        Self { time, stepped_at_ms: None }
    }
}

/// Reads cluster time and notices forward steps of wall time. It stays valid across pauses of the process.
#[derive(Debug, Default)]
pub(crate) struct ClockStepDetector(Mutex<Option<(TimeWithLastStep, Instant)>>);

impl ClockStepDetector {
    pub(crate) async fn read_cluster_time(&self, client: &Client) -> Result<TimeWithLastStep, Error> {
        Ok(self.detect_step(client.time().await?))
    }

    /// Like `read`, but bypasses the node's cache, which lags after a pause that no local clock shows.
    pub(crate) async fn read_fresh(&self, client: &Client) -> Result<TimeWithLastStep, Error> {
        Ok(self.detect_step(client.fetch_uncached_time().await?))
    }

    fn detect_step(&self, time: ClusterTime) -> TimeWithLastStep {
        let mut last = self.0.lock();
        let stepped_at_ms = last.and_then(|(before, read_at)| {
            // Use the upper bound: it does not fall behind when a failover briefly stalls cluster time, which the offset
            // corrects later.
            let expected_ms = before.time.to_wall_ms(before.time.advanced_by(read_at.elapsed()).latest_ms());
            // A paused machine's monotonic clock may have stood still, too; then the offset is unchanged.
            let has_stepped = time.agreed_unix_ms() >= expected_ms.saturating_add(STEP_MS_MIN)
                && time.wall_offset_ms() >= before.time.wall_offset_ms().saturating_add_unsigned(STEP_MS_MIN);
            if has_stepped { Some(time.earliest_ms()) } else { before.stepped_at_ms }
        });
        let reading = TimeWithLastStep { time, stepped_at_ms };
        *last = Some((reading, Instant::now()));
        reading
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::time::Duration;
    use tokio::time::advance;

    /// Wall time that outruns both the monotonic clock and cluster time has stepped; outages and machine pauses are not steps.
    #[tokio::test(start_paused = true)]
    async fn steps_differ_from_outages_and_pauses() {
        let detector = ClockStepDetector::default();
        let stepped_at = |cluster_ms, offset_ms| {
            detector.detect_step(ClusterTime::new(cluster_ms, cluster_ms, offset_ms)).stepped_at_ms
        };
        assert_eq!(stepped_at(1_000, 0), None);
        advance(Duration::from_secs(100)).await;
        assert_eq!(stepped_at(1_000, 100_000), None, "an outage");
        assert_eq!(stepped_at(61_000, 100_000), None, "a pause that the monotonic clock missed");
        assert_eq!(stepped_at(61_001, 200_000), Some(61_001));
        assert_eq!(stepped_at(61_002, 200_000), Some(61_001));
    }

    /// The offset's correction after a failover is not a step, even if an earlier reading showed the lag.
    #[tokio::test(start_paused = true)]
    async fn a_failover_is_no_step() {
        let detector = ClockStepDetector::default();
        detector.detect_step(ClusterTime::new(1_000, 2_400, 0));
        assert_eq!(detector.detect_step(ClusterTime::new(1_000, 2_400, 1_400)).stepped_at_ms, None);
    }
}
