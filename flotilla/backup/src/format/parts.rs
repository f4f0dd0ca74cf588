//! A backup's data files: sorted entries in gzip parts.
//!
//! ```text
//! part-00001.gz: "flotilla backup 1\n", then each entry behind its length as u32 little-endian
//! ```
//!
//! Sort keys must be strictly increasing: merging relies on it.

use super::gzip::{GzipReader, ParallelGzipWriter};
use super::merge::SortedEntrySource;
use crate::error::Error;
use crate::store::path::BackupPath;
use crate::store::stream::{BackupFileReader, ChecksumWriter};
use key_files::backup_entry::{BackupEntryOrTombstone, EntrySortKey, KeyOrSequenceValue};
use std::io::{self, BufReader, Read, Write};

/// The header of each part; its last digit is the format version.
const MAGIC: &[u8; 18] = b"flotilla backup 1\n";

/// Uncompressed size at which a part is closed, so that damage is confined to one part.
const PART_BYTES: u64 = 64 << 20;

/// A finished part's name and checksum.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct PartChecksum {
    pub(crate) name: String,
    pub(crate) sha256: String,
}

/// Writes entries to files in a folder.
pub(crate) struct BackupPartWriter {
    folder: BackupPath,
    written: Vec<PartChecksum>,
    open: Option<OpenPartFile>,
    bytes: u64,
}

struct OpenPartFile {
    name: String,
    path: BackupPath,
    file: ParallelGzipWriter<ChecksumWriter>,
    bytes: u64,
}

impl BackupPartWriter {
    pub(crate) fn new(folder: &BackupPath) -> Self {
        Self { folder: folder.clone(), written: Vec::new(), open: None, bytes: 0 }
    }

    /// Uncompressed bytes added so far.
    pub(crate) fn uncompressed_bytes(&self) -> u64 {
        self.bytes
    }

    /// Appends an entry.
    ///
    /// # Errors
    /// If the write fails.
    pub(crate) fn append_entry(
        &mut self,
        entry: &BackupEntryOrTombstone<KeyOrSequenceValue>,
    ) -> Result<(), Error> {
        let mut open = match self.open.take() {
            Some(open) => open,
            None => self.start_part()?,
        };
        let bytes =
            entry.write_entry(&mut open.file).map_err(|error| open.path.io_failure("write", error))?;
        open.bytes += bytes;
        self.bytes += bytes;
        let is_full = open.bytes >= PART_BYTES;
        self.open = Some(open);
        if is_full { self.close_part() } else { Ok(()) }
    }

    fn start_part(&self) -> Result<OpenPartFile, Error> {
        let name = format!("part-{:05}.gz", self.written.len() + 1);
        let path = self.folder.join(&name);
        let begun = || -> io::Result<_> {
            let mut file = ParallelGzipWriter::new(ChecksumWriter::create(&path)?)?;
            file.write_all(MAGIC)?;
            Ok(file)
        };
        let file = begun().map_err(|error| path.io_failure("write", error))?;
        Ok(OpenPartFile { name, path, file, bytes: 0 })
    }

    fn close_part(&mut self) -> Result<(), Error> {
        let Some(OpenPartFile { name, path, file, .. }) = self.open.take() else { return Ok(()) };
        let sha256 = file
            .finish()
            .and_then(ChecksumWriter::finish)
            .map_err(|error| path.io_failure("write", error))?;
        self.written.push(PartChecksum { name, sha256 });
        Ok(())
    }

    /// Closes the last part; all parts are then durable.
    ///
    /// # Errors
    /// If the write fails.
    pub(crate) fn finish_parts(mut self) -> Result<Vec<PartChecksum>, Error> {
        self.close_part()?;
        Ok(self.written)
    }
}

/// Reads the entries of a backup, file by file.
pub(crate) struct BackupPartReader {
    /// The remaining files, in reverse order.
    files: Vec<BackupPath>,
    open: Option<(BackupPath, BufReader<GzipReader<BackupFileReader>>)>,
    last: Option<EntrySortKey>,
}

impl BackupPartReader {
    /// Reads these files, in their order.
    pub(crate) fn new(mut files: Vec<BackupPath>) -> Self {
        files.reverse();
        Self { files, open: None, last: None }
    }
}

pub(crate) fn corruption_error(path: &BackupPath, why: impl std::fmt::Display) -> Error {
    Error::Failed(format!("{} is damaged: {why}", path.display()))
}

fn open_part(path: &BackupPath) -> Result<BufReader<GzipReader<BackupFileReader>>, Error> {
    let file = BackupFileReader::open(path).map_err(|error| path.io_failure("read", error))?;
    let mut file = GzipReader::buffered(file);
    let mut head = [0; MAGIC.len()];
    file.read_exact(&mut head).map_err(|error| corruption_error(path, error))?;
    match head == *MAGIC {
        true => Ok(file),
        false if head.starts_with(b"flotilla backup ") => {
            Err(Error::Failed(format!("{} was written by a later build", path.display())))
        }
        false => Err(corruption_error(path, "it is not a backup file")),
    }
}

impl SortedEntrySource for BackupPartReader {
    type Held = KeyOrSequenceValue;

    fn next(&mut self) -> Result<Option<BackupEntryOrTombstone<KeyOrSequenceValue>>, Error> {
        loop {
            let (path, file) = match &mut self.open {
                Some(open) => open,
                None => {
                    let Some(path) = self.files.pop() else { return Ok(None) };
                    let file = open_part(&path)?;
                    self.open.insert((path, file))
                }
            };
            let entry: Option<BackupEntryOrTombstone<KeyOrSequenceValue>> =
                BackupEntryOrTombstone::read_entry(file).map_err(|why| corruption_error(path, why))?;
            let Some(entry) = entry else {
                self.open = None;
                continue;
            };
            if self.last.as_ref().is_some_and(|last| *last >= entry.place) {
                return Err(corruption_error(path, "its entries are out of order"));
            }
            self.last = Some(entry.place.clone());
            return Ok(Some(entry));
        }
    }
}
