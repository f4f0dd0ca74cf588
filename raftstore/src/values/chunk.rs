//! A chunk of a copy whose missing values stay readable until it is sent.

use super::read::{PinnedValue, ValueReadError};
use bytes::Bytes;
use raftstore_machine::{PartialChunk, SnapshotChunkCodec};

/// A [`PartialChunk`] with the values of its gaps pinned; see [`Group::pin_chunk`](crate::Group::pin_chunk).
#[derive(Clone, Debug, Default)]
pub struct PinnedChunk {
    pub(crate) chunk: PartialChunk,
    pub(crate) values: Vec<PinnedValue>,
}

/// The whole chunk, given the `reads` of its gaps. Where the error `is_marked`, it has zeros and a marker.
pub(crate) fn fill_or_mark(
    chunk: &PartialChunk,
    reads: Vec<Result<Bytes, ValueReadError>>,
    is_marked: fn(&ValueReadError) -> bool,
    chunk_codec: SnapshotChunkCodec,
) -> Result<Vec<u8>, ValueReadError> {
    let mut values = Vec::new();
    let mut missing = Vec::new();
    for (read, (_, gap)) in reads.into_iter().zip(&chunk.gaps) {
        values.push(match read {
            Err(error) if is_marked(&error) => {
                missing.push(&gap.id);
                vec![0; gap.length()].into()
            }
            read => read?,
        });
    }
    let mut filled = chunk.fill(&values);
    missing.into_iter().for_each(|id| (chunk_codec.mark_missing)(&mut filled, id));
    Ok(filled)
}
