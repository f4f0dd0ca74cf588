//! What has come of a copy so far, on the disk: runs of entries, each in order, of which a later one replaces what an earlier
//! one said.
//!
//! A file without a name: it is gone with this process, however that ends.

use super::entry::{Entry, Place, Stored};
use super::merge::{Ahead, Entries, Merge};
use service_cli::Failure;
use std::collections::BTreeMap;
use std::fs::File;
use std::io::{self, BufReader, BufWriter, Read, Write};
use std::marker::PhantomData;
use std::os::unix::fs::FileExt;
use std::path::Path;
use std::sync::Arc;

/// How much is read at once of each run: there may be some dozens of them.
const READ_BYTES: usize = 32 << 10;

/// How much is written at once.
const WRITE_BYTES: usize = 128 << 10;

/// See the [module](self).
pub(crate) struct Spool<T> {
    file: BufWriter<File>,
    /// Where the file is, for messages.
    folder: Arc<Path>,
    /// How long it is.
    bytes: u64,
    /// Where each run begins.
    runs: Vec<u64>,
    /// The last place of the last run.
    last: Option<Place>,
    /// Of these shards, only what stands in this run or a later one counts.
    cleared: BTreeMap<u32, usize>,
    of: PhantomData<T>,
}

fn failed(folder: &Path, error: &io::Error) -> Failure {
    Failure::Failed(format!(
        "cannot keep what was copied in a temporary file in {}: {error}",
        folder.display()
    ))
}

impl<T: Stored> Spool<T> {
    /// An empty one, in `folder`.
    ///
    /// # Errors
    /// Where no file can be made there.
    pub(crate) fn new(folder: &Path) -> Result<Self, Failure> {
        let file = tempfile::tempfile_in(folder).map_err(|error| failed(folder, &error))?;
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

    /// Adds what is at a place by now.
    ///
    /// # Errors
    /// Where the disk does not take it.
    pub(crate) fn add(&mut self, place: Place, held: Option<T>) -> Result<(), Failure> {
        if self.last.as_ref().is_none_or(|last| *last >= place) {
            self.runs.push(self.bytes);
        }
        let entry = Entry { place, held };
        self.bytes += entry.write(&mut self.file).map_err(|error| failed(&self.folder, &error))?;
        self.last = Some(entry.place);
        Ok(())
    }

    /// All that was said of a shard before counts no more.
    pub(crate) fn clear(&mut self, shard: u32) {
        self.last = None;
        self.cleared.insert(shard, self.runs.len());
    }

    /// What is there by now, in order.
    ///
    /// # Errors
    /// Where the disk fails.
    pub(crate) fn read(&mut self) -> Result<Ahead<Merge<Run<T>>>, Failure> {
        let file = self.file.flush().and_then(|()| self.file.get_ref().try_clone());
        let (file, cleared) =
            (Arc::new(file.map_err(|error| failed(&self.folder, &error))?), Arc::new(self.cleared.clone()));
        let ends = self.runs.iter().skip(1).copied().chain([self.bytes]);
        let runs = self.runs.iter().zip(ends).enumerate().map(|(number, (&at, end))| Run {
            bytes: BufReader::with_capacity(READ_BYTES, Part { file: file.clone(), at, end }),
            folder: self.folder.clone(),
            number,
            cleared: cleared.clone(),
            of: PhantomData,
        });
        let mut runs: Vec<Run<T>> = runs.collect();
        runs.reverse();
        Ahead::new(Merge::new(runs)?)
    }
}

/// A part of a file.
struct Part {
    file: Arc<File>,
    at: u64,
    end: u64,
}

impl Read for Part {
    fn read(&mut self, into: &mut [u8]) -> io::Result<usize> {
        let left = usize::try_from(self.end - self.at).unwrap_or(usize::MAX);
        let most = into.len().min(left);
        let read = self.file.read_at(&mut into[..most], self.at)?;
        self.at += read as u64;
        Ok(read)
    }
}

/// One run.
pub(crate) struct Run<T> {
    bytes: BufReader<Part>,
    folder: Arc<Path>,
    number: usize,
    cleared: Arc<BTreeMap<u32, usize>>,
    of: PhantomData<T>,
}

impl<T: Stored> Entries for Run<T> {
    type Held = T;

    fn next(&mut self) -> Result<Option<Entry<T>>, Failure> {
        loop {
            let entry: Option<Entry<T>> =
                Entry::read(&mut self.bytes).map_err(|why| failed(&self.folder, &io::Error::other(why)))?;
            let is_void = |entry: &Entry<T>| {
                self.cleared.get(&entry.place.shard).is_some_and(|since| self.number < *since)
            };
            if !entry.as_ref().is_some_and(is_void) {
                return Ok(entry);
            }
        }
    }
}
