//! The chunks of a copy in flight from the source to the destination's log.
//!
//! ```text
//!   fetch ▶▶▶ (source emits, in order) ▶▶▶ propose ▶▶▶ (destination commits, in order) ▶ applied
//!   └──────────────────── at most WINDOW_CHUNKS and WINDOW_BYTES ────────────────────────┘
//! ```
//!
//! Keeps fetched and proposed chunks in order. Relies on the destination's machine to import chunks only consecutively:
//! after one that is rejected or lost in a leader change, all later ones are rejected and the window ends. Must never
//! request a chunk [`WINDOW_CHUNKS`] or more beyond the last known imported one: the source caches no more for retries.

use super::message::{CHUNK_BYTES, WINDOW_CHUNKS};
use super::proposal::propose_steps_in_term;
use super::source_client::FetchedChunk;
use crate::replica::Replica;
use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use futures_util::stream::{FuturesOrdered, StreamExt};
use proto::{AfterChunkAction, Epoch, MoveCommand, MoveStep, ShardCopyId, ShardId, ShardLifecycleResult};
use raftstore::ProposeError;
use std::sync::Arc;

/// The most bytes of chunks in flight. A move holds this much in memory at the destination's leader, and as much at the
/// source for retries. A record larger than a chunk travels alone, in addition to chunks fetched before its size was known.
const WINDOW_BYTES: u64 = WINDOW_CHUNKS * CHUNK_BYTES as u64;

/// The most bytes of chunks that are proposed and not yet applied. Concurrent proposals may be batched into one log entry,
/// which locks the machine until all are applied.
const PROPOSED_BYTES_MAX: u64 = 256 << 10;

type ChunkFetch = BoxFuture<'static, Option<FetchedChunk>>;
type ChunkProposal = BoxFuture<'static, ChunkProposalResult>;

/// The result of proposing a chunk.
pub(super) struct ChunkProposalResult {
    pub(super) number: u64,
    pub(super) end: AfterChunkAction,
    /// How many bytes were left at the source after it.
    pub(super) remaining: u64,
    pub(super) answer: Result<ShardLifecycleResult, ProposeError>,
    bytes: u64,
}

/// The next event of the pipeline.
pub(super) enum PipelineEvent {
    /// The source's reply to the oldest pending fetch; `None` if it has lost the copy.
    Fetched(Option<FetchedChunk>),
    /// The oldest pending proposal has completed.
    Applied(ChunkProposalResult),
}

/// See the [module](self).
pub(super) struct ChunkImportPipeline {
    replica: Arc<Replica>,
    /// The only term in which the chunks may enter the log.
    term: u64,
    shard: ShardId,
    epoch: Epoch,
    copy: ShardCopyId,
    /// The next chunk to fetch.
    next_event: u64,
    fetching: FuturesOrdered<ChunkFetch>,
    proposed: FuturesOrdered<ChunkProposal>,
    proposed_bytes: u64,
}

impl ChunkImportPipeline {
    /// Creates a pipeline that starts at chunk `next`.
    pub(super) fn new(
        replica: Arc<Replica>,
        term: u64,
        (shard, epoch): (ShardId, Epoch),
        copy: ShardCopyId,
        next: u64,
    ) -> Self {
        let (in_flight, proposed) = (FuturesOrdered::new(), FuturesOrdered::new());
        Self {
            replica,
            term,
            shard,
            epoch,
            copy,
            next_event: next,
            fetching: in_flight,
            proposed,
            proposed_bytes: 0,
        }
    }

    /// Whether nothing is in flight.
    pub(super) fn is_empty(&self) -> bool {
        self.fetching.is_empty() && self.proposed.is_empty()
    }

    /// Whether the window allows another fetch and some of the `remaining` bytes are not yet requested. If the remainder is
    /// unknown, one fetch at a time.
    pub(super) fn can_fetch(&self, remaining: Option<u64>) -> bool {
        let (fetching, proposed) = (self.fetching.len() as u64, self.proposed.len() as u64);
        let fetching_bytes = fetching * u64::from(CHUNK_BYTES);
        let fits = fetching + proposed < WINDOW_CHUNKS && fetching_bytes + self.proposed_bytes < WINDOW_BYTES;
        (fetching == 0 || remaining.is_some_and(|remaining| fetching_bytes < remaining)) && fits
    }

    /// Requests the next chunk.
    pub(super) fn request_next_chunk(&mut self, asking: impl FnOnce(u64) -> ChunkFetch) {
        self.fetching.push_back(asking(self.next_event));
        self.next_event += 1;
        debug_assert!(
            (self.fetching.len() + self.proposed.len()) as u64 <= WINDOW_CHUNKS,
            "no more chunks are in flight than the source caches"
        );
    }

    /// Whether another chunk may be proposed.
    fn may_propose(&self) -> bool {
        self.proposed_bytes < PROPOSED_BYTES_MAX
    }

    /// Proposes the latest received chunk, `number`, after all earlier ones.
    pub(super) fn propose_chunk(&mut self, number: u64, piece: FetchedChunk, end: AfterChunkAction) {
        let (replica, shard, epoch, copy) = (self.replica.clone(), self.shard, self.epoch, self.copy);
        // The machine can check neither of these. A panic here stops only the driver, before anything is logged.
        if end == AfterChunkAction::More {
            assert_eq!(
                number + 1 + self.fetching.len() as u64,
                self.next_event,
                "a chunk of {shard} is proposed under the number that it was fetched with"
            );
        } else {
            assert!(
                piece.remaining == 0 && piece.frozen == Some(epoch),
                "the last chunk of {shard} leaves nothing at a source that is frozen for this move"
            );
        }
        let FetchedChunk { bytes, remaining, .. } = piece;
        let (term, length) = (self.term, bytes.len() as u64);
        let mut taking = async move {
            let step = MoveStep::ImportPiece { copy, number, end, bytes: &bytes };
            let answer =
                propose_steps_in_term(&replica, term, vec![MoveCommand { shard, epoch, step }]).await;
            ChunkProposalResult { number, end, remaining, answer, bytes: length }
        }
        .boxed();
        self.proposed_bytes += length;
        // A command is queued when first polled; polling now keeps the chunks in order.
        match (&mut taking).now_or_never() {
            Some(taken) => self.proposed.push_back(async move { taken }.boxed()),
            None => self.proposed.push_back(taking),
        }
    }

    /// Cancels the fetches beyond the last chunk.
    pub(super) fn cancel_fetches(&mut self) {
        self.fetching = FuturesOrdered::new();
    }

    /// Returns the next event; never resolves if nothing is in flight.
    pub(super) async fn next_event(&mut self) -> PipelineEvent {
        let may_propose = self.may_propose();
        tokio::select! {
            biased;
            Some(taken) = self.proposed.next() => {
                self.proposed_bytes -= taken.bytes;
                PipelineEvent::Applied(taken)
            }
            Some(piece) = self.fetching.next(), if may_propose => PipelineEvent::Fetched(piece),
            else => std::future::pending().await,
        }
    }
}
