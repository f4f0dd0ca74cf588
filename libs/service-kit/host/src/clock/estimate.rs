//! Estimates the current cluster time from recent readings. Pure: instants are arguments.
//!
//! Each reading bounds the time by its round trip, and consistent readings narrow each other. Replicated time can also fall
//! behind when its group restarts or loses its quorum. Other nodes then use their earlier readings for up to [`VALIDITY`],
//! so the upper bound keeps those readings for longer: a deadline that this node sets must not appear expired to them.

use crate::pause::GAP_MS_MAX;
use client::ClusterTime;
use std::collections::VecDeque;
use std::time::Duration;
use tokio::time::Instant;

/// How long a node uses its last reading without a new one. Longer than an election.
pub(super) const VALIDITY: Duration = Duration::from_secs(5);

/// How long a reading counts towards the upper bound.
const HISTORY: Duration = Duration::from_secs(10);

/// Of readings that are closer together than this, only the first is kept.
const HISTORY_INTERVAL: Duration = Duration::from_millis(100);

/// Cluster time never falls further behind a valid estimate. If it does, the clock was replaced, as by a restore.
pub(super) const REGRESSION_MS_MAX: u64 = 10_000;

/// The inverse of the maximum drift between monotonic clocks: NTP slews each by up to 500 ppm.
const DRIFT_DIVISOR: u64 = 1_000;

/// A gap must exceed this many milliseconds, plus a fraction of the time between the readings to allow for a bad oscillator.
const GAP_MS_MIN: u64 = 100;
const GAP_DIVISOR: u64 = 50;

/// Bounds of the cluster time at an instant.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct ClusterClockSample {
    pub(super) time: ClusterTime,
    pub(super) at: Instant,
}

/// Combines recent readings into bounds on the current time.
#[derive(Clone, Debug)]
pub(super) struct ClusterTimeEstimator {
    /// The readings of the last [`HISTORY`], the newest last.
    readings: VecDeque<ClusterClockSample>,
    /// The combined bounds.
    combined: ClusterClockSample,
    /// Neither bound falls below what callers may have seen.
    floor: ClusterTime,
}

impl ClusterClockSample {
    /// The cluster clock showed `time_ms` at some moment between `sent` and `received`.
    pub(super) fn from_round_trip(
        sent: Instant,
        received: Instant,
        time_ms: u64,
        wall_offset_ms: i64,
    ) -> Self {
        let latest =
            ClusterTime::from_exact_ms(time_ms).advanced_by(received - sent + Duration::from_millis(1));
        Self { time: ClusterTime::new(time_ms, latest.latest_ms(), wall_offset_ms), at: received }
    }

    /// For how many milliseconds this machine's clocks have stood still since an `earlier` reading, if noticeably: cluster
    /// time has run ahead of them.
    pub(super) fn clock_stall_ms(self, earlier: Self) -> Option<u64> {
        let expected_ms = earlier.extrapolate(self.at).latest_ms();
        let tolerance_ms = GAP_MS_MIN + (expected_ms - earlier.time.latest_ms()) / GAP_DIVISOR;
        let gap_ms = self.time.earliest_ms().saturating_sub(expected_ms);
        (gap_ms > tolerance_ms.min(GAP_MS_MAX)).then_some(gap_ms)
    }

    /// The bounds at `now`, widened by what the clocks may have drifted.
    pub(super) fn extrapolate(self, now: Instant) -> ClusterTime {
        let time = self.time.advanced_by(now.saturating_duration_since(self.at));
        let drift_ms = (time.earliest_ms() - self.time.earliest_ms()) / DRIFT_DIVISOR;
        let latest_ms = time.latest_ms().saturating_add(drift_ms + 1);
        ClusterTime::new(time.earliest_ms() - drift_ms, latest_ms, time.wall_offset_ms())
    }
}

impl ClusterTimeEstimator {
    pub(super) fn new(reading: ClusterClockSample) -> Self {
        Self { readings: [reading].into(), combined: reading, floor: ClusterTime::from_exact_ms(0) }
    }

    /// The time since the last reading.
    pub(super) fn last_reading_age(&self, now: Instant) -> Duration {
        now.saturating_duration_since(self.combined.at)
    }

    /// The time at `now`. Neither bound goes back.
    pub(super) fn time_at(&self, now: Instant) -> ClusterTime {
        let time = self.combined.extrapolate(now);
        let earliest_ms = time.earliest_ms().max(self.floor.earliest_ms());
        // While the floor holds the time up, an offset that compensates for the regression would put the wall time ahead.
        let unheld_offset_ms =
            time.wall_offset_ms().saturating_sub_unsigned(earliest_ms - time.earliest_ms());
        let offset_ms = time.wall_offset_ms().min(unheld_offset_ms.max(self.floor.wall_offset_ms()));
        ClusterTime::new(earliest_ms, time.latest_ms().max(self.floor.latest_ms()), offset_ms)
    }

