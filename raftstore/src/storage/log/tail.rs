//! The newest entries of a group's log, in memory: openraft reads each of them again for replication and for
//! applying it, soon after it was appended.

use super::record::entry_bytes;
use crate::types::Entry;
use std::collections::VecDeque;

/// Consecutive entries, up to the last of the log.
///
/// Invariant: every entry that may not be durable yet is here; such entries are never evicted.
#[derive(Debug, Default)]
pub(crate) struct LogTailCache {
    entries: VecDeque<Entry>,
    bytes: usize,
    /// Entries below this index are durable; may exceed the last one's.
    durable: u64,
}

impl LogTailCache {
    /// The index of the first entry here; `None` where there is none.
    pub(crate) fn first_index(&self) -> Option<u64> {
        self.entries.front().map(|entry| entry.log_id.index())
    }

    pub(crate) fn last(&self) -> Option<&Entry> {
        self.entries.back()
    }

    /// The total size of these entries.
    pub(crate) fn size_bytes(&self) -> usize {
        self.bytes
    }

    /// Adds an entry, which follows the last one.
    pub(crate) fn push(&mut self, entry: Entry) {
        let index = entry.log_id.index();
        assert!(
            self.last().is_none_or(|last| last.log_id.index() + 1 == index),
            "entries of the tail follow one another"
        );
        self.bytes += entry_bytes(&entry);
        self.entries.push_back(entry);
    }

    /// The entries from `start` up to, not including, `end`, as far as they are here.
    pub(crate) fn range(&self, start: u64, end: u64) -> impl Iterator<Item = &Entry> {
        let first = self.first_index().unwrap_or(0);
        let place = |index: u64| usize::try_from(index.saturating_sub(first)).unwrap_or(usize::MAX);
        let from = place(start).min(self.entries.len());
        self.entries.range(from..place(end).clamp(from, self.entries.len()))
    }

    /// Drops the entries from `end` on.
    pub(crate) fn truncate_from(&mut self, end: u64) {
        while let Some(entry) = self.entries.pop_back_if(|entry| entry.log_id.index() >= end) {
            self.bytes -= entry_bytes(&entry);
        }
        self.durable = self.durable.min(end);
    }

    /// Drops the entries before `start`.
    pub(crate) fn purge_before(&mut self, start: u64) {
        while let Some(entry) = self.entries.pop_front_if(|entry| entry.log_id.index() < start) {
            self.bytes -= entry_bytes(&entry);
        }
    }

    /// Records that the entries before `end` are durable.
    pub(crate) fn set_durable_end(&mut self, end: u64) {
        self.durable = self.durable.max(end);
    }

    /// Evicts the oldest durable entries before `end` while more than `kept_bytes` remain.
    pub(crate) fn release_before(&mut self, end: u64, kept_bytes: usize) {
        let end = end.min(self.durable);
        while self.bytes > kept_bytes
            && let Some(entry) = self.entries.pop_front_if(|entry| entry.log_id.index() < end)
        {
            self.bytes -= entry_bytes(&entry);
        }
        if self.entries.capacity() > 4 * self.entries.len().max(16) {
            self.entries.shrink_to(2 * self.entries.len());
        }
    }

    pub(crate) fn clear(&mut self) {
        *self = Self { durable: self.durable, ..Self::default() };
    }
}

/// The level to which rising `sizes` must be cut so that together they do not exceed `total`.
pub(super) fn fair_size_limit(sizes: impl Iterator<Item = usize>, count: usize, total: usize) -> usize {
    let mut left = total;
    for (size, remaining) in sizes.zip((1..=count).rev()) {
        if size > left / remaining {
            return left / remaining;
        }
        left -= size;
    }
    usize::MAX
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Small tails stay whole; large ones are cut to one level, and the sum keeps to the bound.
    #[test]
    fn levels_are_fair() {
        assert_eq!(fair_size_limit([1, 2, 100, 200].into_iter(), 4, 103), 50);
        assert_eq!(fair_size_limit([1, 2, 3].into_iter(), 3, 6), usize::MAX);
        assert_eq!(fair_size_limit([10, 10].into_iter(), 2, 5), 2);
    }
}
