//! On-disk buffer for a copy: sorted runs of entries, where later runs override earlier ones.
//!
//! The file is unlinked, so it disappears however the process exits.

use crate::error::{Error, Result};
use crate::format::merge::{EntryMerger, PeekableEntries, SortedEntrySource};
use common::btree::CollectBTree;
use key_files::backup_entry::{BackupEntryOrTombstone, Encodable, EntrySortKey};
use std::collections::{BTreeMap, BTreeSet};
use std::fs::File;
use std::io::{self, BufReader, BufWriter, Read, Write};
use std::marker::PhantomData;
use std::ops::Range;
use std::os::unix::fs::FileExt;
use std::path::Path;
use std::sync::Arc;

/// Read buffer per run; there may be dozens of runs.
const READ_BYTES: usize = 32 << 10;

/// The read buffers of all runs, if there are thousands.
const ALL_READ_BYTES: usize = 8 << 20;

/// How much is written at once.
const WRITE_BYTES: usize = 128 << 10;

/// A temporary file of sorted runs.
pub(crate) struct EntrySpool<T> {
    file: BufWriter<File>,
    /// Where the file is, for messages.
    folder: Arc<Path>,
    /// The file's length.
    bytes: u64,
    /// Where each run begins.
    runs: Vec<u64>,
    /// The last sort key of the last run.
    last: Option<EntrySortKey>,
    /// For each cleared shard, the first run that still counts.
    cleared: BTreeMap<u32, usize>,
    /// The shards that have entries.
    shards: BTreeSet<u32>,
    /// The byte ranges that hold entries of only one space and run. All but the last fill a read buffer.
    extents: Vec<(u32, Range<u64>)>,
    of: PhantomData<T>,
}

fn spool_failure(folder: &Path, error: impl std::fmt::Display) -> Error {
    Error::Failed(format!("cannot keep what was copied in a temporary file in {}: {error}", folder.display()))
}

impl<T: Encodable> EntrySpool<T> {
    /// Creates an empty spool in `folder`.
    ///
    /// # Errors
    /// If the file cannot be created.
    pub(crate) fn new(folder: &Path) -> Result<Self> {
        let file = tempfile::tempfile_in(folder).map_err(|error| spool_failure(folder, error))?;
        let file = BufWriter::with_capacity(WRITE_BYTES, file);
        Ok(Self {
            file,
            folder: folder.into(),
            bytes: 0,
            runs: Vec::new(),
            last: None,
            cleared: BTreeMap::new(),
            shards: BTreeSet::new(),
            extents: Vec::new(),
            of: PhantomData,
        })
    }

    /// Records the current value at `place`.
    ///
    /// # Errors
    /// If the write fails.
    pub(crate) fn add_entry(&mut self, place: EntrySortKey, held: Option<T>) -> Result<()> {
        let (start, begins_run) = (self.bytes, self.last.as_ref().is_none_or(|last| *last >= place));
        if begins_run {
            self.runs.push(start);
        }
        if self.last.as_ref().is_none_or(|last| last.shard != place.shard) {
            self.shards.insert(place.shard);
        }
        let entry = BackupEntryOrTombstone { place, held };
        self.bytes +=
            entry.write_entry(&mut self.file).map_err(|error| spool_failure(&self.folder, error))?;
        match self.extents.last_mut() {
            Some((space, extent)) if *space == entry.place.space && !begins_run => extent.end = self.bytes,
            _ => {
                self.extents.pop_if(|(_, extent)| extent.end - extent.start < READ_BYTES as u64);
                self.extents.push((entry.place.space, start..self.bytes));
            }
        }
        self.last = Some(entry.place);
        Ok(())
    }

    /// Discards all earlier entries of `shard`.
    pub(crate) fn clear_shard(&mut self, shard: u32) {
        self.last = None;
        self.cleared.insert(shard, self.runs.len());
        self.shards.remove(&shard);
    }

    /// Frees the disk space of all entries, except the current ones of the shards to keep.
    pub(crate) fn retain_shards(&mut self, keeps: &dyn Fn(u32) -> bool) -> Result<()> {
        let mut kept = Self::new(&self.folder)?;
        if self.shards.iter().copied().any(keeps) {
            let mut entries = self.read_sorted()?;
            while let Some((place, held)) = entries.next_if(|_| true)? {
                if keeps(place.shard) {
                    kept.add_entry(place, Some(held))?;
                }
            }
        }
        *self = kept;
        Ok(())
    }

    /// Reads the current entries in order.
    ///
    /// # Errors
    /// If the disk fails.
    pub(crate) fn read_sorted(&mut self) -> Result<PeekableEntries<EntryMerger<SpoolRunReader<T>>>> {
        PeekableEntries::new(self.merge_runs(|_| true)?)
    }

