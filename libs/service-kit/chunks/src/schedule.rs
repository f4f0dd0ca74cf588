//! What this node's repair does next, and what it has found left to do. Pure: time is an argument.
//!
//! A slot that is due is first only counted. The work that this finds is queued by urgency, so the totals are true before any
//! copying begins, and the chunks with the fewest copies come first in whichever slot they are.

use crate::blob::{ChunkId, SLOTS, Slot};
use common::btree::CollectBTree;
use std::collections::BTreeSet;
use std::time::Duration;
use tokio::time::Instant;

/// The bounds of the backoff after a check that could not finish.
const RETRY_MIN: Duration = Duration::from_millis(500);
const RETRY_MAX: Duration = Duration::from_secs(30);

/// The most single chunks that wait to be checked. Beyond it their whole slots are.
pub(crate) const CHUNK_HINTS_MAX: usize = 65_536;

/// What a check of a slot has yet to do.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct RepairBacklog {
    pub(crate) missing: u64,
    pub(crate) surplus: u64,
    /// The chunks that a new disk waits for, whichever node fetches them.
    pub(crate) lacking_copies: u64,
    /// Those of them that have one copy.
    pub(crate) single_copies: u64,
}

/// Work in a slot, the most urgent first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum RepairJob {
    Fetch { fewest_copies: usize },
    HandOff,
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
    /// While there is one, `retry_at` does not apply.
    job: Option<RepairJob>,
    backlog: RepairBacklog,
    /// The last generation under which all nodes listed the slot, so that `backlog` was complete.
    counted_generation: u64,
    /// The last generation under which no chunk lacked copies.
    whole_generation: u64,
}

pub(crate) struct RepairSchedule {
    slots: [SlotState; SLOTS],
    hinted_chunks: BTreeSet<ChunkId>,
    /// Taken from `hinted_chunks`, and not yet checked.
    taken_chunks: Vec<ChunkId>,
    /// The last slot that could not be counted, and why; until it is.
    count_failure: Option<(Slot, String)>,
}

impl RepairSchedule {
    /// All slots are due.
    pub(crate) fn new() -> Self {
        Self {
            slots: [SlotState::default(); SLOTS],
            hinted_chunks: BTreeSet::new(),
            taken_chunks: Vec::new(),
            count_failure: None,
        }
    }

    /// Continues where an earlier process had checked all slots but `unchecked` under `generation`.
    pub(crate) fn resume(&mut self, generation: u64, unchecked: &[Slot]) {
        self.slots.iter_mut().for_each(|state| state.generation = generation);
        self.request(unchecked.iter().copied());
    }

    pub(crate) fn request(&mut self, slots: impl IntoIterator<Item = Slot>) {
        slots.into_iter().for_each(|slot| self.slots[slot.index()].is_requested = true);
    }

    /// Forgets what was checked, because the disk has lost it.
    pub(crate) fn start_over(&mut self) {
        self.slots = [SlotState::default(); SLOTS];
    }

    pub(crate) fn request_chunks(&mut self, chunks: impl IntoIterator<Item = ChunkId>) {
        for chunk in chunks {
            match self.hinted_chunks.len() < CHUNK_HINTS_MAX {
                true => self.hinted_chunks.extend([chunk]),
                false => self.request([chunk.slot()]),
            }
        }
    }

    /// Finishes the chunks that the last call returned, and returns the next ones.
    pub(crate) fn take_chunks(&mut self, count_max: usize) -> Vec<ChunkId> {
        self.taken_chunks = std::iter::from_fn(|| self.hinted_chunks.pop_first()).take(count_max).collect();
        self.taken_chunks.clone()
    }

    /// Begins a check if the slot is due. Unless [`finish`](Self::finish) or [`queue`](Self::queue) follows, it is due again after
    /// a backoff.
    pub(crate) fn begin(&mut self, slot: Slot, generation: u64, now: Instant) -> bool {
        let state = &mut self.slots[slot.index()];
        let is_new = state.generation != generation;
        // A queued job lists the slot again anyway.
        let is_due =
            state.job.is_none() && (state.is_requested || state.retry_at.is_some_and(|at| at <= now));
        if !(is_new || is_due) {
            return false;
        }
        let backoff = if is_new { RETRY_MIN } else { (2 * state.backoff).clamp(RETRY_MIN, RETRY_MAX) };
        let retry_at = Some(now + backoff);
        *state = SlotState { generation, is_requested: false, retry_at, backoff, job: None, ..*state };
        true
    }

    pub(crate) fn queue(&mut self, slot: Slot, job: RepairJob) {
        self.slots[slot.index()].job = Some(job);
    }

