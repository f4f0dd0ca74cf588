//! Unnamed temporary files of records. Any number of runs and readers share one descriptor.

use crate::error::{Error, Result};
use crate::format::merge::SortedEntrySource;
use bincode::{Decode, Encode};
use key_files::backup_entry::{BackupEntryOrTombstone, EntrySortKey};
use std::fmt::Display;
use std::fs::File;
use std::io::{self, BufRead, BufReader, BufWriter, Read, Write};
use std::ops::Range;
use std::os::unix::fs::FileExt;
use std::sync::Arc;

const WRITE_BYTES: usize = 128 << 10;

/// A key and its value.
pub(super) type KeyedRecord = (Vec<u8>, Vec<u8>);

/// Appends to a temporary file.
pub(super) struct RecordWriter {
    file: BufWriter<Arc<File>>,
    /// The bytes since the last finished run.
    open_run: Range<u64>,
}

impl RecordWriter {
    pub(super) fn new() -> Result<Self> {
        let file = Arc::new(tempfile::tempfile().map_err(temporary_file_failure)?);
        Ok(Self { file: BufWriter::with_capacity(WRITE_BYTES, file), open_run: 0..0 })
    }

    /// The offset of the next write.
    pub(super) fn offset(&self) -> u64 {
        self.open_run.end
    }

    /// Appends bytes without their length, for [`RecordRun::read_bytes`].
    pub(super) fn append_bytes(&mut self, bytes: &[u8]) -> Result<()> {
        self.open_run.end += bytes.len() as u64;
        self.file.write_all(bytes).map_err(temporary_file_failure)
    }

    pub(super) fn append_record(&mut self, key: &[u8], value: &[u8]) -> Result<()> {
        for field in [key, value] {
            self.append_bytes(&u32::try_from(field.len()).map_err(temporary_file_failure)?.to_le_bytes())?;
            self.append_bytes(field)?;
        }
        Ok(())
    }

    /// Returns what was appended since the last call.
    pub(super) fn finish_run(&mut self) -> Result<RecordRun> {
        self.file.flush().map_err(temporary_file_failure)?;
        let range = self.open_run.clone();
        self.open_run.start = range.end;
        Ok(RecordRun { file: self.file.get_ref().clone(), range })
    }
}

/// A finished range of a temporary file.
pub(super) struct RecordRun {
    file: Arc<File>,
    range: Range<u64>,
}

impl RecordRun {
    pub(super) fn read_records(&self) -> RecordReader {
        self.read_records_from(self.range.start)
    }

    /// A record must begin at this offset of the file.
    pub(super) fn read_records_from(&self, offset: u64) -> RecordReader {
        RecordReader(BufReader::new(Self { file: self.file.clone(), range: offset..self.range.end }))
    }

    pub(super) fn read_bytes(&self, offset: u64, length: usize) -> Result<Vec<u8>> {
        let mut bytes = vec![0; length];
        self.file.read_exact_at(&mut bytes, offset).map_err(temporary_file_failure)?;
        Ok(bytes)
    }
}

impl Read for RecordRun {
    fn read(&mut self, into: &mut [u8]) -> io::Result<usize> {
        let length = (self.range.end - self.range.start).min(into.len() as u64) as usize;
        self.file.read_exact_at(&mut into[..length], self.range.start)?;
        self.range.start += length as u64;
        Ok(length)
    }
}

/// Reads records in the order in which they were appended.
pub(super) struct RecordReader(BufReader<RecordRun>);

impl RecordReader {
    pub(super) fn next_record(&mut self) -> Result<Option<KeyedRecord>> {
        if self.0.fill_buf().map_err(temporary_file_failure)?.is_empty() {
            return Ok(None);
        }
        Ok(Some((self.read_field()?, self.read_field()?)))
    }

    fn read_field(&mut self) -> Result<Vec<u8>> {
        let mut length = [0; 4];
        self.0.read_exact(&mut length).map_err(temporary_file_failure)?;
        let mut field = vec![0; u32::from_le_bytes(length) as usize];
        self.0.read_exact(&mut field).map_err(temporary_file_failure)?;
        Ok(field)
    }
}

impl SortedEntrySource for RecordReader {
    type Held = Vec<u8>;

    fn next(&mut self) -> Result<Option<BackupEntryOrTombstone<Vec<u8>>>> {
        Ok(self.next_record()?.map(|(key, value)| BackupEntryOrTombstone {
            place: EntrySortKey { key, ..EntrySortKey::default() },
            held: Some(value),
        }))
    }
}

/// Unlike `proto::encode`, it has no size limit: an item may name any number of blobs.
pub(super) fn encode_value(value: &impl Encode) -> Result<Vec<u8>> {
    bincode::encode_to_vec(value, bincode::config::standard()).map_err(temporary_file_failure)
}

pub(super) fn decode_value<T: Decode<()>>(bytes: &[u8]) -> Result<T> {
    Ok(bincode::decode_from_slice(bytes, bincode::config::standard()).map_err(temporary_file_failure)?.0)
}

fn temporary_file_failure(error: impl Display) -> Error {
    let why = format!("{error}; TMPDIR chooses another folder");
    Error::on_path("use a temporary file in", &tempfile::env::temp_dir(), why)
}
