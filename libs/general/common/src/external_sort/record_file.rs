//! Unnamed temporary files of records. Any number of runs and readers share one descriptor.

use std::fmt;
use std::fs::File;
use std::io::{self, BufRead, BufReader, BufWriter, Read, Write};
use std::ops::Range;
use std::os::unix::fs::FileExt;
use std::path::Path;
use std::sync::Arc;

const WRITE_BYTES: usize = 128 << 10;
const READ_BYTES: usize = 8 << 10;

/// A key and its value.
pub type KeyedRecord = (Vec<u8>, Vec<u8>);

/// A temporary file cannot be created, written or read.
#[derive(Debug)]
pub struct TemporaryFileError {
    folder: Arc<Path>,
    cause: io::Error,
}

impl TemporaryFileError {
    fn in_folder(folder: &Arc<Path>) -> impl Fn(io::Error) -> Self {
        |cause| Self { folder: folder.clone(), cause }
    }
}

impl fmt::Display for TemporaryFileError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "cannot use a temporary file in {}: {}", self.folder.display(), self.cause)
    }
}

impl std::error::Error for TemporaryFileError {}

impl From<TemporaryFileError> for io::Error {
    fn from(error: TemporaryFileError) -> Self {
        Self::new(error.cause.kind(), error)
    }
}

/// Appends to a temporary file. Each method fails if the disk does.
#[derive(Debug)]
pub struct RecordWriter {
    file: BufWriter<Arc<File>>,
    folder: Arc<Path>,
    /// The bytes since the last finished run.
    open_run: Range<u64>,
}

impl RecordWriter {
    /// Creates the file in `folder`.
    pub fn new(folder: &Path) -> Result<Self, TemporaryFileError> {
        let folder = Arc::from(folder);
        let file = tempfile::tempfile_in(&folder).map_err(TemporaryFileError::in_folder(&folder))?;
        Ok(Self { file: BufWriter::with_capacity(WRITE_BYTES, Arc::new(file)), folder, open_run: 0..0 })
    }

    /// The offset of the next write.
    pub fn offset(&self) -> u64 {
        self.open_run.end
    }

    /// Appends bytes without their length, for [`RecordRun::read_bytes`].
    pub fn append_bytes(&mut self, bytes: &[u8]) -> Result<(), TemporaryFileError> {
        self.open_run.end += bytes.len() as u64;
        self.file.write_all(bytes).map_err(TemporaryFileError::in_folder(&self.folder))
    }

    /// Appends a record, for a [`RecordReader`].
    pub fn append_record(&mut self, key: &[u8], value: &[u8]) -> Result<(), TemporaryFileError> {
        for field in [key, value] {
            let length = u32::try_from(field.len()).map_err(io::Error::other);
            self.append_bytes(&length.map_err(TemporaryFileError::in_folder(&self.folder))?.to_le_bytes())?;
            self.append_bytes(field)?;
        }
        Ok(())
    }

    /// Returns what was appended since the last call.
    pub fn finish_run(&mut self) -> Result<RecordRun, TemporaryFileError> {
        self.file.flush().map_err(TemporaryFileError::in_folder(&self.folder))?;
        let range = self.open_run.clone();
        self.open_run.start = range.end;
        Ok(RecordRun { file: self.file.get_ref().clone(), folder: self.folder.clone(), range })
    }
}

/// A finished range of a temporary file.
#[derive(Clone, Debug)]
pub struct RecordRun {
    file: Arc<File>,
    folder: Arc<Path>,
    range: Range<u64>,
}

impl RecordRun {
    /// Reads from its first record.
    pub fn read_records(&self) -> RecordReader {
        self.read_with_buffer(READ_BYTES)
    }

    /// A record must begin at this offset of the file.
    pub fn read_records_from(&self, offset: u64) -> RecordReader {
        RecordReader(BufReader::with_capacity(
            READ_BYTES,
            Self { range: offset..self.range.end, ..self.clone() },
        ))
    }

    /// Reads what [`RecordWriter::append_bytes`] has written at this offset of the file.
    pub fn read_bytes(&self, offset: u64, length: usize) -> Result<Vec<u8>, TemporaryFileError> {
        let mut bytes = vec![0; length];
        self.file.read_exact_at(&mut bytes, offset).map_err(TemporaryFileError::in_folder(&self.folder))?;
        Ok(bytes)
    }

    pub(super) fn read_with_buffer(&self, buffer_bytes_max: usize) -> RecordReader {
        // An empty buffer would look like the run's end.
        RecordReader(BufReader::with_capacity(buffer_bytes_max.clamp(1, READ_BYTES), self.clone()))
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
#[derive(Debug)]
pub struct RecordReader(BufReader<RecordRun>);

impl RecordReader {
    /// `None` after the last.
    pub fn next_record(&mut self) -> Result<Option<KeyedRecord>, TemporaryFileError> {
        let Some(key) = self.next_key()? else { return Ok(None) };
        Ok(Some((key, self.read_field()?)))
    }

    /// The next field is then that key's value.
    pub(super) fn next_key(&mut self) -> Result<Option<Vec<u8>>, TemporaryFileError> {
        let has_ended = self.0.fill_buf().map(<[u8]>::is_empty).map_err(|cause| self.failure(cause))?;
        if has_ended { Ok(None) } else { self.read_field().map(Some) }
    }

    pub(super) fn read_field(&mut self) -> Result<Vec<u8>, TemporaryFileError> {
        let mut length = [0; 4];
        self.0.read_exact(&mut length).map_err(|cause| self.failure(cause))?;
        let mut field = vec![0; u32::from_le_bytes(length) as usize];
        self.0.read_exact(&mut field).map_err(|cause| self.failure(cause))?;
        Ok(field)
    }

    fn failure(&self, cause: io::Error) -> TemporaryFileError {
        TemporaryFileError { folder: self.0.get_ref().folder.clone(), cause }
    }
}
