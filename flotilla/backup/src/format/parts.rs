//! A backup's data files: sorted entries in gzip parts.
//!
//! ```text
//! part-00001.gz: "flotilla backup 1\n", then each entry behind its length as u32 little-endian
//! ```
//!
//! Sort keys must be strictly increasing: merging relies on it.

use super::gzip::{GzipReader, ParallelGzipWriter};
use super::merge::SortedEntrySource;
use super::read_ahead::ReadAheadReader;
pub(crate) use super::rolling_files::FileChecksum;
use super::rolling_files::{FILE_BYTES, RollingFileFormat, RollingFileWriter};
use crate::error::{Error, Result};
use crate::store::path::BackupPath;
use crate::store::stream::{BackupFileReader, ChecksumWriter};
use key_files::backup_entry::{BackupEntryOrTombstone, EntrySortKey, KeyOrSequenceValue};
use std::collections::VecDeque;
use std::io::{self, Read, Write};

/// The header of each part; its last digit is the format version.
const MAGIC: &[u8; 18] = b"flotilla backup 1\n";

/// How many parts a reader that reads ahead has open. Each buffers that fraction of a part, which keeps all their threads busy.
const READ_AHEAD_PARTS: usize = 2;

pub(crate) fn file_names(files: &[FileChecksum]) -> Vec<String> {
    files.iter().map(|file| file.name.clone()).collect()
}

/// Writes entries to files in a folder.
pub(crate) type BackupPartWriter = RollingFileWriter<ParallelGzipWriter<ChecksumWriter>>;

impl RollingFileFormat for ParallelGzipWriter<ChecksumWriter> {
    fn name(number: usize) -> String {
        format!("part-{number:05}.gz")
    }

    fn begin(file: ChecksumWriter) -> io::Result<Self> {
        let mut file = Self::new(file)?;
        file.write_all(MAGIC).map(|()| file)
    }

    fn end(self) -> io::Result<ChecksumWriter> {
        self.finish()
    }
}

impl BackupPartWriter {
    pub(crate) fn append_entry(&mut self, entry: &BackupEntryOrTombstone<KeyOrSequenceValue>) -> Result<()> {
        self.append(|file| entry.write_entry(file))
    }
}

/// Reads the entries of a backup, file by file.
pub(crate) struct BackupPartReader {
    /// The remaining files, in reverse order.
    files: Vec<BackupPath>,
    open: VecDeque<(BackupPath, Box<dyn Read + Send>)>,
    reads_ahead: bool,
    last: Option<EntrySortKey>,
}

impl BackupPartReader {
    /// Reads these files, in their order.
    pub(crate) fn new(folder: &BackupPath, names: &[String]) -> Self {
        let files = names.iter().rev().map(|name| folder.join(name)).collect();
        Self { files, open: VecDeque::new(), reads_ahead: false, last: None }
    }

    /// Decompresses on other threads, for a part's size in memory.
    pub(crate) fn enable_read_ahead(&mut self) {
        self.reads_ahead = true;
    }

    fn open_next_parts(&mut self) -> Result<()> {
        let open_max = if self.reads_ahead { READ_AHEAD_PARTS } else { 1 };
        while self.open.len() < open_max
            && let Some(path) = self.files.pop()
        {
            let mut file = open_part(&path)?;
            if self.reads_ahead {
                let ahead = ReadAheadReader::start(file, FILE_BYTES as usize / READ_AHEAD_PARTS);
                file = Box::new(ahead.map_err(path.cannot("read"))?);
            }
            self.open.push_back((path, file));
        }
        Ok(())
    }
}

pub(crate) fn corruption_error(path: &BackupPath, why: impl std::fmt::Display) -> Error {
    Error::Failed(format!("{} is damaged: {why}", path.display()))
}

fn open_part(path: &BackupPath) -> Result<Box<dyn Read + Send>> {
    let file = BackupFileReader::open(path).map_err(path.cannot("read"))?;
    let mut file = GzipReader::buffered(file);
    let mut head = [0; MAGIC.len()];
    file.read_exact(&mut head).map_err(|error| corruption_error(path, error))?;
    match head == *MAGIC {
        true => Ok(Box::new(file)),
        false if head.starts_with(b"flotilla backup ") => {
            Err(Error::Failed(format!("{} was written by a later build", path.display())))
        }
        false => Err(corruption_error(path, "it is not a backup file")),
    }
}

impl SortedEntrySource for BackupPartReader {
    type Held = KeyOrSequenceValue;

    fn next(&mut self) -> Result<Option<BackupEntryOrTombstone<KeyOrSequenceValue>>> {
        loop {
            self.open_next_parts()?;
            let Some((path, file)) = self.open.front_mut() else { return Ok(None) };
            let entry =
                BackupEntryOrTombstone::read_entry(file).map_err(|why| corruption_error(path, why))?;
            let Some(entry) = entry else {
                self.open.pop_front();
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

#[cfg(test)]
mod tests {
    use super::*;

    /// Parts that are read ahead keep their order, and one that is cut off fails by name.
    #[test]
    fn reading_ahead_keeps_order_and_errors() {
        let directory = tempfile::tempdir().unwrap();
        let folder = BackupPath::from(directory.path());
        let mut writer = BackupPartWriter::new(&folder);
        for shard in 0..5 {
            let place = EntrySortKey { shard, ..EntrySortKey::default() };
            writer.append_entry(&BackupEntryOrTombstone { place, held: None }).unwrap();
            writer.close_file().unwrap();
        }
        let names = file_names(&writer.finish_files().unwrap());
        let read_shards = || -> Result<Vec<u32>> {
            let mut reader = BackupPartReader::new(&folder, &names);
            reader.enable_read_ahead();
            std::iter::from_fn(|| reader.next().transpose())
                .map(|entry| entry.map(|it| it.place.shard))
                .collect()
        };
        assert_eq!(read_shards().unwrap(), [0, 1, 2, 3, 4]);
        let bytes = std::fs::read(directory.path().join(&names[3])).unwrap();
        std::fs::write(directory.path().join(&names[3]), &bytes[..bytes.len() - 1]).unwrap();
        assert!(read_shards().unwrap_err().to_string().contains("part-00004.gz is damaged"));
    }
}
