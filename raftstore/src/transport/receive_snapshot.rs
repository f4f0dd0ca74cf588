//! The receiving side of a snapshot: chunks go to a sink of their own, each is acknowledged once the sink has taken it, and
//! after the last the sink is installed. During slow steps the sender gets progress frames. An interrupted transfer leaves
//! nothing behind: its sink is dropped even if the sender vanished silently, because until then the replica has no slot for
//! another snapshot.

use super::batch::CapacityPermit;
use super::config::TransportConfig;
use super::frame::FrameKind;
use super::inbound::RaftMessageHandler;
use super::outbox::ReplyOutbox;
use crate::codec::encode_vote;
use crate::types::{SnapshotMeta, SnapshotResponse, Vote};
use bytes::{BufMut, Bytes};
use proto::GroupId;
use std::future::Future;
use std::io;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::mpsc;

/// A transfer ends after silence for this multiple of the sender's progress timeout: a live sender would have aborted it by
/// then and notified the receiver.
const SILENCE_FACTOR: u32 = 2;

/// The frames of a transfer after its first. Queued parts are bounded by the capacity that each holds in the connection's
/// budget.
pub(crate) enum SnapshotTransferFrame {
    /// A chunk of the machine's state.
    Piece(Bytes, CapacityPermit),
    /// The end of the transfer, with the number of chunks.
    End(u64, CapacityPermit),
}

/// Receives one snapshot and reports progress to its sender.
struct SnapshotReceiver {
    group: GroupId,
    id: u64,
    outbox: Arc<ReplyOutbox>,
    /// The interval between progress frames.
    tick: Duration,
    pieces: u64,
    bytes: u64,
}

/// Receives a snapshot; returns `id` when that is over.
#[expect(clippy::too_many_arguments, reason = "one place calls this, with what it has just taken apart")]
pub(crate) async fn serve_snapshot_transfer(
    replica: Arc<dyn RaftMessageHandler>,
    group: GroupId,
    id: u64,
    vote: Vote,
    meta: SnapshotMeta,
    mut parts: mpsc::UnboundedReceiver<SnapshotTransferFrame>,
    outbox: Arc<ReplyOutbox>,
    config: Arc<TransportConfig>,
) -> u64 {
    let tick = (config.silence_timeout() / 2).min(config.progress_timeout() / 4);
    let mut receiving = SnapshotReceiver { group, id, outbox: outbox.clone(), tick, pieces: 0, bytes: 0 };
    match receiving.receive_snapshot(replica, vote, meta, &mut parts, &config).await {
        Ok(Some(response)) => outbox
            .push_reply_frame(FrameKind::Reply, group, id, None, |into| encode_vote(into, &response.vote)),
        Ok(None) => tracing::info!(%group, "snapshot's sender gave up"),
        Err(error) => {
            tracing::warn!(%group, "snapshot was not taken: {error}");
            outbox.push_failure(FrameKind::Failed, group, id, None, error);
        }
    }
    id
}

impl SnapshotReceiver {
    /// `None` where the sender has gone.
    async fn receive_snapshot(
        &mut self,
        replica: Arc<dyn RaftMessageHandler>,
        vote: Vote,
        meta: SnapshotMeta,
        parts: &mut mpsc::UnboundedReceiver<SnapshotTransferFrame>,
        config: &TransportConfig,
    ) -> io::Result<Option<SnapshotResponse>> {
        let silence = config.progress_timeout() * SILENCE_FACTOR;
        let mut sink = self.with_progress_reports(replica.begin_receiving_snapshot(vote)).await?;
        // The last part's capacity is held until the reply is queued.
        let _room = loop {
            let part = tokio::select! {
                biased;
                why = sink.wait_for_abort() => return Err(io::Error::other(why)),
                part = tokio::time::timeout(silence, parts.recv()) => part,
            };
            match part.map_err(|_| io::Error::other(format!("nothing came for {silence:?}")))? {
                None => return Ok(None),
                Some(SnapshotTransferFrame::Piece(piece, hold)) => {
                    let bytes = piece.len() as u64;
                    self.with_progress_reports(sink.append_snapshot_chunk(piece)).await?;
                    self.pieces += 1;
                    self.bytes += bytes;
                    self.send_progress(Some(hold));
                }
                Some(SnapshotTransferFrame::End(pieces, hold)) if pieces == self.pieces => break hold,
                Some(SnapshotTransferFrame::End(pieces, _)) => {
                    return Err(io::Error::other(format!("received {} pieces of {pieces}", self.pieces)));
                }
            }
        };
        let time = config.install_timeout().saturating_mul(1 + (self.bytes >> 30) as u32);
        let install = tokio::time::timeout(time, sink.install_snapshot(vote, meta));
        let response = self.with_progress_reports(install).await;
        response.map_err(|_| io::Error::other("snapshot was not installed in time"))?.map(Some)
    }

    fn send_progress(&self, hold: Option<CapacityPermit>) {
        self.outbox.push_reply_frame(FrameKind::SnapshotProgress, self.group, self.id, hold, |into| {
            into.put_u64_le(self.bytes)
        });
    }

    /// Waits for `future`, sending periodic progress frames meanwhile.
    async fn with_progress_reports<T>(&self, future: impl Future<Output = T>) -> T {
        tokio::pin!(future);
        loop {
            tokio::select! {
                biased;
                done = &mut future => return done,
                () = tokio::time::sleep(self.tick) => self.send_progress(None),
            }
        }
    }
}
