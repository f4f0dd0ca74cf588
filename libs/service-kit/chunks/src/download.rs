//! Reads blobs at the pace of a client.
//!
//! A download reserves one block when it begins. That suffices to finish, so it never waits for the budget again. It reads ahead
//! only with spare memory, and only as far as its client is fast. Each piece keeps its memory counted until it is dropped.

use crate::blob::{Blob, CHUNK_BYTES};
use crate::format::BLOCK_BYTES;
use crate::memory::attach;
use crate::node::ChunkNode;
use crate::pins::BlobPin;
use crate::reader::{PIECE_BYTES, READAHEAD_PIECES, check_range, read_piece};
use access::{MemoryAccount, Reservation};
use bytes::Bytes;
use futures_util::StreamExt;
use futures_util::stream::{self, BoxStream};
use proto::{Code, Error};
use std::collections::VecDeque;
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::Mutex;
use tokio::task::JoinHandle;
use tokio::time::Instant;

const BLOCK: u64 = BLOCK_BYTES as u64;

/// The memory of one range of a blob, with its pin.
const RANGE_COST_BYTES: usize = 128;

/// A piece is what the client takes in this time.
const PIECE_TIME: Duration = Duration::from_millis(100);

/// The rate is measured over about this many bytes. Socket buffers take a few MiB at once from the slowest client.
const RATE_WINDOW_BYTES: u64 = 8 << 20;

struct Download {
    node: Arc<ChunkNode>,
    /// What no read has begun for. No range is empty.
    unread: VecDeque<(Blob, Range<u64>)>,
    /// Tasks, because a call that nobody polls while the client stalls would keep its place on the lane.
    reads: VecDeque<JoinHandle<Result<Bytes, Error>>>,
    /// Locked by the piece that uses it.
    own_block: Arc<Mutex<Reservation>>,
    rate: ClientRate,
    yielded_at: Option<Instant>,
    _pin: BlobPin,
}

/// How many bytes the client has taken lately, and how long the download has waited for it.
#[derive(Default)]
struct ClientRate {
    bytes: u64,
    waited: Duration,
}

pub(crate) async fn start(
    node: Arc<ChunkNode>,
    mut ranges: Vec<(Blob, Range<u64>)>,
    account: &MemoryAccount,
) -> Result<BoxStream<'static, Result<Bytes, Error>>, Error> {
    ranges.iter().try_for_each(|(blob, range)| check_range(*blob, range))?;
    ranges.retain(|(_, range)| !range.is_empty());
    let download = Download {
        _pin: node.pinned.pin(ranges.iter().map(|(blob, _)| blob.id).collect()),
        own_block: Arc::new(Mutex::new(
            account.reserve(BLOCK_BYTES + ranges.len() * RANGE_COST_BYTES).await?,
        )),
        node,
        unread: ranges.into(),
        reads: VecDeque::new(),
        rate: ClientRate::default(),
        yielded_at: None,
    };
    let next = |mut download: Download| async move {
        Ok(download.next_piece().await?.map(|piece| (piece, download)))
    };
    Ok(stream::try_unfold(download, next).boxed())
}

impl Download {
    async fn next_piece(&mut self) -> Result<Option<Bytes>, Error> {
        self.rate.waited += self.yielded_at.map_or(Duration::ZERO, |at| at.elapsed());
        while self.reads.len() < READAHEAD_PIECES
            && let Some(read) = self.start_read_ahead()
        {
            self.reads.push_back(read);
        }
        let read = if let Some(read) = self.reads.pop_front() {
            read
        } else if let Some((blob, range)) = self.take_range(BLOCK) {
            let began = Instant::now();
            let block = self.own_block.clone().lock_owned().await;
            self.rate.waited += began.elapsed();
            self.spawn_read(blob, range, Box::new(block))
        } else {
            return Ok(None);
        };
        let piece = read.await.map_err(|_| Error::new(Code::Unavailable, "the node is stopping"))??;
        self.rate.record(piece.len() as u64);
        self.yielded_at = Some(Instant::now());
        Ok(Some(piece))
    }

    /// `None` unless more than a block is left, useful and spare.
    fn start_read_ahead(&mut self) -> Option<JoinHandle<Result<Bytes, Error>>> {
        let piece = first_piece(&self.unread.front()?.1, self.rate.piece_bytes());
        let in_memory = (piece.end.div_ceil(BLOCK) - piece.start / BLOCK) * BLOCK;
        let permit = self.node.memory.try_reserve_read_ahead(2 * BLOCK_BYTES..=in_memory as usize)?;
        let (blob, range) = self.take_range(permit.bytes() as u64)?;
        // The own block stays reserved after the last piece, so that a client that stalls on it can be evicted.
        Some(self.spawn_read(blob, range, Box::new((permit, self.own_block.clone()))))
    }

    fn spawn_read(
        &self,
        blob: Blob,
        range: Range<u64>,
        memory: Box<dyn Send>,
    ) -> JoinHandle<Result<Bytes, Error>> {
        let (node, bytes) = (self.node.clone(), range.end - range.start);
        common::task::spawn(async move {
            let piece =
                node.download_window.run(bytes, Box::pin(read_piece(node.clone(), blob, range))).await?;
            Ok(attach(piece, memory))
        })
    }

    fn take_range(&mut self, memory_bytes: u64) -> Option<(Blob, Range<u64>)> {
        let (blob, range) = self.unread.pop_front()?;
        let piece = first_piece(&range, memory_bytes);
        if piece.end < range.end {
            self.unread.push_front((blob, piece.end..range.end));
        }
        Some((blob, piece))
    }
}

/// The longest start of `range` that lies in one chunk, and whose blocks fit into `memory_bytes`.
fn first_piece(range: &Range<u64>, memory_bytes: u64) -> Range<u64> {
    let blocks_end = (range.start / BLOCK + memory_bytes / BLOCK) * BLOCK;
    range.start..range.end.min(blocks_end).min((range.start + 1).next_multiple_of(CHUNK_BYTES as u64))
}

impl ClientRate {
    fn record(&mut self, bytes: u64) {
        self.bytes += bytes;
        if self.bytes > RATE_WINDOW_BYTES {
            self.bytes /= 2;
            self.waited /= 2;
        }
    }

    fn piece_bytes(&self) -> u64 {
        let in_time =
            (self.bytes * PIECE_TIME.as_millis() as u64).checked_div(self.waited.as_millis() as u64);
        in_time.map_or(PIECE_BYTES, |bytes| bytes.clamp(BLOCK, PIECE_BYTES))
    }
}
