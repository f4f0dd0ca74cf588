//! What a node reports about its chunks.

use bincode::{Decode, Encode};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// The state of one node's chunk storage. All figures are 0 until the cluster stores its first chunk.
#[derive(Clone, Debug, Default, PartialEq, Eq, Encode, Decode, Serialize, Deserialize, JsonSchema)]
#[non_exhaustive]
pub struct ChunkStatus {
    /// The chunks on its disk.
    pub chunks: u64,
    /// Their size in bytes.
    pub bytes: u64,
    /// The bytes that it would still accept.
    pub free_bytes: u64,
    /// The chunks that it has found missing or corrupt and has yet to fetch.
    pub missing_chunks: u64,
    /// The chunks that it deletes once the nodes that should hold them do.
    pub surplus_chunks: u64,
    /// The slots, out of 256, that it has yet to check or repair.
    pub unchecked_slots: u64,
    /// The chunks that it has fetched since it started.
    pub repaired_chunks: u64,
    /// Their size in bytes.
    pub repaired_bytes: u64,
    /// The corrupt copies that it has found on its disk since it started.
    pub corrupt_chunks: u64,
    /// The unreferenced chunks that it has deleted since it started.
    pub collected_chunks: u64,
    /// The bytes that its scrub has verified since it started.
    pub scrubbed_bytes: u64,
    /// The version of the placement that it follows.
    pub generation: u64,
}
