//! Up to 64 neighbouring keys with their entries, and a bit per key for eviction.

use super::packed_keys::{self, PackedKeys};
use super::skip_marks::ScanSkipMarks;
use crate::value::VersionedValue;
use std::sync::atomic::{AtomicU64, Ordering};

const KEYS_MAX: usize = u64::BITS as usize;

/// A leaf with long keys is full sooner, because an insertion moves the keys after it.
const KEY_BYTES_MAX: usize = 16 << 10;
const LONG_KEYS_MIN: usize = 8;

/// See the [module](self).
#[derive(Debug, Default)]
pub(super) struct Leaf {
    pub(super) keys: PackedKeys,
    entries: Vec<VersionedValue>,
    /// The entries that eviction can free something of.
    evictable: u64,
    /// The entries that were used since the clock's hand passed. Readers set these under a shared lock.
    used: AtomicU64,
    pub(super) skipped: ScanSkipMarks,
}

impl Leaf {
    /// Room for as many keys as `other` has.
    pub(super) fn sized_like(other: &Self) -> Self {
        let (keys, entries) =
            (PackedKeys::sized_like(&other.keys), packed_keys::with_size_class(other.len()));
        Self { keys, entries, ..Self::default() }
    }

    pub(super) fn len(&self) -> usize {
        self.entries.len()
    }

    /// Without the values' own allocations.
    pub(super) fn allocated_bytes(&self) -> usize {
        self.keys.allocated_bytes() + self.entries.capacity() * size_of::<VersionedValue>()
    }

    pub(super) fn is_full(&self) -> bool {
        self.len() == KEYS_MAX || self.len() >= LONG_KEYS_MIN && self.keys.key_bytes() >= KEY_BYTES_MAX
    }

    /// Whether both together would still be far from full.
    pub(super) fn fits_with(&self, other: &Self) -> bool {
        self.len() + other.len() <= KEYS_MAX / 4 * 3
            && self.keys.key_bytes() + other.keys.key_bytes() <= KEY_BYTES_MAX / 4 * 3
    }

    pub(super) fn entry(&self, at: usize) -> &VersionedValue {
        &self.entries[at]
    }

    pub(super) fn update<T>(&mut self, at: usize, change: impl FnOnce(&[u8], &mut VersionedValue) -> T) -> T {
        let entry = &mut self.entries[at];
        let changed = change(self.keys.get(at), entry);
        self.evictable = self.evictable & !(1 << at) | u64::from(entry.value.is_evictable()) << at;
        changed
    }

    pub(super) fn is_used(&self, at: usize) -> bool {
        self.used.load(Ordering::Relaxed) & 1 << at != 0
    }

    /// Returns whether the entry was marked before.
    pub(super) fn mark_used(&self, at: usize) -> bool {
        let was_used = self.is_used(at);
        if !was_used {
            self.used.fetch_or(1 << at, Ordering::Relaxed);
        }
        was_used
    }

    /// The entries from `from` on that a scan at `revision` must look at.
    pub(super) fn unskipped_slots(&self, from: usize, revision: u64) -> impl Iterator<Item = usize> {
        let mut left = below(self.len()) & !below(from) & !self.skipped.slots_at(revision);
        std::iter::from_fn(move || {
            let slot = left.trailing_zeros() as usize;
            left &= left.checked_sub(1)?;
            Some(slot)
        })
    }

    /// The first evictable entry from `from` on that is not marked. Clears the marks up to it, or to the end.
    pub(super) fn advance_hand(&mut self, from: usize) -> Option<usize> {
        let (used, ahead) = (self.used.get_mut(), !below(from));
        let at = (self.evictable & !*used & ahead).trailing_zeros() as usize;
        *used &= !(ahead & below(at));
        (at < KEYS_MAX).then_some(at)
    }

    pub(super) fn insert(&mut self, at: usize, key: &[u8], entry: VersionedValue) {
        let open = |bits: u64| bits & below(at) | (bits & !below(at)) << 1;
        self.evictable = open(self.evictable) | u64::from(entry.value.is_evictable()) << at;
        *self.used.get_mut() = open(*self.used.get_mut());
        self.skipped = self.skipped.moved(open);
        self.keys.insert(at, key);
        packed_keys::insert(&mut self.entries, at, entry);
    }

    pub(super) fn remove(&mut self, at: usize) -> VersionedValue {
        let close = |bits: u64| bits & below(at) | bits >> 1 & !below(at);
        (self.evictable, *self.used.get_mut()) = (close(self.evictable), close(*self.used.get_mut()));
        self.skipped = self.skipped.moved(close);
        self.keys.remove(at);
        packed_keys::remove(&mut self.entries, at)
    }

    /// Removes and returns the upper half.
    pub(super) fn split(&mut self) -> Self {
        let at = self.len() / 2;
        let split = |bits: &mut u64| std::mem::replace(bits, *bits & below(at)) >> at;
        let (evictable, used) = (split(&mut self.evictable), split(self.used.get_mut()).into());
        let skipped = self.skipped.moved(|bits| bits >> at);
        self.skipped = self.skipped.moved(|bits| bits & below(at));
        Self {
            keys: self.keys.split_off(at),
            entries: packed_keys::split_off(&mut self.entries, at),
            evictable,
            used,
            skipped,
        }
    }

    /// Adds a leaf that [fits](Self::fits_with), and whose keys all follow these. The next scan restores its skip marks.
    pub(super) fn append(&mut self, right: Self) {
        self.evictable |= right.evictable << self.len();
        *self.used.get_mut() |= right.used.into_inner() << self.entries.len();
        self.keys.append(right.keys);
        packed_keys::append(&mut self.entries, right.entries);
    }
}

/// The bits of the entries before `at`.
fn below(at: usize) -> u64 {
    u64::MAX.checked_shl(at as u32).map_or(u64::MAX, |rest| !rest)
}
