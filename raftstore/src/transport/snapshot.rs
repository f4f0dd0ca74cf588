//! The sending side of a snapshot: chunks go over the bulk lane, at most a window in flight, each acknowledged once the
//! receiver has taken it. While the receiver installs, it sends periodic progress frames: installing a gibibyte may take
//! longer than any silence timeout.

use super::config::TransportConfig;
use super::frame::{FrameKind, HEADER, ReceivedFrame, encode_frame};
use super::message::{decode_progress_counter, decode_vote_payload, encode_snapshot_begin};
use super::queue::{LaneCallQueue, StreamCallHandle};
use super::rpc_error::{decode_failure_reason, rpc_error, rpc_rejected_error};
use crate::types::{SnapshotMeta, SnapshotResponse, TypeConfig, Vote};
use bytes::{BufMut, Bytes};
use futures_util::future::BoxFuture;
use openraft::StorageError;
use openraft::errors::{ErrorSource, NetworkError, RPCError, StreamingError};
use openraft::type_config::alias::ErrorSourceOf;
use proto::GroupId;
use std::io;
use std::sync::Arc;
use tokio::sync::Semaphore;

/// A source of a snapshot's chunks.
pub(crate) trait SnapshotChunkSource: Send + Sync + 'static {
    /// Starts reading from the first chunk.
    fn chunk_reader(&self) -> Box<dyn SnapshotChunkReader>;
}

/// Reads a snapshot.
pub(crate) trait SnapshotChunkReader: Send {
    /// The next chunk, `None` after the last.
    fn next(&mut self) -> BoxFuture<'_, io::Result<Option<Bytes>>>;

    /// Resolves once the snapshot must not be read any further: its sender needs the space for another.
    fn wait_for_withdrawal(&self) -> BoxFuture<'static, ()>;
}

/// Why a [`SnapshotChunkReader`] cannot go on, although a later snapshot will be readable. Any other error stops the node.
#[derive(Debug, thiserror::Error)]
#[error("the snapshot cannot be sent yet: {0}")]
pub(crate) struct SnapshotUnavailable(pub(crate) String);

type TransferResult<T> = Result<T, StreamingError<TypeConfig>>;

/// A transfer's dependencies other than the snapshot.
pub(crate) struct SnapshotSendContext {
    pub(crate) queue: Arc<LaneCallQueue>,
    pub(crate) group: GroupId,
    pub(crate) config: Arc<TransportConfig>,
    /// Bounds the transfers to one peer.
    pub(crate) slots: Arc<Semaphore>,
}

/// A transfer in progress.
struct SnapshotSender {
    transfer: SnapshotSendContext,
    call: StreamCallHandle,
    sent_bytes: u64,
    acked_bytes: u64,
}

impl SnapshotSendContext {
    /// Sends the snapshot and waits until it is installed or refused. Dropping the future ends it at the
    /// receiver too.
    ///
    /// # Errors
    /// openraft's, by what it does next: a snapshot that cannot be read stops the node, the rest is tried again
    /// from the start.
    pub(crate) async fn send_snapshot(
        self,
        vote: &Vote,
        meta: &SnapshotMeta,
        pieces: Box<dyn SnapshotChunkReader>,
    ) -> TransferResult<SnapshotResponse> {
        let mut withdrawn = pieces.wait_for_withdrawal();
        let slots = self.slots.clone();
        // Other transfers may take minutes, during which this snapshot would hold space that a newer one needs.
        let _slot = tokio::select! {
            biased;
            () = &mut withdrawn => return Err(withdrawn_error()),
            slot = slots.acquire() => slot.expect("the slots are never closed"),
        };
        let call = self.queue.open_stream(self.group).map_err(|failure| rpc_error(&failure))?;
        let mut sending = SnapshotSender { transfer: self, call, sent_bytes: 0, acked_bytes: 0 };
        sending.send_frame(FrameKind::SnapshotBegin, 128, |into| encode_snapshot_begin(into, vote, meta))?;
        // The snapshot is released after its last chunk: installing it may take longer than sending it.
        let count = tokio::select! {
            biased;
            () = withdrawn => return Err(withdrawn_error()),
            count = sending.send_chunks(pieces) => count?,
        };
        sending.send_frame(FrameKind::SnapshotEnd, 8, |into| into.put_u64_le(count))?;
        loop {
            let ReceivedFrame { kind, payload, .. } = sending.next_reply().await?;
            if kind == FrameKind::Reply {
                let vote = decode_vote_payload(payload).map_err(|error| protocol_error(error.to_string()))?;
                return Ok(SnapshotResponse::new(vote));
            }
            sending.handle_progress(kind, payload)?;
        }
    }
}

