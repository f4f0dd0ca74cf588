//! The sending side of a snapshot: chunks go over the bulk lane, at most a window in flight, each acknowledged once the
//! receiver has taken it. While the receiver installs, it sends periodic progress frames: installing a gibibyte may take
//! longer than any silence timeout.
//!
//! The sender keeps the chunks in flight, so that a new stream can resume an interrupted transfer without reading anything again.
//! openraft's own retry could not: it takes the latest snapshot, which under writes is another.

use super::config::{SNAPSHOT_RESUME_TIMEOUT, TransportConfig};
use super::frame::{FrameKind, HEADER, ReceivedFrame, encode_frame};
use super::message::{
    SnapshotResumePoint, decode_progress_counter, decode_vote_payload, encode_snapshot_begin,
    encode_snapshot_resume,
};
use super::queue::{LaneCallError, LaneCallQueue, StreamCallHandle};
use super::rpc_error::{decode_failure_reason, rpc_error, rpc_rejected_error};
use crate::types::{SnapshotMeta, SnapshotResponse, TypeConfig, Vote};
use bytes::{BufMut, Bytes};
use common::error::find_cause;
use futures_util::future::BoxFuture;
use openraft::StorageError;
use openraft::errors::{ErrorSource, NetworkError, RPCError, StreamingError};
use openraft::type_config::alias::ErrorSourceOf;
use proto::GroupId;
use rand::Rng;
use std::collections::VecDeque;
use std::io;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::Semaphore;
use tokio::time::{Instant, sleep, timeout};

/// The pause before an interrupted transfer opens its next stream.
const RESUME_DELAY: Duration = Duration::from_millis(50);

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

/// Why a [`SnapshotChunkReader`] cannot go on, although a later snapshot will be readable. Any other error but damage
/// stops the node.
#[derive(Debug, thiserror::Error)]
#[error("the snapshot cannot be sent yet: {0}")]
pub(crate) struct SnapshotUnavailable(pub(crate) String);

/// Why a stream ended early.
enum StreamError {
    /// The connection failed or fell silent. The receiver may still have what it took.
    Interrupted(LaneCallError),
    /// The transfer is over.
    Failed(Box<StreamingError<TypeConfig>>),
}

type StreamResult<T> = Result<T, StreamError>;

/// A transfer's dependencies other than the snapshot.
pub(crate) struct SnapshotSendContext {
    pub(crate) queue: Arc<LaneCallQueue>,
    pub(crate) group: GroupId,
    pub(crate) config: Arc<TransportConfig>,
    /// Bounds the transfers to one peer.
    pub(crate) slots: Arc<Semaphore>,
    pub(crate) is_resumable: bool,
}

/// A transfer in progress.
struct SnapshotSender {
    context: SnapshotSendContext,
    /// `None` unless the transfer is resumable.
    id: Option<u64>,
    /// `None` after the last chunk, which releases the snapshot: installing it may take longer than sending it.
    reader: Option<Box<dyn SnapshotChunkReader>>,
    acked_pieces: u64,
    /// The chunks that were read after those: at most a window, and one that waits for it.
    unacked: VecDeque<Bytes>,
    /// When the receiver last answered.
    heard_at: Instant,
}

/// The part of a transfer that one connection carries.
struct OutgoingSnapshotStream {
    call: StreamCallHandle,
    /// How many of the unacknowledged chunks it has sent.
    in_flight_pieces: usize,
    sent_bytes: u64,
    acked_bytes: u64,
}

