//! Sorts a range in bounded memory: each pass over it selects the keys that follow those of the pass before.

use super::range::{BY_CREATION, BY_KEY, BY_VALUE, BY_VERSION, DESCEND};
use crate::messages::RangeRequest;
use client::tree::TreeEntry;
use std::cmp::Reverse;
use std::collections::BinaryHeap;

/// What a key takes beside its bytes: its place in a vector that doubles, and the rounding of its allocations.
const OVERHEAD_BYTES: usize = 2 * size_of::<SortKey>() + 16;

/// A key's place in a request's order. Ties are in key order, as after a stable sort.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct SortKey {
    target: SortTarget,
    pub(super) key: Box<[u8]>,
}

/// All keys of a request have the same variant.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
enum SortTarget {
    Counter(u64),
    Ascending(Box<[u8]>),
    Descending(Reverse<Box<[u8]>>),
}

/// All offered keys between `after` and `before`: at least one, if there is any.
pub(super) struct SortBatch {
    keys: BinaryHeap<SortKey>,
    after: Option<SortKey>,
    /// The least key that did not fit. A shorter one after it might, and would leave a gap.
    before: Option<SortKey>,
    bytes: usize,
    keys_max: u64,
    bytes_max: usize,
}

impl SortKey {
    pub(super) fn of(request: &RangeRequest, entry: &TreeEntry) -> Self {
        let is_descending = request.sort_order == DESCEND;
        let counter = |counter: u64| SortTarget::Counter(if is_descending { !counter } else { counter });
        let bytes = |bytes: &[u8]| match is_descending {
            true => SortTarget::Descending(Reverse(bytes.into())),
            false => SortTarget::Ascending(bytes.into()),
        };
        let target = match request.sort_target {
            BY_KEY => bytes(&entry.key),
            BY_VALUE => bytes(&entry.value),
            BY_VERSION => counter(entry.counters.version),
            BY_CREATION => counter(entry.counters.created),
            _ => counter(entry.counters.modified),
        };
        Self { target, key: entry.key[..].into() }
    }

    /// What the sort key of `entry` would take. That may lack its value.
    pub(super) fn memory_bytes_of(request: &RangeRequest, entry: &TreeEntry) -> usize {
        let target_bytes = match request.sort_target {
            BY_KEY => entry.key.len(),
            BY_VALUE => entry.value_bytes,
            _ => 0,
        };
        OVERHEAD_BYTES + entry.key.len() + target_bytes
    }

    fn memory_bytes(&self) -> usize {
        let target_bytes = match &self.target {
            SortTarget::Counter(_) => 0,
            SortTarget::Ascending(bytes) | SortTarget::Descending(Reverse(bytes)) => bytes.len(),
        };
        OVERHEAD_BYTES + self.key.len() + target_bytes
    }
}

impl SortBatch {
    pub(super) fn new(after: Option<SortKey>, keys_max: u64, bytes_max: usize) -> Self {
        Self { keys: BinaryHeap::new(), after, before: None, bytes: 0, keys_max, bytes_max }
    }

    pub(super) fn offer(&mut self, key: SortKey) {
        if self.after.as_ref().is_some_and(|it| key <= *it)
            || self.before.as_ref().is_some_and(|it| key >= *it)
        {
            return;
        }
        self.bytes += key.memory_bytes();
        self.keys.push(key);
        while self.keys.len() > 1 && (self.bytes > self.bytes_max || self.keys.len() as u64 > self.keys_max) {
            self.before = self.keys.pop();
            self.bytes -= self.before.as_ref().map_or(0, SortKey::memory_bytes);
        }
    }

    pub(super) fn into_sorted(self) -> Vec<SortKey> {
        self.keys.into_sorted_vec()
    }
}
