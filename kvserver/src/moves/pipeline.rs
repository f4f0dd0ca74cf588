//! The chunks of a copy in flight from the source to the destination's log.
//!
//! ```text
//!   fetch ▶▶▶ (source emits, in order) ▶▶▶ propose ▶▶▶ (destination commits, in order) ▶ applied
//!   └──────────────────── at most WINDOW_PIECES and WINDOW_BYTES ────────────────────────┘
//! ```
//!
//! Keeps fetched and proposed chunks in order. Relies on the destination's machine to import chunks only consecutively:
//! after one that is rejected or lost in a leader change, all later ones are rejected and the window ends. Must never
//! request a chunk [`WINDOW_PIECES`] or more beyond the last known imported one: the source caches no more for retries.

use super::message::{PIECE_BYTES, WINDOW_PIECES};
use super::source_link::Piece;
use super::take;
use crate::replica::Replica;
use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use futures_util::stream::{FuturesOrdered, StreamExt};
use proto::{Epoch, MoveCommand, MoveStep, PieceContinuation, ShardCopyId, ShardId, ShardLifecycleResult};
use raftstore::ProposeError;
use std::sync::Arc;

/// The most bytes of chunks in flight. A move holds this much in memory at the destination's leader, and as much at the
/// source for retries. A record larger than a chunk travels alone, in addition to chunks fetched before its size was known.
const WINDOW_BYTES: u64 = WINDOW_PIECES * PIECE_BYTES as u64;

/// The most bytes of chunks that are proposed and not yet applied. Concurrent proposals may be batched into one log entry,
/// which locks the machine until all are applied.
const PROPOSED_BYTES_MAX: u64 = 256 << 10;

type Asking = BoxFuture<'static, Option<Piece>>;
type Taking = BoxFuture<'static, Taken>;

/// The result of proposing a chunk.
pub(super) struct Taken {
    pub(super) number: u64,
    pub(super) end: PieceContinuation,
    /// How many bytes were left at the source after it.
    pub(super) remaining: u64,
    pub(super) answer: Result<ShardLifecycleResult, ProposeError>,
    bytes: u64,
}

/// The next event of the pipeline.
pub(super) enum Arrival {
    /// The source's reply to the oldest pending fetch; `None` if it has lost the copy.
    Handed(Option<Piece>),
    /// The oldest pending proposal has completed.
    Taken(Taken),
}

/// See the [module](self).
pub(super) struct Pipeline {
    replica: Arc<Replica>,
    shard: ShardId,
    epoch: Epoch,
    copy: ShardCopyId,
    /// The next chunk to fetch.
    next: u64,
    asked: FuturesOrdered<Asking>,
    proposed: FuturesOrdered<Taking>,
    proposed_bytes: u64,
}

impl Pipeline {
    /// Creates a pipeline that starts at chunk `next`.
    pub(super) fn new(
        replica: Arc<Replica>,
        (shard, epoch): (ShardId, Epoch),
        copy: ShardCopyId,
        next: u64,
    ) -> Self {
        let (asked, proposed) = (FuturesOrdered::new(), FuturesOrdered::new());
        Self { replica, shard, epoch, copy, next, asked, proposed, proposed_bytes: 0 }
    }

    /// Whether nothing is in flight.
    pub(super) fn is_empty(&self) -> bool {
        self.asked.is_empty() && self.proposed.is_empty()
    }

    /// Whether the window allows another fetch and some of the `remaining` bytes are not yet requested. If the remainder is
    /// unknown, one fetch at a time.
    pub(super) fn has_room(&self, remaining: Option<u64>) -> bool {
        let (asked, proposed) = (self.asked.len() as u64, self.proposed.len() as u64);
        let asked_bytes = asked * u64::from(PIECE_BYTES);
        let fits = asked + proposed < WINDOW_PIECES && asked_bytes + self.proposed_bytes < WINDOW_BYTES;
        (asked == 0 || remaining.is_some_and(|remaining| asked_bytes < remaining)) && fits
    }

    /// Requests the next chunk.
    pub(super) fn ask(&mut self, asking: impl FnOnce(u64) -> Asking) {
        self.asked.push_back(asking(self.next));
        self.next += 1;
    }

    /// Whether another chunk may be proposed.
    fn may_propose(&self) -> bool {
        self.proposed_bytes < PROPOSED_BYTES_MAX
    }

    /// Proposes the latest received chunk, `number`, after all earlier ones.
    pub(super) fn propose(&mut self, number: u64, piece: Piece, end: PieceContinuation) {
        let (replica, shard, epoch, copy) = (self.replica.clone(), self.shard, self.epoch, self.copy);
        let Piece { bytes, remaining, .. } = piece;
        let length = bytes.len() as u64;
        let mut taking = async move {
            let step = MoveStep::ImportPiece { copy, number, end, bytes: &bytes };
            let answer = take(&replica, MoveCommand { shard, epoch, step }).await;
            Taken { number, end, remaining, answer, bytes: length }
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
    pub(super) fn end_asking(&mut self) {
        self.asked = FuturesOrdered::new();
    }

    /// Returns the next event; never resolves if nothing is in flight.
    pub(super) async fn next(&mut self) -> Arrival {
        let may_propose = self.may_propose();
        tokio::select! {
            biased;
            Some(taken) = self.proposed.next() => {
                self.proposed_bytes -= taken.bytes;
                Arrival::Taken(taken)
            }
            Some(piece) = self.asked.next(), if may_propose => Arrival::Handed(piece),
            else => std::future::pending().await,
        }
    }
}
