//! Limits on what is held at once: requests in flight, request bytes, response bytes. Excess is rejected rather than queued,
//! because a queue in front of a full queue only adds latency.

use bytes::Bytes;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

/// At most `max` units are held at any time.
#[derive(Debug)]
pub(crate) struct CapacityLimiter {
    /// `held <= max`.
    held: AtomicUsize,
    max: usize,
}

impl CapacityLimiter {
    pub(crate) fn new(max: usize) -> Self {
        Self { held: AtomicUsize::new(0), max }
    }

    /// Holds `units` until the permit is dropped; `None` if they exceed the capacity.
    pub(crate) fn try_acquire(&self, units: usize) -> Option<CapacityPermit<'_>> {
        self.try_reserve(units).then(|| CapacityPermit { gate: self, units })
    }

    /// Holds `units` until the owned permit is dropped; `None` if they exceed the capacity.
    pub(crate) fn try_acquire_owned(self: &Arc<Self>, units: usize) -> Option<OwnedCapacityPermit> {
        self.try_reserve(units).then(|| OwnedCapacityPermit { gate: Arc::clone(self), units })
    }

    /// Counts `bytes` until the last reference to any of them is dropped; `None` if they exceed the capacity.
    pub(crate) fn try_charge_bytes(self: &Arc<Self>, bytes: Bytes) -> Option<Bytes> {
        let share = self.try_acquire_owned(bytes.len())?;
        Some(Bytes::from_owner(BytesWithPermit { bytes, _share: share }))
    }

    /// How many units are held.
    pub(crate) fn held_units(&self) -> usize {
        self.held.load(Ordering::Acquire)
    }

    fn try_reserve(&self, units: usize) -> bool {
        let fits = |held: usize| held.checked_add(units).filter(|&sum| sum <= self.max);
        self.held.fetch_update(Ordering::AcqRel, Ordering::Acquire, fits).is_ok()
    }

    fn release(&self, units: usize) {
        self.held.fetch_sub(units, Ordering::AcqRel);
    }
}

/// Units of a [`CapacityLimiter`], given back when dropped.
#[derive(Debug)]
pub(crate) struct CapacityPermit<'a> {
    gate: &'a CapacityLimiter,
    units: usize,
}

impl Drop for CapacityPermit<'_> {
    fn drop(&mut self) {
        self.gate.release(self.units);
    }
}

/// An owned permit for units of a [`CapacityLimiter`], released on drop.
#[derive(Debug)]
pub(crate) struct OwnedCapacityPermit {
    gate: Arc<CapacityLimiter>,
    units: usize,
}

impl Drop for OwnedCapacityPermit {
    fn drop(&mut self) {
        self.gate.release(self.units);
    }
}

/// Bytes that count against a [`CapacityLimiter`].
struct BytesWithPermit {
    bytes: Bytes,
    _share: OwnedCapacityPermit,
}

impl AsRef<[u8]> for BytesWithPermit {
    fn as_ref(&self) -> &[u8] {
        &self.bytes
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The limiter rejects units beyond its capacity, and released units are available again.
    #[test]
    fn a_gate_is_never_overfull() {
        let gate = CapacityLimiter::new(10);
        let first = gate.try_acquire(6).unwrap();
        assert!(gate.try_acquire(5).is_none());
        assert!(gate.try_acquire(usize::MAX).is_none());
        let second = gate.try_acquire(4).unwrap();
        assert_eq!(gate.held_units(), 10);
        drop(first);
        assert!(gate.try_acquire(6).is_some());
        drop(second);
        assert_eq!(gate.held_units(), 0);
    }

    /// Bytes are counted for as long as any part of them is held.
    #[test]
    fn held_bytes_are_counted_to_the_last() {
        let gate = Arc::new(CapacityLimiter::new(10));
        let mut whole = gate.try_charge_bytes(Bytes::from_static(b"12345678")).unwrap();
        assert!(gate.try_charge_bytes(Bytes::from_static(b"123")).is_none());
        let part = whole.split_to(2);
        drop(whole);
        assert_eq!((&part[..], gate.held_units()), (&b"12"[..], 8));
        drop(part);
        assert_eq!(gate.held_units(), 0);
    }
}
