//! Reads a blob from whichever nodes have intact copies of it.

use crate::blob::{Blob, CHUNK_BYTES, ChunkId};
use crate::format::{BLOCK_BYTES, SpaceIncarnation};
use crate::message::{ChunkError, Reply, Request};
use crate::node::{ChunkNode, DISK_TIMEOUT, PING_TIMEOUT};
use crate::pins::BlobPin;
use bytes::{Bytes, BytesMut};
use common::sort::SortIndirect;
use futures_util::stream::{self, BoxStream};
use futures_util::{StreamExt, TryStreamExt};
use proto::{Code, Error, NodeId};
use std::ops::Range;
use std::sync::Arc;

/// The bytes that one request reads. It divides the length of a chunk.
pub(crate) const PIECE_BYTES: u64 = 1 << 20;

/// The pieces that one reader has in flight.
pub(crate) const READAHEAD_PIECES: usize = 3;

/// Verified bytes of a chunk, and what its header says.
pub(crate) struct ChunkData {
    pub(crate) chunk_length: u32,
    pub(crate) space: SpaceIncarnation,
    pub(crate) bytes: Bytes,
}

/// The bytes of `range`, in pieces. The stream ends after its first error.
pub(crate) fn read_blob(
    node: Arc<ChunkNode>,
    blob: Blob,
    range: Range<u64>,
) -> BoxStream<'static, Result<Bytes, Error>> {
    if let Err(error) = check_range(blob, &range) {
        return stream::iter([Err(error)]).boxed();
    }
    let pin = node.pinned.pin(vec![blob.id]);
    let pieces =
        stream::iter(split(range, PIECE_BYTES)).map(move |piece| read_piece(node.clone(), blob, piece));
    let until_error = |(has_failed, _): &mut (bool, BlobPin), piece: Result<Bytes, Error>| {
        std::future::ready((!std::mem::replace(has_failed, piece.is_err())).then_some(piece))
    };
    pieces.buffered(READAHEAD_PIECES).scan((false, pin), until_error).boxed()
}

pub(crate) fn check_range(blob: Blob, range: &Range<u64>) -> Result<(), Error> {
    if range.start > range.end || range.end > blob.length {
        let why =
            format!("bytes {} to {} are not within a blob of {} bytes", range.start, range.end, blob.length);
        return Err(Error::new(Code::BadRequest, why));
    }
    Ok(())
}

/// Cuts `range` at the multiples of `step`.
fn split(range: Range<u64>, step: u64) -> impl Iterator<Item = Range<u64>> {
    let pieces = (range.start / step..range.end.div_ceil(step))
        .map(move |at| (at * step).max(range.start)..((at + 1) * step).min(range.end));
    pieces.filter(|piece| !piece.is_empty())
}

pub(crate) async fn read_piece(node: Arc<ChunkNode>, blob: Blob, piece: Range<u64>) -> Result<Bytes, Error> {
    let chunk = ChunkId { blob: blob.id, number: (piece.start / CHUNK_BYTES as u64) as u32 };
    let in_blob = blob.chunk_range(chunk.number);
    let sources = sources(&node, chunk).await?;
    let data =
        read_chunk(&node, &sources, chunk, piece.start - in_blob.start..piece.end - in_blob.start).await?;
    if u64::from(data.chunk_length) != in_blob.end - in_blob.start {
        return Err(Error::new(
            Code::Internal,
            format!("chunk {chunk} does not have the length that its blob implies"),
        ));
    }
    Ok(data.bytes)
}

/// All nodes, those most likely to answer quickly with a copy first. Draining and dead nodes come last.
pub(crate) async fn sources(node: &ChunkNode, chunk: ChunkId) -> Result<Vec<NodeId>, Error> {
    let placement = node.placement().await?;
    let is_target = placement.targets(chunk.slot()).contains(&node.id);
    let mut sources = placement.candidates(chunk.slot());
    sources.extend(
        node.membership()?.nodes.iter().map(|view| view.node).filter(|other| !placement.is_member(*other)),
    );
    sources
        .sort_indirect_by_key(|source| (node.peers.is_suspect(*source), !(is_target && *source == node.id)));
    Ok(sources)
}

/// Reads `range` of a chunk, cut to its length. If every copy is corrupt somewhere, it combines their intact blocks.
pub(crate) async fn read_chunk(
    node: &Arc<ChunkNode>,
    sources: &[NodeId],
    chunk: ChunkId,
    range: Range<u64>,
) -> Result<ChunkData, Error> {
    let failures = match read_from_any(node, sources, chunk, range.clone()).await {
        Ok(data) => return Ok(data),
        Err(failures) => failures,
    };
    if !failures.iter().any(|(_, error)| *error == ChunkError::Corrupt) {
        return Err(read_error(chunk, &failures));
    }
    let has_corrupt_copy = |source: &NodeId| failures.contains(&(*source, ChunkError::Corrupt));
    let holders: Vec<NodeId> = sources.iter().copied().filter(has_corrupt_copy).collect();
    let blocks = stream::iter(split(range, BLOCK_BYTES as u64))
        .then(|block| read_from_any(node, &holders, chunk, block));
    let blocks: Vec<ChunkData> = blocks.try_collect().await.map_err(|of_block| {
        // A holder that has fallen silent may have the block intact.
        let others = failures.iter().filter(|(source, _)| !holders.contains(source)).cloned();
        read_error(chunk, &Vec::from_iter(of_block.into_iter().chain(others)))
    })?;
    let bytes: BytesMut = blocks.iter().flat_map(|block| block.bytes.iter()).collect();
    let first = blocks.into_iter().next().ok_or_else(|| read_error(chunk, &failures))?;
    Ok(ChunkData { bytes: bytes.freeze(), ..first })
}

/// Asks each source in turn, with a short timeout; then again with a long one, which also finds a chunk that has just moved.
async fn read_from_any(
    node: &Arc<ChunkNode>,
    sources: &[NodeId],
    chunk: ChunkId,
    range: Range<u64>,
) -> Result<ChunkData, Vec<(NodeId, ChunkError)>> {
    let request = Request::Read { chunk, start: range.start as u32, end: range.end as u32 };
    let mut failures = Vec::new();
    for timeout in [PING_TIMEOUT, DISK_TIMEOUT] {
        failures.clear();
        for &source in sources {
            match node.call(source, &request, timeout).await {
                Ok((Reply::Data { chunk_length, space }, bytes))
                    if bytes.len() as u64
                        == range.end.min(chunk_length.into()).saturating_sub(range.start) =>
                {
                    return Ok(ChunkData { chunk_length, space, bytes });
                }
                Ok(_) => failures.push((source, ChunkError::unexpected_reply())),
                Err(error) => failures.push((source, error)),
            }
        }
    }
    Err(failures)
}

fn read_error(chunk: ChunkId, failures: &[(NodeId, ChunkError)]) -> Error {
    let is_lost =
        failures.iter().all(|(_, error)| matches!(error, ChunkError::Missing | ChunkError::Corrupt));
    let reasons: String = failures.iter().map(|(node, error)| format!("; {node}: {error}")).collect();
    match is_lost {
        true => Error::new(
            Code::Internal,
            format!("chunk {chunk} was deleted, or has lost every intact copy{reasons}"),
        ),
        false => {
            Error::new(Code::Unavailable, format!("no node with a copy of chunk {chunk} answers{reasons}"))
        }
    }
}
