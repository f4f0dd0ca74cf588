//! Listing keys in order, over all shards that a machine serves.
//!
//! Owns the merge: keys are hashed over shards, each of which is ordered, so a heap of one cursor for each
//! shard yields the order of the whole. A page costs one seek for each shard, then the logarithm of their
//! number for each record.

use super::bounds::{SCAN_BYTES_MAX, SCAN_RECORDS_MAX};
use super::keys::{SpaceShardKeyMap, VersionedValue};
use proto::Record;
use std::cmp::Ordering;
use std::collections::BinaryHeap;
use std::collections::binary_heap::PeekMut;
use std::collections::btree_map::Range;
use std::ops::Bound;

/// What a scan asks for; the fields of [`proto::Operation::Scan`].
#[derive(Clone, Copy, Debug)]
pub struct ScanParams<'a> {
    /// Only keys with this prefix.
    pub prefix: &'a [u8],
    /// Only keys strictly after this one.
    pub after: Option<&'a [u8]>,
    /// Only keys at or after this one.
    pub start: &'a [u8],
    /// The most records, capped at [`SCAN_RECORDS_MAX`].
    pub limit: usize,
    /// The most bytes of keys and values, capped at [`SCAN_BYTES_MAX`]; the first record always fits.
    pub bytes_max: usize,
}

impl<'a> ScanParams<'a> {
    /// The range's lower bound, which is never below the prefix.
    fn lower_bound(&self) -> Bound<&'a [u8]> {
        let from = self.prefix.max(self.start);
        match self.after {
            Some(after) if after >= from => Bound::Excluded(after),
            _ => Bound::Included(from),
        }
    }
}

/// A shard's cursor: its next key, and what follows.
struct ShardScanIterator<'a> {
    key: &'a [u8],
    entry: &'a VersionedValue,
    rest: Range<'a, Box<[u8]>, VersionedValue>,
}

impl<'a> ShardScanIterator<'a> {
    fn from_map_range(mut rest: Range<'a, Box<[u8]>, VersionedValue>, prefix: &[u8]) -> Option<Self> {
        let (key, entry) = rest.next().filter(|(key, _)| key.starts_with(prefix))?;
        Some(Self { key, entry, rest })
    }

    fn advance(&mut self, prefix: &[u8]) -> bool {
        match self.rest.next().filter(|(key, _)| key.starts_with(prefix)) {
            Some((key, entry)) => {
                (self.key, self.entry) = (key, entry);
                true
            }
            None => false,
        }
    }
}

/// Reverse key order, so that the max-heap yields the smallest key.
impl Ord for ShardScanIterator<'_> {
    fn cmp(&self, other: &Self) -> Ordering {
        other.key.cmp(self.key)
    }
}
impl PartialOrd for ShardScanIterator<'_> {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}
impl PartialEq for ShardScanIterator<'_> {
    fn eq(&self, other: &Self) -> bool {
        self.cmp(other).is_eq()
    }
}
impl Eq for ShardScanIterator<'_> {}

/// Lists one shard's keys under `prefix` and before `before` in descending order; also returns whether more remain.
pub(super) fn scan_page_reverse<'a>(
    keys: &'a SpaceShardKeyMap,
    prefix: &[u8],
    before: Option<&[u8]>,
    limit: usize,
    bytes_max: usize,
) -> (Vec<Record<'a>>, bool) {
    let (records_max, bytes_max) = (limit.min(SCAN_RECORDS_MAX), bytes_max.min(SCAN_BYTES_MAX));
    // The first key past the prefix; there is none if the prefix is all 0xff.
    let end = prefix.iter().rposition(|byte| *byte != u8::MAX).map(|at| {
        let mut end = prefix[..=at].to_vec();
        end[at] += 1;
        end
    });
    let upper = match (before, &end) {
        (Some(before), Some(end)) => Bound::Excluded(before.min(end)),
        (Some(before), None) => Bound::Excluded(before),
        (None, Some(end)) => Bound::Excluded(end.as_slice()),
        (None, None) => Bound::Unbounded,
    };
    if matches!(upper, Bound::Excluded(upper) if upper <= prefix) {
        return (Vec::new(), false);
    }
    let mut found = keys.entries().range::<[u8], _>((Bound::Included(prefix), upper)).rev().peekable();
    let (mut records, mut bytes): (Vec<Record<'a>>, usize) = (Vec::new(), 0);
    while let Some((key, entry)) = found.peek() {
        bytes += key.len() + entry.value.len();
        if records.len() >= records_max || (!records.is_empty() && bytes > bytes_max) {
            break;
        }
        records.push(entry.to_record(key));
        found.next();
    }
    (records, found.peek().is_some())
}

/// Merges one page of the range from each shard's keys of one space; also returns exactly whether more follow.
pub(super) fn scan_page<'a>(
    shards: impl Iterator<Item = &'a SpaceShardKeyMap>,
    range: &ScanParams<'_>,
) -> (Vec<Record<'a>>, bool) {
    let records_max = range.limit.min(SCAN_RECORDS_MAX);
    let bytes_max = range.bytes_max.min(SCAN_BYTES_MAX);
    let bounds = (range.lower_bound(), Bound::Unbounded);
    let mut heap: BinaryHeap<ShardScanIterator<'a>> = shards
        .filter_map(|keys| {
            ShardScanIterator::from_map_range(keys.entries().range::<[u8], _>(bounds), range.prefix)
        })
        .collect();
    let mut records: Vec<Record<'a>> = Vec::new();
    let mut bytes = 0;
    while let Some(mut cursor) = heap.peek_mut() {
        let record = cursor.entry.to_record(cursor.key);
        bytes += record.key.len() + record.value.len();
        if records.len() >= records_max || (!records.is_empty() && bytes > bytes_max) {
            break;
        }
        records.push(record);
        if !cursor.advance(range.prefix) {
            PeekMut::pop(cursor);
        }
    }
    (records, !heap.is_empty())
}