impl SnapshotSender {
    fn send_frame(
        &self,
        kind: FrameKind,
        capacity: usize,
        put: impl FnOnce(&mut Vec<u8>),
    ) -> TransferResult<()> {
        let bytes = encode_frame(kind, self.transfer.group, self.call.id(), capacity, put);
        self.call.send_frame(kind, bytes, None).map_err(|failure| rpc_error(&failure).into())
    }

    /// Sends all chunks; returns how many there were.
    async fn send_chunks(&mut self, mut pieces: Box<dyn SnapshotChunkReader>) -> TransferResult<u64> {
        let mut count = 0;
        while let Some(piece) = pieces.next().await.map_err(|error| snapshot_read_error(&error))? {
            self.send_chunk(&piece).await?;
            count += 1;
        }
        Ok(count)
    }

    /// Sends a chunk once the window has capacity. A chunk larger than the window is sent when nothing else is in flight.
    async fn send_chunk(&mut self, piece: &Bytes) -> TransferResult<()> {
        let (length, config) = (piece.len() as u64, self.transfer.config.clone());
        if piece.len() + HEADER > config.frame_bytes_max {
            let (group, max) = (self.transfer.group, config.frame_bytes_max);
            tracing::error!(%group, "a snapshot's piece is too large for a frame: {length} bytes, at most {max}");
            let why = format!("snapshot's piece is too large for a frame: {length} bytes, at most {max}");
            return Err(rpc_rejected_error(why).into());
        }
        while self.in_flight_bytes() > 0
            && self.in_flight_bytes() + length > config.snapshot_window_bytes as u64
        {
            let ReceivedFrame { kind, payload, .. } = self.next_reply().await?;
            self.handle_progress(kind, payload)?;
        }
        self.send_frame(FrameKind::SnapshotPiece, piece.len(), |into| into.put_slice(piece))?;
        self.sent_bytes += length;
        Ok(())
    }

    fn in_flight_bytes(&self) -> u64 {
        self.sent_bytes - self.acked_bytes
    }

    async fn next_reply(&mut self) -> TransferResult<ReceivedFrame> {
        let progress_timeout = self.transfer.config.progress_timeout();
        match tokio::time::timeout(progress_timeout, self.call.next_reply()).await {
            Ok(answer) => answer.map_err(|failure| rpc_error(&failure).into()),
            Err(_) => Err(rpc_error(&self.call.abort_on_timeout(progress_timeout)).into()),
        }
    }

    /// Records how much was acknowledged; any other frame means that the transfer ended early.
    fn handle_progress(&mut self, kind: FrameKind, payload: Bytes) -> TransferResult<()> {
        if kind != FrameKind::SnapshotProgress {
            return Err(rpc_rejected_error(decode_failure_reason(payload)).into());
        }
        let taken = decode_progress_counter(payload).map_err(|error| protocol_error(error.to_string()))?;
        if taken < self.acked_bytes || taken > self.sent_bytes {
            let (before, sent) = (self.acked_bytes, self.sent_bytes);
            return Err(protocol_error(format!("peer took {taken} bytes after {before}, of {sent} sent")));
        }
        self.acked_bytes = taken;
        Ok(())
    }
}

fn withdrawn_error() -> StreamingError<TypeConfig> {
    rpc_rejected_error("the snapshot was withdrawn for a newer one".into()).into()
}

fn protocol_error(why: String) -> StreamingError<TypeConfig> {
    StreamingError::from(RPCError::Network(NetworkError::from_string(why)))
}

fn snapshot_read_error(error: &io::Error) -> StreamingError<TypeConfig> {
    if error.get_ref().is_some_and(|error| error.is::<SnapshotUnavailable>()) {
        return rpc_rejected_error(error.to_string()).into();
    }
    StorageError::read_snapshot(None, ErrorSourceOf::<TypeConfig>::from_error(error)).into()
}
