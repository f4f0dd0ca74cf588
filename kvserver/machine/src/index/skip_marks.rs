//! Remembers which entries of a leaf the scans of trees may skip. It is a cache that readers fill under a shared lock, and no part of
//! the state.

use std::sync::atomic::{AtomicU64, Ordering};

/// See the [module](self).
#[derive(Debug, Default)]
pub(super) struct ScanSkipMarks {
    /// A bit for each entry.
    slots: AtomicU64,
    /// All marks hold from this revision on. It is raised before a mark is set, and read after the marks.
    since: AtomicU64,
}

impl ScanSkipMarks {
    /// The marks that hold at `revision`.
    pub(super) fn slots_at(&self, revision: u64) -> u64 {
        let slots = self.slots.load(Ordering::Acquire);
        if self.since() <= revision { slots } else { 0 }
    }

    pub(super) fn since(&self) -> u64 {
        self.since.load(Ordering::Relaxed)
    }

    pub(super) fn mark(&self, slot: usize, since: u64) {
        self.since.fetch_max(since, Ordering::Relaxed);
        self.slots.fetch_or(1 << slot, Ordering::Release);
    }

    /// The marks after the entries have moved. The revision goes with the last mark, since the next tree's may be lower.
    pub(super) fn moved(&mut self, shift: impl FnOnce(u64) -> u64) -> Self {
        let slots = shift(*self.slots.get_mut());
        Self {
            slots: slots.into(),
            since: AtomicU64::new(if slots == 0 { 0 } else { *self.since.get_mut() }),
        }
    }
}