impl SnapshotSendContext {
    /// Sends the snapshot and waits until it is installed or refused.
    ///
    /// # Errors
    /// openraft's, by what it does next: a disk that fails stops the node, the rest is tried again
    /// from the start.
    pub(crate) async fn send_snapshot(
        self,
        vote: &Vote,
        meta: &SnapshotMeta,
        pieces: Box<dyn SnapshotChunkReader>,
    ) -> Result<SnapshotResponse, StreamingError<TypeConfig>> {
        let mut withdrawn = pieces.wait_for_withdrawal();
        let slots = self.slots.clone();
        // Other transfers may take minutes, during which this snapshot would hold space that a newer one needs.
        let _slot = tokio::select! {
            biased;
            () = &mut withdrawn => return Err(withdrawn_error()),
            slot = slots.acquire() => slot.expect("the slots are never closed"),
        };
        let mut sender = SnapshotSender {
            id: self.is_resumable.then(|| crate::random().next_u64()),
            context: self,
            reader: Some(pieces),
            acked_pieces: 0,
            unacked: VecDeque::new(),
            heard_at: Instant::now(),
        };
        loop {
            let (holds_snapshot, acked_before) = (sender.reader.is_some(), sender.acked_pieces);
            let sent = tokio::select! {
                biased;
                () = &mut withdrawn, if holds_snapshot => return Err(withdrawn_error()),
                sent = sender.send_chunks(vote, meta) => sent,
            };
            let installed = match sent {
                Ok(stream) => sender.finish(stream).await,
                Err(error) => Err(error),
            };
            match installed {
                Ok(response) => return Ok(response),
                Err(StreamError::Interrupted(failure)) if sender.may_resume() => {
                    // A peer that is down refuses every attempt at once.
                    if sender.acked_pieces > acked_before {
                        tracing::info!(group = %sender.context.group, %failure, "snapshot transfer was interrupted, and resumes");
                    }
                }
                Err(StreamError::Interrupted(failure)) => return Err(rpc_error(&failure).into()),
                Err(StreamError::Failed(error)) => return Err(*error),
            }
            sleep(RESUME_DELAY).await;
        }
    }
}

impl SnapshotSender {
    fn may_resume(&self) -> bool {
        self.id.is_some() && self.acked_pieces > 0 && self.heard_at.elapsed() < SNAPSHOT_RESUME_TIMEOUT
    }

    /// Sends all chunks that are not acknowledged, on a new stream.
    async fn send_chunks(
        &mut self,
        vote: &Vote,
        meta: &SnapshotMeta,
    ) -> StreamResult<OutgoingSnapshotStream> {
        let mut stream = self.open_stream(vote, meta)?;
        if self.acked_pieces > 0 {
            // The receiver may have restarted.
            self.wait_for_progress(&mut stream).await?;
        }
        while let Some(piece) = self.unacked_chunk(stream.in_flight_pieces).await? {
            self.send_chunk(&mut stream, &piece).await?;
        }
        Ok(stream)
    }

    fn open_stream(&self, vote: &Vote, meta: &SnapshotMeta) -> StreamResult<OutgoingSnapshotStream> {
        let call = self.context.queue.open_stream(self.context.group).map_err(StreamError::Interrupted)?;
        match self.id {
            None => self.send_frame(&call, FrameKind::SnapshotBegin, 128, |into| {
                encode_snapshot_begin(into, vote, meta)
            })?,
            Some(transfer) => {
                let point = SnapshotResumePoint { transfer, first_piece: self.acked_pieces };
                self.send_frame(&call, FrameKind::SnapshotResume, 128, |into| {
                    encode_snapshot_resume(into, point, vote, meta)
                })?;
            }
        }
        Ok(OutgoingSnapshotStream { call, in_flight_pieces: 0, sent_bytes: 0, acked_bytes: 0 })
    }

    /// The unacknowledged chunk `at`, which may be the next to be read; `None` after the last.
    async fn unacked_chunk(&mut self, at: usize) -> StreamResult<Option<Bytes>> {
        if at == self.unacked.len()
            && let Some(reader) = &mut self.reader
        {
            let read = reader.next().await.map_err(|error| snapshot_read_error(&error))?;
            match read {
                Some(piece) => self.unacked.push_back(piece),
                None => self.reader = None,
            }
        }
        Ok(self.unacked.get(at).cloned())
    }

    /// Sends a chunk once the window has capacity. A chunk larger than the window is sent when nothing else is in flight.
    async fn send_chunk(&mut self, stream: &mut OutgoingSnapshotStream, piece: &Bytes) -> StreamResult<()> {
        let (length, config) = (piece.len() as u64, self.context.config.clone());
        if piece.len() + HEADER > config.frame_bytes_max {
            let (group, max) = (self.context.group, config.frame_bytes_max);
            tracing::error!(%group, "a snapshot's piece is too large for a frame: {length} bytes, at most {max}");
            return Err(rejected_error(format!(
                "snapshot's piece is too large for a frame: {length} bytes, at most {max}"
            )));
        }
        while stream.in_flight_bytes() > 0
            && stream.in_flight_bytes() + length > config.snapshot_window_bytes as u64
        {
            self.wait_for_progress(stream).await?;
        }
        self.send_frame(&stream.call, FrameKind::SnapshotPiece, piece.len(), |into| into.put_slice(piece))?;
        stream.sent_bytes += length;
        stream.in_flight_pieces += 1;
        Ok(())
    }

