//! No header says how far a batch expands. A caller therefore reserves memory for a guess, and doubles it until the batch fits.

use super::RecordBatch;
use crate::compression::DECOMPRESSED_BYTES_MAX;
use crate::error::BatchError;
use crate::header::HEADER_BYTES;

/// The first guess, which suits most batches.
const RATIO: usize = 8;
const BYTES_MIN: usize = 64 << 10;

/// The size up to which one attempt decompresses a batch.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct ExpansionLimit(usize);

impl Default for ExpansionLimit {
    fn default() -> Self {
        Self(BYTES_MIN)
    }
}

impl ExpansionLimit {
    /// The first guess for batches that are decompressed one after another.
    pub fn for_batches<'a>(batches: impl IntoIterator<Item = &'a RecordBatch>) -> Self {
        let sizes = batches.into_iter().filter(|batch| batch.is_compressed()).map(|batch| batch.bytes.len());
        Self(sizes.max().unwrap_or(0).saturating_mul(RATIO).clamp(BYTES_MIN, DECOMPRESSED_BYTES_MAX))
    }

    /// The limit for the attempt after one that failed with `error`.
    ///
    /// # Errors
    /// `error`, if no higher limit helps.
    pub fn raise_after(self, error: BatchError) -> Result<Self, BatchError> {
        match error {
            BatchError::TooLarge(_) if self.0 < DECOMPRESSED_BYTES_MAX => {
                Ok(Self(DECOMPRESSED_BYTES_MAX.min(2 * self.0)))
            }
            error => Err(error),
        }
    }

    /// The limit in bytes.
    pub fn bytes(self) -> usize {
        self.0
    }

    /// The memory that decompressing `batch` takes at most, with its codec's buffers.
    pub fn memory_bytes(self, batch: &RecordBatch) -> usize {
        batch.compression().map_or(0, |codec| codec.memory_bytes(&batch.bytes[HEADER_BYTES..], self.0))
    }
}
