//! Listing keys in order, over all shards that a machine serves.
//!
//! Owns the merge: keys are hashed over shards, each of which is ordered, so a heap of one cursor for each
//! shard yields the order of the whole. A page costs one seek for each shard, then the logarithm of their
//! number for each record.

use super::bounds::{SCAN_BYTES_MAX, SCAN_RECORDS_MAX};
use super::index::{IndexEntry, IndexRangeIter};
use super::keys::SpaceShardKeyMap;
use proto::ShardId;
use std::cmp::Ordering;
use std::collections::BinaryHeap;
use std::collections::binary_heap::PeekMut;
use std::ops::Bound;

/// What the records of a scan must hold.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum ScanProjection {
    /// Everything.
    #[default]
    KeysAndValues,
    /// Keys with their versions and revisions. Below level 4 the values come all the same.
    KeysOnly,
}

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

/// The keys of one page, and exactly whether more follow.
#[derive(Default)]
pub(super) struct ScanPage<'a> {
    pub(super) entries: Vec<(ShardId, IndexEntry<'a>)>,
    pub(super) more: bool,
    pub(super) projection: ScanProjection,
    bytes: usize,
}

impl<'a> ScanPage<'a> {
    /// Adds a key, unless the page is full; returns whether it did.
    fn push(&mut self, shard: ShardId, found: IndexEntry<'a>, limit: usize, bytes_max: usize) -> bool {
        self.bytes += found.key.len();
        if self.projection == ScanProjection::KeysAndValues {
            self.bytes += found.entry.value.len();
        }
        self.more = self.entries.len() >= limit.min(SCAN_RECORDS_MAX)
            || (!self.entries.is_empty() && self.bytes > bytes_max.min(SCAN_BYTES_MAX));
        if !self.more {
            self.entries.push((shard, found));
        }
        !self.more
    }
}

/// A shard's cursor: its next key, and what follows.
struct ShardScanIterator<'a> {
    shard: ShardId,
    next: IndexEntry<'a>,
    rest: IndexRangeIter<'a>,
}

impl<'a> ShardScanIterator<'a> {
    fn new(shard: ShardId, mut rest: IndexRangeIter<'a>, prefix: &[u8]) -> Option<Self> {
        Some(Self { shard, next: rest.next().filter(|it| it.key.starts_with(prefix))?, rest })
    }

    fn advance(&mut self, prefix: &[u8]) -> bool {
        self.rest.next().filter(|it| it.key.starts_with(prefix)).map(|next| self.next = next).is_some()
    }
}

/// Reverse key order, so that the max-heap yields the smallest key.
impl Ord for ShardScanIterator<'_> {
    fn cmp(&self, other: &Self) -> Ordering {
        other.next.key.cmp(self.next.key)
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

/// Lists one shard's keys under `prefix` and before `before` in descending order.
pub(super) fn scan_page_reverse<'a>(
    (shard, keys): (ShardId, &'a SpaceShardKeyMap),
    prefix: &[u8],
    before: Option<&[u8]>,
    limit: usize,
    bytes_max: usize,
) -> ScanPage<'a> {
    // The first key past the prefix; there is none if the prefix is all 0xff.
    let end = prefix.iter().rposition(|byte| *byte != u8::MAX).map(|at| {
        let mut end = prefix[..=at].to_vec();
        end[at] += 1;
        end
    });
    let mut page = ScanPage::default();
    for found in keys.keys_before(before.into_iter().chain(end.as_deref()).min()) {
        if found.key < prefix || !page.push(shard, found, limit, bytes_max) {
            break;
        }
    }
    page
}

/// Merges one page of the range from each shard's keys of one space.
pub(super) fn scan_page<'a>(
    shards: impl Iterator<Item = (ShardId, &'a SpaceShardKeyMap)>,
    range: &ScanParams<'_>,
    projection: ScanProjection,
) -> ScanPage<'a> {
    let mut heap: BinaryHeap<ShardScanIterator<'a>> = shards
        .filter_map(|(shard, keys)| {
            ShardScanIterator::new(shard, keys.keys_from(range.lower_bound()), range.prefix)
        })
        .collect();
    let mut page = ScanPage { projection, ..ScanPage::default() };
    while let Some(mut cursor) = heap.peek_mut()
        && page.push(cursor.shard, cursor.next, range.limit, range.bytes_max)
    {
        if !cursor.advance(range.prefix) {
            PeekMut::pop(cursor);
        }
    }
    page
}