    /// Begins the most urgent job, as [`begin`](Self::begin) does a check. Among equals, the search starts at `first`.
    pub(crate) fn begin_job(&mut self, first: Slot, now: Instant) -> Option<Slot> {
        let slots = Slot::all().map(|step| Slot(first.0.wrapping_add(step.0)));
        let jobs = slots.filter_map(|slot| Some((self.slots[slot.index()].job?, slot)));
        let (_, slot) = jobs.min_by_key(|(job, _)| *job)?;
        let state = &mut self.slots[slot.index()];
        (state.job, state.is_requested, state.retry_at) = (None, false, Some(now + state.backoff));
        Some(slot)
    }

    pub(crate) fn backlog_mut(&mut self, slot: Slot) -> &mut RepairBacklog {
        &mut self.slots[slot.index()].backlog
    }

    /// Records that the slot's backlog comes from the listings of all nodes.
    pub(crate) fn mark_counted(&mut self, slot: Slot, generation: u64) {
        self.count_failure.take_if(|(failed, _)| *failed == slot);
        let state = &mut self.slots[slot.index()];
        state.counted_generation = generation;
        if state.backlog.lacking_copies == 0 {
            state.whole_generation = generation;
        }
    }

    pub(crate) fn mark_uncounted(&mut self, slot: Slot, why: String) {
        self.count_failure = Some((slot, why));
    }

    pub(crate) fn count_failure(&self) -> Option<&str> {
        self.count_failure.as_ref().map(|(_, why)| why.as_str())
    }

    /// Records that the check left nothing to do.
    pub(crate) fn finish(&mut self, slot: Slot) {
        let state = &mut self.slots[slot.index()];
        (state.retry_at, state.backoff, state.backlog) = Default::default();
    }

    pub(crate) fn unchecked_slots(&self, generation: u64) -> BTreeSet<Slot> {
        let is_unchecked = |slot: &Slot| {
            let state = &self.slots[slot.index()];
            state.generation != generation || state.is_requested || state.retry_at.is_some()
        };
        let of_chunks = self.hinted_chunks.iter().chain(&self.taken_chunks).map(|chunk| chunk.slot());
        Slot::all().filter(is_unchecked).chain(of_chunks).collect_set()
    }

    pub(crate) fn uncounted_slots(&self, generation: u64) -> usize {
        self.slots.iter().filter(|state| state.counted_generation != generation).count()
    }

    /// Whether each slot has had all its copies at some time under `generation`. Later chunks get theirs from their writers.
    pub(crate) fn was_whole(&self, generation: u64) -> bool {
        self.slots.iter().all(|state| state.whole_generation == generation)
    }

    pub(crate) fn total_backlog(&self) -> RepairBacklog {
        let sum =
            |field: fn(&RepairBacklog) -> u64| self.slots.iter().map(|state| field(&state.backlog)).sum();
        RepairBacklog {
            missing: sum(|backlog| backlog.missing),
            surplus: sum(|backlog| backlog.surplus),
            lacking_copies: sum(|backlog| backlog.lacking_copies),
            single_copies: sum(|backlog| backlog.single_copies),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::blob::BlobId;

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
        assert_eq!((schedule.unchecked_slots(1).len(), schedule.unchecked_slots(2).len()), (255, 256));
    }

    /// Jobs begin by urgency, and equally urgent ones from the node's own first slot on.
    #[test]
    fn the_fewest_copies_come_first() {
        let (mut schedule, now) = (RepairSchedule::new(), Instant::now());
        schedule.queue(Slot(9), RepairJob::HandOff);
        for (slot, fewest_copies) in [(1, 2), (200, 2), (7, 1)] {
            schedule.queue(Slot(slot), RepairJob::Fetch { fewest_copies });
        }
        let order: Vec<u8> = std::iter::from_fn(|| Some(schedule.begin_job(Slot(8), now)?.0)).collect();
        assert_eq!(order, [7, 200, 1, 9]);
    }

    /// Hints beyond the limit become checks of their slots, and a taken chunk counts as unchecked until the next are taken.
    #[test]
    fn chunk_hints_are_bounded() {
        let mut schedule = RepairSchedule::new();
        schedule.resume(1, &[]);
        let chunk = |last_byte, number| ChunkId { blob: BlobId([last_byte; 16]), number };
        schedule
            .request_chunks((0..CHUNK_HINTS_MAX as u32).map(|at| chunk(0, 256 * at)).chain([chunk(5, 0)]));
        assert_eq!(schedule.take_chunks(usize::MAX).len(), CHUNK_HINTS_MAX);
        assert_eq!(schedule.unchecked_slots(1), [Slot(0), Slot(5)].into());
        assert!(schedule.take_chunks(1).is_empty());
        assert_eq!(schedule.unchecked_slots(1), [Slot(5)].into());
    }
}
