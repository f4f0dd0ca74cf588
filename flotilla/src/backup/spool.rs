//! On-disk buffer for a copy: sorted runs of entries, where later runs override earlier ones.
//!
//! The file is unlinked, so it disappears however the process exits.

use super::merge::{EntryMerger, PeekableEntries, SortedEntrySource};
use key_files::backup_entry::{BackupEntryOrTombstone, Encodable, EntrySortKey};
use service_cli::Failure;
use std::collections::BTreeMap;
use std::fs::File;
use std::io::{self, BufReader, BufWriter, Read, Write};
use std::marker::PhantomData;
use std::os::unix::fs::FileExt;
use std::path::Path;
use std::sync::Arc;

/// Read buffer per run; there may be dozens of runs.
const READ_BYTES: usize = 32 << 10;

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
    of: PhantomData<T>,
}

fn spool_failure(folder: &Path, error: &io::Error) -> Failure {
    Failure::Failed(format!(
        "cannot keep what was copied in a temporary file in {}: {error}",
        folder.display()
    ))
}

impl<T: Encodable> EntrySpool<T> {
    /// Creates an empty spool in `folder`.
    ///
    /// # Errors
    /// If the file cannot be created.
    pub(crate) fn new(folder: &Path) -> Result<Self, Failure> {
        let file = tempfile::tempfile_in(folder).map_err(|error| spool_failure(folder, &error))?;
        let file = BufWriter::with_capacity(WRITE_BYTES, file);
        Ok(Self {
            file,
            folder: folder.into(),
            bytes: 0,
            runs: Vec::new(),
            last: None,
            cleared: BTreeMap::new(),
            of: PhantomData,
        })
    }

    /// Records the current value at `place`.
    ///
    /// # Errors
    /// If the write fails.
    pub(crate) fn add_entry(&mut self, place: EntrySortKey, held: Option<T>) -> Result<(), Failure> {
        if self.last.as_ref().is_none_or(|last| *last >= place) {
            self.runs.push(self.bytes);
        }
        let entry = BackupEntryOrTombstone { place, held };
        self.bytes +=
            entry.write_entry(&mut self.file).map_err(|error| spool_failure(&self.folder, &error))?;
        self.last = Some(entry.place);
        Ok(())
    }

    /// Discards all earlier entries of `shard`.
    pub(crate) fn clear_shard(&mut self, shard: u32) {
        self.last = None;
        self.cleared.insert(shard, self.runs.len());
    }

    /// Reads the current entries in order.
    ///
    /// # Errors
    /// If the disk fails.
    pub(crate) fn read_sorted(&mut self) -> Result<PeekableEntries<EntryMerger<SpoolRunReader<T>>>, Failure> {
        let file = self.file.flush().and_then(|()| self.file.get_ref().try_clone());
        let (file, cleared) = (
            Arc::new(file.map_err(|error| spool_failure(&self.folder, &error))?),
            Arc::new(self.cleared.clone()),
        );
        let ends = self.runs.iter().skip(1).copied().chain([self.bytes]);
        let runs = self.runs.iter().zip(ends).enumerate().map(|(number, (&at, end))| SpoolRunReader {
            bytes: BufReader::with_capacity(READ_BYTES, FileRangeReader { file: file.clone(), at, end }),
            folder: self.folder.clone(),
            number,
            cleared: cleared.clone(),
            of: PhantomData,
        });
        let mut runs: Vec<SpoolRunReader<T>> = runs.collect();
        runs.reverse();
        PeekableEntries::new(EntryMerger::new(runs)?)
    }
}

/// Reads a byte range of a file.
struct FileRangeReader {
    file: Arc<File>,
    at: u64,
    end: u64,
}

impl Read for FileRangeReader {
    fn read(&mut self, into: &mut [u8]) -> io::Result<usize> {
        let left = usize::try_from(self.end - self.at).unwrap_or(usize::MAX);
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

    fn next(&mut self) -> Result<Option<BackupEntryOrTombstone<T>>, Failure> {
        loop {
            let entry: Option<BackupEntryOrTombstone<T>> =
                BackupEntryOrTombstone::read_entry(&mut self.bytes)
                    .map_err(|why| spool_failure(&self.folder, &io::Error::other(why)))?;
            let is_void = |entry: &BackupEntryOrTombstone<T>| {
                self.cleared.get(&entry.place.shard).is_some_and(|since| self.number < *since)
            };
            if !entry.as_ref().is_some_and(is_void) {
                return Ok(entry);
            }
        }
    }
}
