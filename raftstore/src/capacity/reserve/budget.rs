//! How much new data may be admitted until free space is next measured.
//!
//! Data in flight is not on disk yet, so it is counted from admission until its write ends; the rest is granted once. Costs
//! a write two additions, and none if space is ample.

use std::sync::atomic::{AtomicU64, Ordering};

/// See the [module](self).
#[derive(Debug)]
pub(super) struct DiskWriteBudget {
    /// All bytes that were ever let in while they were counted.
    admitted: AtomicU64,
    /// Those of them whose write has ended, in the log or not.
    settled: AtomicU64,
    /// The limit for `admitted`; `u64::MAX` if nothing is counted.
    admitted_max: AtomicU64,
    /// The same for what a follower may take out of the reserve.
    drawn_max: AtomicU64,
}

/// A permit for new data in flight to a log; dropped once its write has ended.
#[derive(Debug)]
pub struct DiskWritePermit<'a> {
    budget: Option<&'a DiskWriteBudget>,
    bytes: u64,
}

impl Drop for DiskWritePermit<'_> {
    fn drop(&mut self) {
        if let Some(budget) = self.budget {
            budget.record_write_ended(self.bytes);
        }
    }
}

impl DiskWriteBudget {
    /// One that lets everything in.
    pub(super) fn unlimited_budget() -> Self {
        Self {
            admitted: AtomicU64::new(0),
            settled: AtomicU64::new(0),
            admitted_max: AtomicU64::new(u64::MAX),
            drawn_max: AtomicU64::new(0),
        }
    }

    /// Admits `bytes` if they fit into the remaining budget.
    pub(super) fn try_admit(&self, bytes: u64) -> Option<DiskWritePermit<'_>> {
        let admitted_max = self.admitted_max.load(Ordering::Relaxed);
        if admitted_max == u64::MAX {
            return Some(DiskWritePermit { budget: None, bytes });
        }
        // Made only where it fits: to drop one settles its bytes.
        self.try_charge(bytes, admitted_max).then(|| DiskWritePermit { budget: Some(self), bytes })
    }

    /// Admits `bytes` if the reserve can bear them. They count until the caller has them [settled](Self::record_write_ended).
    pub(super) fn try_draw_reserve(&self, bytes: u64) -> bool {
        self.try_charge(bytes, self.drawn_max.load(Ordering::Relaxed))
    }

    fn try_charge(&self, bytes: u64, admitted_max: u64) -> bool {
        let fits = self.admitted.fetch_add(bytes, Ordering::Relaxed).saturating_add(bytes) <= admitted_max;
        if !fits {
            self.admitted.fetch_sub(bytes, Ordering::Relaxed);
        }
        fits
    }

    /// Records that the write of `bytes` admitted earlier has ended.
    pub(super) fn record_write_ended(&self, bytes: u64) {
        self.settled.fetch_add(bytes, Ordering::Release);
    }

    /// The bytes settled so far; read this before measuring, for [`set_limits`](Self::set_limits).
    pub(super) fn settled_write_bytes(&self) -> u64 {
        self.settled.load(Ordering::Acquire)
    }

    /// Whether no admitted write is in flight.
    pub(super) fn is_idle(&self) -> bool {
        self.settled_write_bytes() >= self.admitted.load(Ordering::Relaxed)
    }

    /// Sets the limits: space for `bytes` was measured after `settled` had ended, and the reserve can bear `drawn_bytes`.
    /// Everything else that was admitted counts against both.
    pub(super) fn set_limits(&self, settled: u64, bytes: u64, drawn_bytes: u64) {
        self.admitted_max.store(settled.saturating_add(bytes), Ordering::Relaxed);
        self.drawn_max.store(settled.saturating_add(drawn_bytes), Ordering::Relaxed);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Admitted data counts until its write has ended and space was measured after that.
    #[test]
    fn nothing_is_dealt_out_twice() {
        let budget = DiskWriteBudget::unlimited_budget();
        drop(budget.try_admit(u64::MAX).unwrap());
        assert!(budget.is_idle());
        budget.set_limits(budget.settled_write_bytes(), 100, 0);
        let first = budget.try_admit(60).unwrap();
        assert!(budget.try_admit(60).is_none() && !budget.is_idle());
        let second = budget.try_admit(40).unwrap();
        drop(first);
        assert!(budget.try_admit(1).is_none(), "the room was not measured since");
        // The first has ended and is in what was measured; the second still comes.
        budget.set_limits(budget.settled_write_bytes(), 50, 0);
        assert!(budget.try_admit(11).is_none());
        drop((budget.try_admit(10).unwrap(), second));
        assert!(budget.is_idle());
    }

    /// Bytes that a follower draws from the reserve count until they are written and space has been measured again.
    #[test]
    fn the_reserve_is_not_drawn_twice() {
        let budget = DiskWriteBudget::unlimited_budget();
        assert!(!budget.try_draw_reserve(1), "the room was not measured yet");
        budget.set_limits(budget.settled_write_bytes(), 0, 100);
        assert!(budget.try_admit(1).is_none() && budget.try_draw_reserve(60) && !budget.try_draw_reserve(60));
        budget.set_limits(budget.settled_write_bytes(), 0, 100);
        assert!(!budget.try_draw_reserve(60), "the first is still on its way");
        budget.record_write_ended(60);
        assert!(!budget.try_draw_reserve(60), "the room was not measured since");
        budget.set_limits(budget.settled_write_bytes(), 0, 70);
        assert!(budget.try_draw_reserve(60));
    }
}
