//! Restores this node's copy of one chunk from the other nodes.

use crate::blob::{CHUNK_BYTES, ChunkId};
use crate::format::ChunkHeader;
use crate::losses;
use crate::message::ChunkError;
use crate::node::ChunkNode;
use crate::reader::{read_chunk, sources};
use crate::store::CHUNK_FILE_BYTES_MAX;
use proto::Code;
use std::sync::Arc;

/// How a fetch has ended. Neither outcome calls for another attempt.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum FetchOutcome {
    Stored,
    /// No node has an intact copy, and that is recorded.
    Lost,
}

pub(crate) async fn fetch_chunk(node: &Arc<ChunkNode>, chunk: ChunkId) -> Result<FetchOutcome, ChunkError> {
    node.store.measure_free_bytes().await?;
    if node.store.free_bytes() < CHUNK_FILE_BYTES_MAX {
        return Err(ChunkError::Full);
    }
    // The data, and its copy in the file.
    let _memory = node.memory.maintenance.reserve_without_deadline(2 * CHUNK_BYTES..=2 * CHUNK_BYTES).await;
    let mut sources = sources(node, chunk).await?;
    // A corrupt copy may have the only intact copy of some block.
    sources.retain(|source| *source != node.id || node.store.is_corrupt(chunk));
    let data = match read_chunk(node, &sources, chunk, 0..CHUNK_BYTES as u64).await {
        Err(error) if error.code == Code::Internal => {
            return losses::record(node, chunk.slot(), &[chunk]).await.map(|_| FetchOutcome::Lost);
        }
        read => read?,
    };
    node.repair_limiter.acquire(data.bytes.len() as u64).await;
    let header = ChunkHeader::new(chunk, data.space, &data.bytes).encode();
    node.store.write(chunk, [&header[..], &data.bytes].concat().into()).await?;
    let mut counters = node.counters.lock();
    counters.repaired_chunks += 1;
    counters.repaired_bytes += data.bytes.len() as u64;
    Ok(FetchOutcome::Stored)
}
