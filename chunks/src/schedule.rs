//! When each slot is checked next, and what its last check left to do. Pure: time is an argument.

use crate::blob::{SLOTS, Slot};
use std::time::Duration;
use tokio::time::Instant;

/// The bounds of the backoff after a check that could not finish.
const RETRY_MIN: Duration = Duration::from_millis(500);
const RETRY_MAX: Duration = Duration::from_secs(30);

/// What a check of a slot has yet to do.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct RepairBacklog {
    pub(crate) missing: u64,
    pub(crate) surplus: u64,
}

#[derive(Clone, Copy, Debug, Default)]
struct SlotState {
    /// The generation under which its last check began; 0 if there was none.
    generation: u64,
    /// Whether a check was requested after the last one began.
    is_requested: bool,
    /// From the beginning of a check until one has finished.
    retry_at: Option<Instant>,
    backoff: Duration,
    backlog: RepairBacklog,
}

pub(crate) struct RepairSchedule([SlotState; SLOTS]);

impl RepairSchedule {
    /// All slots are due.
    pub(crate) fn new() -> Self {
        Self([SlotState::default(); SLOTS])
    }

    pub(crate) fn request(&mut self, slots: impl IntoIterator<Item = Slot>) {
        slots.into_iter().for_each(|slot| self.0[slot.index()].is_requested = true);
    }

    /// Begins a check if the slot is due. Unless [`finish`](Self::finish) follows, it is due again after a backoff.
    pub(crate) fn begin(&mut self, slot: Slot, generation: u64, now: Instant) -> bool {
        let state = &mut self.0[slot.index()];
        let is_new = state.generation != generation;
        if !(is_new || state.is_requested || state.retry_at.is_some_and(|at| at <= now)) {
            return false;
        }
        let backoff = if is_new { RETRY_MIN } else { (2 * state.backoff).clamp(RETRY_MIN, RETRY_MAX) };
        *state =
            SlotState { generation, is_requested: false, retry_at: Some(now + backoff), backoff, ..*state };
        true
    }

    pub(crate) fn backlog_mut(&mut self, slot: Slot) -> &mut RepairBacklog {
        &mut self.0[slot.index()].backlog
    }

    /// Records that the check left nothing to do.
    pub(crate) fn finish(&mut self, slot: Slot) {
        let state = &mut self.0[slot.index()];
        *state = SlotState {
            generation: state.generation,
            is_requested: state.is_requested,
            ..SlotState::default()
        };
    }

    pub(crate) fn unchecked_slots(&self, generation: u64) -> u64 {
        let is_unchecked = |state: &&SlotState| {
            state.generation != generation || state.is_requested || state.retry_at.is_some()
        };
        self.0.iter().filter(is_unchecked).count() as u64
    }

    pub(crate) fn total_backlog(&self) -> RepairBacklog {
        let sum = |field: fn(&RepairBacklog) -> u64| self.0.iter().map(|state| field(&state.backlog)).sum();
        RepairBacklog { missing: sum(|backlog| backlog.missing), surplus: sum(|backlog| backlog.surplus) }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A request or a new generation during a check is not lost, and an unfinished check is repeated after a backoff.
    #[test]
    fn no_request_is_lost() {
        let (mut schedule, slot, now) = (RepairSchedule::new(), Slot(4), Instant::now());
        assert!(schedule.begin(slot, 1, now));
        schedule.request([slot]);
        schedule.finish(slot);
        assert!(schedule.begin(slot, 1, now), "requested during the check");
        assert!(!schedule.begin(slot, 1, now) && schedule.begin(slot, 1, now + RETRY_MIN));
        schedule.finish(slot);
        assert!(!schedule.begin(slot, 1, now + RETRY_MAX));
        assert_eq!((schedule.unchecked_slots(1), schedule.unchecked_slots(2)), (255, 256));
    }
}
