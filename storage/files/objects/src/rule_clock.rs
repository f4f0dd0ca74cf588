//! The time by which lifecycle rules judge ages.
//!
//! Objects carry the time of day, which jumps ahead of cluster time after downtime, after a restore, and when most nodes' clocks
//! are wrong. None of these may delete files. So the rules remember the offset between the two clocks, and each growth of it
//! becomes a *pause* that ages nothing. Every approximation here postpones expiry.

use bincode::{Decode, Encode};
use client::ClusterTime;
use service_host::{RestoreGap, time_without_pauses_ms};
use std::ops::Range;

/// Smaller changes of the offset add up until they reach this, so that drift causes few writes.
const STEP_MS_MIN: u64 = 60_000;

const PAUSES_MAX: usize = 16;

/// A stored format.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub(crate) struct RuleClock {
    wall_offset_ms: i64,
    /// In Unix time; ascending and disjoint.
    pauses: Vec<Range<u64>>,
}

impl RuleClock {
    pub(crate) fn new(time: ClusterTime) -> Self {
        Self { wall_offset_ms: time.wall_offset_ms(), pauses: Vec::new() }
    }

    /// Whether the time of day has stepped back since this clock last followed it.
    pub(crate) fn is_ahead_of(&self, time: ClusterTime) -> bool {
        self.wall_offset_ms.saturating_sub(time.wall_offset_ms()) >= STEP_MS_MIN.cast_signed()
    }

    /// Accounts for a step of the time of day; returns whether there was one.
    pub(crate) fn follow(&mut self, time: ClusterTime) -> bool {
        let (now_ms, step_ms) =
            (time.agreed_unix_ms(), time.wall_offset_ms().saturating_sub(self.wall_offset_ms));
        if step_ms.unsigned_abs() < STEP_MS_MIN {
            return false;
        }
        self.wall_offset_ms = time.wall_offset_ms();
        // A clock that was ahead and is corrected takes its pause back.
        let start_ms = now_ms.saturating_sub(step_ms.max(0).unsigned_abs());
        self.pauses.iter_mut().for_each(|pause| pause.end = pause.end.min(start_ms));
        self.pauses.push(start_ms..now_ms);
        self.pauses.retain(|pause| !pause.is_empty());
        if self.pauses.len() > PAUSES_MAX {
            let oldest = self.pauses.remove(0);
            self.pauses[0].start -= oldest.end - oldest.start;
        }
        true
    }

    /// Converts the offset to the restored cluster's clock, so that the gap appears as a step.
    pub(crate) fn shift(&mut self, gap: &RestoreGap) {
        let Range { start, end } = gap.cluster_ms;
        self.wall_offset_ms = self.wall_offset_ms.saturating_add_unsigned(start).saturating_sub_unsigned(end);
    }

    /// Whether all of `wait` has passed outside of pauses.
    pub(crate) fn has_passed(&self, wait: &Range<u64>, now_ms: u64) -> bool {
        wait.end <= now_ms
            && wait.end <= time_without_pauses_ms(now_ms, wait.end.saturating_sub(wait.start), &self.pauses)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const HOUR: u64 = 3_600_000;

    /// Whether ten hours have passed since hour 1,000.
    fn is_due(clock: &mut RuleClock, cluster_hours: u64, offset_hours: i64) -> bool {
        let time =
            ClusterTime::new(cluster_hours * HOUR, cluster_hours * HOUR, offset_hours * HOUR.cast_signed());
        clock.follow(time);
        clock.has_passed(&(1_000 * HOUR..1_010 * HOUR), time.agreed_unix_ms())
    }

    fn clock() -> RuleClock {
        RuleClock::new(ClusterTime::from_exact_ms(1_000 * HOUR))
    }

    #[test]
    fn steps_of_the_clock_neither_hasten_nor_stop_expiry() {
        for offsets in [[0, 0], [500, 500], [500, 0], [-500, 0], [500, 900]] {
            let clock = &mut clock();
            assert!(!is_due(clock, 1_001, offsets[0]) && !is_due(clock, 1_002, offsets[1]), "{offsets:?}");
            assert!(!is_due(clock, 1_009, offsets[1]) && is_due(clock, 1_012, offsets[1]), "{offsets:?}");
        }
    }

    #[test]
    fn merged_pauses_keep_their_length() {
        let clock = &mut clock();
        assert!((1..=90).all(|step| !is_due(clock, 1_000 + step / 10, step.cast_signed())));
        assert!(is_due(clock, 1_010, 90) && clock.pauses.len() == PAUSES_MAX);
    }

    /// The backup is taken at hour 1,004 and restored at hour 2,000, whatever the cluster's own clock shows.
    #[test]
    fn a_restore_keeps_the_time_left() {
        for cluster_hours in [7, 1_004, 2_000] {
            let (clock, offset) = (&mut clock(), 2_000 - u64::cast_signed(cluster_hours));
            clock.shift(&RestoreGap::new(1_004 * HOUR..cluster_hours * HOUR, 1_004 * HOUR..2_000 * HOUR));
            assert!(!is_due(clock, cluster_hours + 5, offset) && is_due(clock, cluster_hours + 6, offset));
        }
    }
}