    /// Adds a newer reading.
    pub(super) fn add_reading(&mut self, reading: ClusterClockSample) {
        let now = reading.at;
        let floor = self.time_at(now.min(self.combined.at + VALIDITY));
        if floor.earliest_ms() > reading.time.latest_ms().saturating_add(REGRESSION_MS_MAX) {
            *self = Self::new(reading);
            return;
        }
        self.readings.retain(|older| now.saturating_duration_since(older.at) < HISTORY);
        let (mut earliest_ms, mut latest_ms) = (reading.time.earliest_ms(), reading.time.latest_ms());
        let mut before_setback_ms = 0;
        for older in self.readings.iter().rev().map(|older| older.extrapolate(now)) {
            if older.earliest_ms() > latest_ms {
                before_setback_ms = before_setback_ms.max(older.latest_ms());
            } else if older.latest_ms() >= earliest_ms {
                earliest_ms = earliest_ms.max(older.earliest_ms());
                latest_ms = latest_ms.min(older.latest_ms());
            }
        }
        let time =
            ClusterTime::new(earliest_ms, latest_ms.max(before_setback_ms), reading.time.wall_offset_ms());
        (self.combined, self.floor) = (ClusterClockSample { time, at: now }, floor);
        if self.readings.back().is_none_or(|newest| now >= newest.at + HISTORY_INTERVAL) {
            self.readings.push_back(reading);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use rand::rngs::StdRng;
    use rand::{RngExt, SeedableRng};

    const BEGIN_MS: u64 = 1_000_000;

    fn ms(ms: u64) -> Duration {
        Duration::from_millis(ms)
    }

    /// Whatever the round trips take, the bounds hold the true time and never go back.
    #[test]
    fn bounds_hold_the_time() {
        let (start, mut random) = (Instant::now(), StdRng::seed_from_u64(1));
        let mut estimate =
            ClusterTimeEstimator::new(ClusterClockSample::from_round_trip(start, start, BEGIN_MS, 0));
        let (mut now, mut last) = (0, ClusterTime::from_exact_ms(0));
        for _ in 0..2_000 {
            let sent = now + random.random_range(0..1_000);
            let applied = sent + random.random_range(0..200);
            now = applied + random.random_range(0..200);
            for is_added in [false, true] {
                if is_added {
                    estimate.add_reading(ClusterClockSample::from_round_trip(
                        start + ms(sent),
                        start + ms(now),
                        BEGIN_MS + applied,
                        0,
                    ));
                }
                let time = estimate.time_at(start + ms(now));
                assert!((time.earliest_ms()..=time.latest_ms()).contains(&(BEGIN_MS + now)), "{time:?}");
                assert!(time.earliest_ms() >= last.earliest_ms() && time.latest_ms() >= last.latest_ms());
                last = time;
            }
        }
    }

    /// One slow round trip does not widen the bounds.
    #[test]
    fn a_slow_reading_is_narrowed_by_earlier_ones() {
        let start = Instant::now();
        let mut estimate = ClusterTimeEstimator::new(ClusterClockSample::from_round_trip(
            start,
            start + ms(2),
            BEGIN_MS + 1,
            0,
        ));
        estimate.add_reading(ClusterClockSample::from_round_trip(
            start + ms(500),
            start + ms(2_500),
            BEGIN_MS + 1_500,
            0,
        ));
        let time = estimate.time_at(start + ms(2_500));
        assert!(time.latest_ms() - time.earliest_ms() < 10, "{time:?}");
    }

    /// After replicated time falls back by 3 s, a node that has seen this sets no deadline that is already expired for a node
    /// that has not; later its bounds are narrow again.
    #[test]
    fn a_setback_makes_nothing_expire_early() {
        let start = Instant::now();
        let exact =
            |at, time_ms| ClusterClockSample::from_round_trip(start + ms(at), start + ms(at), time_ms, 0);
        let unaware = ClusterTimeEstimator::new(exact(0, BEGIN_MS));
        let mut aware = unaware.clone();
        for at in (3_500..=15_000).step_by(500) {
            aware.add_reading(exact(at, BEGIN_MS + at - 3_000));
            if ms(at) <= VALIDITY {
                let deadline_ms = aware.time_at(start + ms(at)).latest_ms() + 1;
                assert!(!unaware.time_at(start + ms(at)).has_passed(deadline_ms), "{at}");
            }
        }
        let time = aware.time_at(start + ms(15_000));
        assert!(time.latest_ms() - time.earliest_ms() < 10, "{time:?}");
    }

    /// When the offset compensates for a regression, the time of day advances evenly and is never ahead.
    #[test]
    fn a_setback_does_not_move_the_time_of_day() {
        let start = Instant::now();
        let mut estimate =
            ClusterTimeEstimator::new(ClusterClockSample::from_round_trip(start, start, BEGIN_MS, 0));
        estimate.add_reading(ClusterClockSample::from_round_trip(
            start + ms(2_000),
            start + ms(2_000),
            BEGIN_MS + 600,
            1_400,
        ));
        for at in (2_000..5_000).step_by(100) {
            let wall_ms = estimate.time_at(start + ms(at)).agreed_unix_ms();
            assert!((BEGIN_MS + at - 5..=BEGIN_MS + at).contains(&wall_ms), "{wall_ms} at {at}");
        }
    }

    /// A clock that a restore has replaced with an earlier one is followed at once.
    #[test]
    fn another_clock_is_followed() {
        let start = Instant::now();
        let mut estimate =
            ClusterTimeEstimator::new(ClusterClockSample::from_round_trip(start, start, BEGIN_MS, 0));
        estimate.add_reading(ClusterClockSample::from_round_trip(start, start, 5_000, 0));
        assert_eq!(estimate.time_at(start).earliest_ms(), 5_000);
    }
}
