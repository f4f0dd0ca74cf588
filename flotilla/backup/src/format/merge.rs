//! Merges sorted runs of entries; for a key in several runs, the latest run wins.

use crate::error::Error;
use key_files::backup_entry::{BackupEntryOrTombstone, EntrySortKey};
use std::cmp::Ordering;
use std::collections::BinaryHeap;
use std::collections::binary_heap::PeekMut;

/// A source of sorted entries.
pub(crate) trait SortedEntrySource {
    /// The entries' value type.
    type Held;

    /// The next one; `None` after the last.
    ///
    /// # Errors
    /// Names the file that cannot be read.
    fn next(&mut self) -> Result<Option<BackupEntryOrTombstone<Self::Held>>, Error>;
}

/// Shows each entry to `inspect` on its way.
pub(crate) struct InspectedEntries<'a, E: SortedEntrySource> {
    pub(crate) entries: E,
    pub(crate) inspect: &'a mut dyn FnMut(&BackupEntryOrTombstone<E::Held>),
}

impl<E: SortedEntrySource> SortedEntrySource for InspectedEntries<'_, E> {
    type Held = E::Held;

    fn next(&mut self) -> Result<Option<BackupEntryOrTombstone<E::Held>>, Error> {
        let entry = self.entries.next()?;
        if let Some(entry) = &entry {
            (self.inspect)(entry);
        }
        Ok(entry)
    }
}

/// A k-way merge of sorted runs.
pub(crate) struct EntryMerger<R: SortedEntrySource> {
    /// The latest first.
    runs: Vec<R>,
    heads: BinaryHeap<MergeHeapItem<R::Held>>,
}

/// The next entry of a run.
struct MergeHeapItem<T> {
    entry: BackupEntryOrTombstone<T>,
    run: usize,
}

impl<T> MergeHeapItem<T> {
    fn sort_key(&self) -> (&EntrySortKey, usize) {
        (&self.entry.place, self.run)
    }
}

/// Reversed for the max-heap: the smallest key comes first and, for equal keys, the latest run.
impl<T> Ord for MergeHeapItem<T> {
    fn cmp(&self, other: &Self) -> Ordering {
        other.sort_key().cmp(&self.sort_key())
    }
}
impl<T> PartialOrd for MergeHeapItem<T> {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}
impl<T> PartialEq for MergeHeapItem<T> {
    fn eq(&self, other: &Self) -> bool {
        self.cmp(other).is_eq()
    }
}
impl<T> Eq for MergeHeapItem<T> {}

impl<R: SortedEntrySource> EntryMerger<R> {
    /// Merges `runs`, given latest first.
    ///
    /// # Errors
    /// If the entries cannot be read.
    pub(crate) fn new(mut runs: Vec<R>) -> Result<Self, Error> {
        let mut heads = BinaryHeap::with_capacity(runs.len());
        for (run, entries) in runs.iter_mut().enumerate() {
            heads.extend(entries.next()?.map(|entry| MergeHeapItem { entry, run }));
        }
        Ok(Self { runs, heads })
    }

    /// Pops the first head and replaces it with its run's next entry.
    fn pop_smallest(&mut self) -> Result<Option<BackupEntryOrTombstone<R::Held>>, Error> {
        let Some(mut head) = self.heads.peek_mut() else { return Ok(None) };
        Ok(Some(match self.runs[head.run].next()? {
            Some(next) => std::mem::replace(&mut head.entry, next),
            None => PeekMut::pop(head).entry,
        }))
    }
}

impl<R: SortedEntrySource> SortedEntrySource for EntryMerger<R> {
    type Held = R::Held;

    fn next(&mut self) -> Result<Option<BackupEntryOrTombstone<R::Held>>, Error> {
        let Some(entry) = self.pop_smallest()? else { return Ok(None) };
        while self.heads.peek().is_some_and(|head| head.entry.place == entry.place) {
            drop(self.pop_smallest()?);
        }
        Ok(Some(entry))
    }
}

/// Peekable entries, without tombstones.
pub(crate) struct PeekableEntries<E: SortedEntrySource> {
    entries: E,
    next: Option<(EntrySortKey, E::Held)>,
}

impl<E: SortedEntrySource> PeekableEntries<E> {
    /// # Errors
    /// If the entries cannot be read.
    pub(crate) fn new(entries: E) -> Result<Self, Error> {
        let mut ahead = Self { entries, next: None };
        ahead.load_next_entry()?;
        Ok(ahead)
    }

    fn load_next_entry(&mut self) -> Result<(), Error> {
        self.next = None;
        while let Some(BackupEntryOrTombstone { place, held }) = self.entries.next()? {
            if let Some(held) = held {
                self.next = Some((place, held));
                break;
            }
        }
        Ok(())
    }

    /// The next entry's sort key.
    pub(crate) fn peek_sort_key(&self) -> Option<&EntrySortKey> {
        self.next.as_ref().map(|(place, _)| place)
    }

    /// Takes the next entry if `wanted` accepts its sort key.
    ///
    /// # Errors
    /// If the entries cannot be read.
    pub(crate) fn next_if(
        &mut self,
        wanted: impl FnOnce(&EntrySortKey) -> bool,
    ) -> Result<Option<(EntrySortKey, E::Held)>, Error> {
        if !self.peek_sort_key().is_some_and(wanted) {
            return Ok(None);
        }
        let next = self.next.take();
        self.load_next_entry()?;
        Ok(next)
    }

    /// Skips to `place` and returns the value there.
    ///
    /// # Errors
    /// If the entries cannot be read.
    pub(crate) fn seek_and_take(&mut self, place: &EntrySortKey) -> Result<Option<E::Held>, Error> {
        while self.next_if(|next| next < place)?.is_some() {}
        Ok(self.next_if(|next| next == place)?.map(|(_, held)| held))
    }
}
