//! A chunk of a copy whose missing values stay readable until it is sent.

use super::read::PinnedValue;
use raftstore_machine::PartialChunk;

/// A [`PartialChunk`] with the values of its gaps pinned; see [`Group::pin_chunk`](crate::Group::pin_chunk).
#[derive(Clone, Debug, Default)]
pub struct PinnedChunk {
    pub(crate) chunk: PartialChunk,
    pub(crate) values: Vec<PinnedValue>,
}