    /// As [`read_sorted`](Self::read_sorted), with the deletions. It skips most entries of the spaces that are not wanted. The caller
    /// must ignore the rest of them, which may be outdated.
    pub(crate) fn read_changes(
        &mut self,
        is_wanted: impl Fn(u32) -> bool,
    ) -> Result<PeekableEntries<SpooledChanges<T>>> {
        PeekableEntries::new(SpooledChanges(self.merge_runs(is_wanted)?))
    }

    fn merge_runs(&mut self, is_wanted: impl Fn(u32) -> bool) -> Result<EntryMerger<SpoolRunReader<T>>> {
        let skipped = self.extents.iter().filter(|(space, _)| !is_wanted(*space));
        let gaps = Arc::new(skipped.map(|(_, extent)| (extent.start, extent.end)).collect_map());
        let file = self.file.flush().and_then(|()| self.file.get_ref().try_clone());
        let (file, cleared) = (
            Arc::new(file.map_err(|error| spool_failure(&self.folder, error))?),
            Arc::new(self.cleared.clone()),
        );
        let end_of = |number| self.runs.get(number + 1).copied().unwrap_or(self.bytes);
        let runs = self.runs.iter().enumerate().map(|(number, &at)| SpoolRunReader {
            bytes: BufReader::with_capacity(
                READ_BYTES.min(ALL_READ_BYTES / self.runs.len()),
                FileRangeReader { file: file.clone(), at, end: end_of(number), gaps: gaps.clone() },
            ),
            folder: self.folder.clone(),
            number,
            cleared: cleared.clone(),
            of: PhantomData,
        });
        EntryMerger::new(runs.rev().collect())
    }
}

/// A spool's entries, where a deletion is an entry that holds `None`.
pub(crate) struct SpooledChanges<T: Encodable>(EntryMerger<SpoolRunReader<T>>);

impl<T: Encodable> SortedEntrySource for SpooledChanges<T> {
    type Held = Option<T>;

    fn next(&mut self) -> Result<Option<BackupEntryOrTombstone<Option<T>>>> {
        Ok(self.0.next()?.map(|entry| BackupEntryOrTombstone { place: entry.place, held: Some(entry.held) }))
    }
}

/// Reads a byte range of a file.
struct FileRangeReader {
    file: Arc<File>,
    at: u64,
    end: u64,
    /// The starts and ends of ranges to skip. None crosses `end`.
    gaps: Arc<BTreeMap<u64, u64>>,
}

impl Read for FileRangeReader {
    fn read(&mut self, into: &mut [u8]) -> io::Result<usize> {
        while let Some(end) = self.gaps.get(&self.at).filter(|_| self.at < self.end) {
            self.at = *end;
        }
        let end = self.gaps.range(self.at..self.end).next().map_or(self.end, |(start, _)| *start);
        let left = usize::try_from(end - self.at).unwrap_or(usize::MAX);
        let most = into.len().min(left);
        let read = self.file.read_at(&mut into[..most], self.at)?;
        self.at += read as u64;
        Ok(read)
    }
}

/// Reads one sorted run.
pub(crate) struct SpoolRunReader<T> {
    bytes: BufReader<FileRangeReader>,
    folder: Arc<Path>,
    number: usize,
    cleared: Arc<BTreeMap<u32, usize>>,
    of: PhantomData<T>,
}

impl<T: Encodable> SortedEntrySource for SpoolRunReader<T> {
    type Held = T;

    fn next(&mut self) -> Result<Option<BackupEntryOrTombstone<T>>> {
        loop {
            let entry = BackupEntryOrTombstone::read_entry(&mut self.bytes)
                .map_err(|why| spool_failure(&self.folder, why))?;
            let is_void = |entry: &BackupEntryOrTombstone<T>| {
                self.cleared.get(&entry.place.shard).is_some_and(|since| self.number < *since)
            };
            if !entry.as_ref().is_some_and(is_void) {
                return Ok(entry);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Skipping a large space leaves the latest entries of the others, wherever runs begin and end.
    #[test]
    fn large_spaces_are_skipped() {
        let folder = tempfile::tempdir().unwrap();
        let mut spool = EntrySpool::new(folder.path()).unwrap();
        for (number, (shard, space)) in (0_u8..).zip([(0, 0), (0, 1), (1, 0), (1, 0), (1, 1), (0, 1), (2, 0)])
        {
            let value = vec![number; if space == 0 { READ_BYTES } else { 1 }];
            spool.add_entry(EntrySortKey { shard, space, ..EntrySortKey::default() }, Some(value)).unwrap();
        }
        let mut entries = spool.read_changes(|space| space == 1).unwrap();
        let values =
            std::iter::from_fn(|| entries.next_if(|_| true).unwrap()).map(|(_, value)| value.unwrap()[0]);
        assert_eq!(Vec::from_iter(values), [5, 4]);
    }
}