    /// Asks the receiver to install, and waits for its reply.
    async fn finish(&mut self, mut stream: OutgoingSnapshotStream) -> StreamResult<SnapshotResponse> {
        let count = self.acked_pieces + self.unacked.len() as u64;
        self.send_frame(&stream.call, FrameKind::SnapshotEnd, 8, |into| into.put_u64_le(count))?;
        loop {
            let frame = self.next_reply(&mut stream.call).await?;
            if frame.kind == FrameKind::Reply {
                let vote =
                    decode_vote_payload(frame.payload).map_err(|error| protocol_error(error.to_string()))?;
                return Ok(SnapshotResponse::new(vote));
            }
            self.handle_progress(&mut stream, frame)?;
        }
    }

    fn send_frame(
        &self,
        call: &StreamCallHandle,
        kind: FrameKind,
        capacity: usize,
        put: impl FnOnce(&mut Vec<u8>),
    ) -> StreamResult<()> {
        let bytes = encode_frame(kind, self.context.group, call.id(), capacity, put);
        call.send_frame(kind, bytes, None).map_err(StreamError::Interrupted)
    }

    async fn next_reply(&mut self, call: &mut StreamCallHandle) -> StreamResult<ReceivedFrame> {
        let progress_timeout = self.context.config.progress_timeout();
        let answer = timeout(progress_timeout, call.next_reply()).await;
        let answer = answer.unwrap_or_else(|_| Err(call.abort_on_timeout(progress_timeout)));
        let frame = answer.map_err(StreamError::Interrupted)?;
        self.heard_at = Instant::now();
        Ok(frame)
    }

    async fn wait_for_progress(&mut self, stream: &mut OutgoingSnapshotStream) -> StreamResult<()> {
        let frame = self.next_reply(&mut stream.call).await?;
        self.handle_progress(stream, frame)
    }

    /// Releases the chunks that were acknowledged; any other frame means that the transfer ended early.
    fn handle_progress(
        &mut self,
        stream: &mut OutgoingSnapshotStream,
        frame: ReceivedFrame,
    ) -> StreamResult<()> {
        if frame.kind != FrameKind::SnapshotProgress {
            return Err(rejected_error(decode_failure_reason(frame.payload)));
        }
        let taken =
            decode_progress_counter(frame.payload).map_err(|error| protocol_error(error.to_string()))?;
        if taken < stream.acked_bytes || taken > stream.sent_bytes {
            let (before, sent) = (stream.acked_bytes, stream.sent_bytes);
            return Err(protocol_error(format!("peer took {taken} bytes after {before}, of {sent} sent")));
        }
        while stream.acked_bytes < taken
            && let Some(piece) = self.unacked.pop_front()
        {
            stream.acked_bytes += piece.len() as u64;
            stream.in_flight_pieces -= 1;
            self.acked_pieces += 1;
        }
        Ok(())
    }
}

impl OutgoingSnapshotStream {
    fn in_flight_bytes(&self) -> u64 {
        self.sent_bytes - self.acked_bytes
    }
}

fn withdrawn_error() -> StreamingError<TypeConfig> {
    rpc_rejected_error("the snapshot was withdrawn for a newer one".into()).into()
}

fn rejected_error(why: String) -> StreamError {
    StreamError::Failed(Box::new(rpc_rejected_error(why).into()))
}

fn protocol_error(why: String) -> StreamError {
    StreamError::Failed(Box::new(StreamingError::from(RPCError::Network(NetworkError::from_string(why)))))
}

fn snapshot_read_error(error: &io::Error) -> StreamError {
    // The compactor replaces a damaged snapshot by a copy of the machine.
    let stored = find_cause::<crate::error::StorageError>(error);
    if stored.is_some_and(|error| error.is_corruption()) || find_cause::<SnapshotUnavailable>(error).is_some()
    {
        return rejected_error(error.to_string());
    }
    StreamError::Failed(Box::new(
        StorageError::read_snapshot(None, ErrorSourceOf::<TypeConfig>::from_error(error)).into(),
    ))
}
