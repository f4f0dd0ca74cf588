//! When a group is evaluated. Its times lie on a grid whose phase follows from its id, so that groups spread over their interval and
//! every node finds the same times.

use super::state::GroupState;
use crate::records::digest;

/// A round that comes this much later than it could follows an outage.
const OUTAGE_MS_MIN: u64 = 60_000;

/// After an outage, a series whose alert is active gets this long to return.
const GRACE_MS: u64 = 60_000;

/// In Unix milliseconds.
#[derive(Clone, Copy)]
pub(super) struct EvaluationGrid {
    interval_ms: u64,
    phase_ms: u64,
}

/// The time of a round, and what lies between it and the last.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub(super) struct RoundTime {
    pub(super) unix_ms: u64,
    /// The time of an outage or a clock's jump, which does not count towards `for`. Negative if the clock went back.
    pub(super) skipped_ms: i64,
    /// The time of the last finished round, from which `skipped_ms` counts.
    pub(super) last_ms: u64,
    pub(super) grace_end_ms: u64,
    /// Whether this time is in a shortage, as a rule's query has found.
    pub(super) lacks_data: bool,
}

impl EvaluationGrid {
    pub(super) fn new(group_id: &str, interval_ms: u64) -> Self {
        let interval_ms = interval_ms.max(1);
        Self { interval_ms, phase_ms: digest(group_id.as_bytes()) % interval_ms }
    }

    pub(super) fn contains(self, unix_ms: u64) -> bool {
        self.latest(unix_ms) == unix_ms
    }

    pub(super) fn next_after(self, unix_ms: u64) -> u64 {
        self.latest(unix_ms) + self.interval_ms
    }

    /// The round that is due, if any. Missed times are skipped. A new or changed group is due at once, off the grid. `queued_ms` is
    /// how long it has waited for other groups, which is no outage.
    pub(super) fn due_round(
        self,
        last: Option<&GroupState>,
        definition_digest: u64,
        now_ms: u64,
        queued_ms: u64,
    ) -> Option<RoundTime> {
        let Some(last) = last else { return Some(RoundTime { unix_ms: now_ms, ..RoundTime::default() }) };
        let has_clock_returned = last.evaluated_ms > now_ms + OUTAGE_MS_MIN;
        let unix_ms =
            if last.digest != definition_digest || has_clock_returned { now_ms } else { self.latest(now_ms) };
        let gap_ms = unix_ms.cast_signed() - last.evaluated_ms.cast_signed();
        let busy_ms = last.duration_us / 1_000 + queued_ms;
        let (skipped_ms, grace_end_ms) = match gap_ms {
            _ if has_clock_returned => (gap_ms, 0),
            ..=0 => return None,
            _ if gap_ms.unsigned_abs() > last.interval_ms + busy_ms + OUTAGE_MS_MIN => {
                (gap_ms - last.interval_ms.cast_signed(), now_ms + GRACE_MS)
            }
            _ => (0, last.grace_end_ms),
        };
        Some(RoundTime { unix_ms, skipped_ms, last_ms: last.evaluated_ms, grace_end_ms, lacks_data: false })
    }

    fn latest(self, unix_ms: u64) -> u64 {
        unix_ms.saturating_sub((unix_ms + self.interval_ms - self.phase_ms) % self.interval_ms)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Each time of the grid is evaluated once, a change at once, and neither an outage nor a clock's jump counts as time.
    #[test]
    fn rounds_follow_the_grid() {
        let grid = EvaluationGrid { interval_ms: 10_000, phase_ms: 7 };
        let last =
            GroupState { digest: 1, evaluated_ms: 500_007, interval_ms: 10_000, ..GroupState::default() };
        let due = |digest, now_ms| {
            grid.due_round(Some(&last), digest, now_ms, 0)
                .map(|it| (it.unix_ms, it.skipped_ms, it.grace_end_ms))
        };
        assert_eq!((due(1, 499_000), due(1, 510_006), grid.next_after(510_006)), (None, None, 510_007));
        assert_eq!(due(1, 535_000), Some((530_007, 0, 0)));
        assert_eq!(due(2, 501_000), Some((501_000, 0, 0)));
        assert_eq!(due(1, 900_010), Some((900_007, 390_000, 960_010)));
        assert_eq!(due(1, 100_007), Some((100_007, -400_000, 0)));
        let queued = grid.due_round(Some(&last), 1, 900_010, 390_000).unwrap();
        assert_eq!((queued.skipped_ms, queued.grace_end_ms), (0, 0));
    }
}
