//! The receiving side of a snapshot: chunks go to a sink of their own, each is acknowledged once the sink has taken it, and
//! after the last the sink is installed. During slow steps the sender gets progress frames. An interrupted transfer leaves
//! nothing behind: its sink is dropped even if the sender vanished silently, because until then the replica has no slot for
//! another snapshot.

use super::batch::Hold;
use super::config::TransportConfig;
use super::frame::Kind;
use super::inbound::Replica;
use super::outbox::Outbox;
use crate::codec::put_vote;
use crate::types::{SnapshotMeta, SnapshotResponse, Vote};
use bytes::{BufMut, Bytes};
use proto::GroupId;
use std::future::Future;
use std::io;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::mpsc;

/// A transfer ends after silence of this multiple of its sender's progress timeout: a live sender would have aborted it by
/// then, and said so.
const SILENCE_FACTOR: u32 = 2;

/// The frames of a transfer after its first. Queued parts are bounded by the capacity that each holds in the connection's
/// budget.
pub(crate) enum Part {
    /// A chunk of the machine's state.
    Piece(Bytes, Hold),
    /// The end of the transfer, with the number of chunks.
    End(u64, Hold),
}

/// Receives one snapshot and reports progress to its sender.
struct Receiving {
    group: GroupId,
    id: u64,
    outbox: Arc<Outbox>,
    /// The interval between progress frames.
    tick: Duration,
    pieces: u64,
    bytes: u64,
}

/// Receives a snapshot; returns `id` when that is over.
#[expect(clippy::too_many_arguments, reason = "one place calls this, with what it has just taken apart")]
pub(crate) async fn run(
    replica: Arc<dyn Replica>,
    group: GroupId,
    id: u64,
    vote: Vote,
    meta: SnapshotMeta,
    mut parts: mpsc::UnboundedReceiver<Part>,
    outbox: Arc<Outbox>,
    config: Arc<TransportConfig>,
) -> u64 {
    let tick = (config.silence_timeout() / 2).min(config.progress_timeout() / 4);
    let mut receiving = Receiving { group, id, outbox: outbox.clone(), tick, pieces: 0, bytes: 0 };
    match receiving.receive(replica, vote, meta, &mut parts, &config).await {
        Ok(Some(response)) => {
            outbox.push(Kind::Reply, group, id, None, |into| put_vote(into, &response.vote))
        }
        Ok(None) => tracing::info!(%group, "snapshot's sender gave up"),
        Err(error) => {
            tracing::warn!(%group, "snapshot was not taken: {error}");
            outbox.fail(Kind::Failed, group, id, None, error);
        }
    }
    id
}

impl Receiving {
    /// `None` where the sender has gone.
    async fn receive(
        &mut self,
        replica: Arc<dyn Replica>,
        vote: Vote,
        meta: SnapshotMeta,
        parts: &mut mpsc::UnboundedReceiver<Part>,
        config: &TransportConfig,
    ) -> io::Result<Option<SnapshotResponse>> {
        let silence = config.progress_timeout() * SILENCE_FACTOR;
        let mut sink = self.going_on(replica.receive_snapshot(vote)).await?;
        // The last part's capacity is held until the reply is queued.
        let _room = loop {
            let part = tokio::select! {
                biased;
                why = sink.given_up() => return Err(io::Error::other(why)),
                part = tokio::time::timeout(silence, parts.recv()) => part,
            };
            match part.map_err(|_| io::Error::other(format!("nothing came for {silence:?}")))? {
                None => return Ok(None),
                Some(Part::Piece(piece, hold)) => {
                    let bytes = piece.len() as u64;
                    self.going_on(sink.append(piece)).await?;
                    self.pieces += 1;
                    self.bytes += bytes;
                    self.progress(Some(hold));
                }
                Some(Part::End(pieces, hold)) if pieces == self.pieces => break hold,
                Some(Part::End(pieces, _)) => {
                    return Err(io::Error::other(format!("{} pieces came of {pieces}", self.pieces)));
                }
            }
        };
        let install = tokio::time::timeout(config.install_timeout(), sink.install(vote, meta));
        let response = self.going_on(install).await;
        response.map_err(|_| io::Error::other("snapshot was not installed in time"))?.map(Some)
    }

    fn progress(&self, hold: Option<Hold>) {
        self.outbox
            .push(Kind::SnapshotProgress, self.group, self.id, hold, |into| into.put_u64_le(self.bytes));
    }

    /// Waits for `future`, sending periodic progress frames meanwhile.
    async fn going_on<T>(&self, future: impl Future<Output = T>) -> T {
        tokio::pin!(future);
        loop {
            tokio::select! {
                biased;
                done = &mut future => return done,
                () = tokio::time::sleep(self.tick) => self.progress(None),
            }
        }
    }
}
