//! The receiving side of a snapshot: chunks go to a sink of their own, each is acknowledged once the sink has taken it, and
//! after the last the sink is installed. During slow steps the sender gets progress frames.
//!
//! A resumable transfer outlives its stream. The next stream repeats the chunks whose acknowledgements were lost, and those are
//! skipped. A transfer that is not continued leaves nothing behind: its sink is dropped even if the sender vanished silently,
//! because until then the replica has no slot for a snapshot of its own.

use super::batch::CapacityPermit;
use super::config::{SNAPSHOT_RESUME_TIMEOUT, TransportConfig};
use super::inbound::{RaftMessageHandler, SnapshotSink};
use super::snapshot_stream::{SnapshotStream, SnapshotTransferFrame};
use crate::types::{SnapshotMeta, SnapshotResponse, Vote};
use bytes::Bytes;
use std::future::Future;
use std::io;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::mpsc::UnboundedReceiver;
use tokio::time::{sleep, timeout};

/// A stream ends after silence for this multiple of the sender's progress timeout: a live sender would have aborted it by
/// then and notified the receiver.
const SILENCE_FACTOR: u32 = 2;

/// Receives one snapshot and reports progress to its sender.
pub(super) struct SnapshotReceiver {
    stream: SnapshotStream,
    /// `None` unless the transfer is resumable.
    later_streams: Option<UnboundedReceiver<SnapshotStream>>,
    config: Arc<TransportConfig>,
    /// What the sink has taken.
    pieces: u64,
    bytes: u64,
}

impl SnapshotReceiver {
    pub(super) fn new(
        stream: SnapshotStream,
        later_streams: Option<UnboundedReceiver<SnapshotStream>>,
        config: Arc<TransportConfig>,
    ) -> Self {
        Self { stream, later_streams, config, pieces: 0, bytes: 0 }
    }

    /// Runs until the transfer is over.
    pub(super) async fn run(mut self, replica: Arc<dyn RaftMessageHandler>, vote: Vote, meta: SnapshotMeta) {
        let group = self.stream.group;
        match self.receive_snapshot(replica, vote, meta).await {
            Ok(Some(response)) => self.reply(response.vote).await,
            Ok(None) => tracing::info!(%group, "snapshot's sender gave up"),
            Err(error) => {
                tracing::warn!(%group, "snapshot was not taken: {error}");
                self.stream.send_failure(None, error);
            }
        }
    }

    /// `None` where the sender has gone.
    async fn receive_snapshot(
        &mut self,
        replica: Arc<dyn RaftMessageHandler>,
        vote: Vote,
        meta: SnapshotMeta,
    ) -> io::Result<Option<SnapshotResponse>> {
        let mut sink = self.with_progress_reports(replica.begin_receiving_snapshot(vote)).await?;
        // The last part's capacity is held until the reply is queued.
        let _room = loop {
            let part = tokio::select! {
                biased;
                why = sink.wait_for_abort() => return Err(io::Error::other(why)),
                part = self.next_part() => part?,
            };
            match part {
                None => return Ok(None),
                Some(SnapshotTransferFrame::Piece(piece, hold)) => {
                    self.take_chunk(&mut *sink, piece, hold).await?
                }
                Some(SnapshotTransferFrame::End(pieces, hold)) if pieces == self.pieces => break hold,
                Some(SnapshotTransferFrame::End(pieces, _)) => {
                    return Err(io::Error::other(format!("received {} pieces of {pieces}", self.pieces)));
                }
            }
        };
        let time = self.config.install_timeout().saturating_mul(1 + (self.bytes >> 30) as u32);
        let response = self.with_progress_reports(timeout(time, sink.install_snapshot(vote, meta))).await;
        response.map_err(|_| io::Error::other("snapshot was not installed in time"))?.map(Some)
    }

    async fn take_chunk(
        &mut self,
        sink: &mut dyn SnapshotSink,
        piece: Bytes,
        hold: CapacityPermit,
    ) -> io::Result<()> {
        let (stream_id, number, bytes) = (self.stream.id, self.stream.next_piece, piece.len() as u64);
        if number > self.pieces {
            return Err(io::Error::other(format!("received piece {number} in place of {}", self.pieces)));
        }
        if number == self.pieces {
            self.with_progress_reports(sink.append_snapshot_chunk(piece)).await?;
            self.pieces += 1;
            self.bytes += bytes;
        }
        // A stream that has taken over meanwhile repeats the chunk.
        if self.stream.id == stream_id {
            self.stream.next_piece += 1;
            self.stream.taken_bytes += bytes;
            self.stream.send_progress(Some(hold));
        }
        Ok(())
    }

    /// Replies, and again on each later stream: a sender that missed the reply would send the whole snapshot again.
    async fn reply(&mut self, vote: Vote) {
        self.stream.send_reply(&vote);
        while let Ok(Some(part)) = self.next_part().await {
            if matches!(part, SnapshotTransferFrame::End(..)) {
                self.stream.send_reply(&vote);
            }
        }
    }

    /// `None` where the sender has gone, or has begun another transfer.
    async fn next_part(&mut self) -> io::Result<Option<SnapshotTransferFrame>> {
        let silence = self.config.progress_timeout() * SILENCE_FACTOR;
        let Some(later_streams) = &mut self.later_streams else {
            return timeout(silence, self.stream.parts.recv()).await.map_err(|_| silence_error(silence));
        };
        let silence = silence.max(SNAPSHOT_RESUME_TIMEOUT);
        loop {
            let later = tokio::select! {
                biased;
                later = later_streams.recv() => later,
                Some(part) = self.stream.parts.recv() => return Ok(Some(part)),
                () = sleep(silence) => return Err(silence_error(silence)),
            };
            let Some(later) = later else { return Ok(None) };
            self.stream.continue_on(later);
        }
    }

    /// Waits for `future`, sending periodic progress frames meanwhile.
    async fn with_progress_reports<T>(&mut self, future: impl Future<Output = T>) -> T {
        let tick = (self.config.silence_timeout() / 2).min(self.config.progress_timeout() / 4);
        tokio::pin!(future);
        loop {
            tokio::select! {
                biased;
                done = &mut future => return done,
                Some(later) = self.next_stream() => self.stream.continue_on(later),
                () = sleep(tick) => self.stream.send_progress(None),
            }
        }
    }

    async fn next_stream(&mut self) -> Option<SnapshotStream> {
        self.later_streams.as_mut()?.recv().await
    }
}

fn silence_error(silence: Duration) -> io::Error {
    io::Error::other(format!("nothing came for {silence:?}"))
}
