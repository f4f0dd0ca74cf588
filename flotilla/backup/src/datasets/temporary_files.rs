//! The temporary files of views and comparisons: where they go, and how values are encoded in them.

use crate::error::{Error, Result};
use bincode::{Decode, Encode};
use common::external_sort::{RecordSorter, RecordWriter, TemporaryFileError};
use tempfile::env::temp_dir;

/// The memory of a sorter's buffer, and that of a table's index. Tests reach all limits with few records.
pub(super) const MEMORY_BYTES_MAX: usize = if cfg!(test) { 2 << 10 } else { 16 << 20 };

pub(super) fn new_sorter() -> RecordSorter {
    RecordSorter::new(&temp_dir(), MEMORY_BYTES_MAX)
}

pub(super) fn create_record_file() -> Result<RecordWriter> {
    Ok(RecordWriter::new(&temp_dir())?)
}

/// Unlike `proto::encode`, it has no size limit: an item may name any number of blobs.
pub(super) fn encode_value(value: &impl Encode) -> Result<Vec<u8>> {
    bincode::encode_to_vec(value, bincode::config::standard()).map_err(Error::from_error)
}

pub(super) fn decode_value<T: Decode<()>>(bytes: &[u8]) -> Result<T> {
    let (value, _) = bincode::decode_from_slice(bytes, bincode::config::standard())
        .map_err(|error| Error::Failed(format!("a temporary file is damaged: {error}")))?;
    Ok(value)
}

impl From<TemporaryFileError> for Error {
    fn from(error: TemporaryFileError) -> Self {
        Self::Failed(format!("{error}; TMPDIR chooses another folder"))
    }
}
