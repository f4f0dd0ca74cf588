//! The streams on which a snapshot arrives, and the directory in which a new stream finds the transfer that it continues.

use super::batch::CapacityPermit;
use super::frame::FrameKind;
use super::outbox::ReplyOutbox;
use crate::codec::encode_vote;
use crate::locks::lock_mutex;
use crate::types::Vote;
use bytes::{BufMut, Bytes};
use proto::{GroupId, NodeId};
use std::collections::BTreeMap;
use std::fmt::Display;
use std::sync::{Arc, Mutex};
use tokio::sync::mpsc;

/// The frames of a stream after its first. Queued parts are bounded by the capacity that each holds in the connection's
/// budget.
pub(crate) enum SnapshotTransferFrame {
    /// A chunk of the machine's state.
    Piece(Bytes, CapacityPermit),
    /// The end of the transfer, with the number of chunks.
    End(u64, CapacityPermit),
}

/// The part of a transfer that one connection carries.
pub(crate) struct SnapshotStream {
    pub(super) group: GroupId,
    /// A later stream of a transfer has a higher one.
    pub(super) id: u64,
    pub(super) outbox: Arc<ReplyOutbox>,
    pub(super) parts: mpsc::UnboundedReceiver<SnapshotTransferFrame>,
    /// How many chunks of the snapshot precede the next one here.
    pub(super) next_piece: u64,
    /// The bytes of this stream's chunks that were taken.
    pub(super) taken_bytes: u64,
}

impl SnapshotStream {
    pub(super) fn send_progress(&self, hold: Option<CapacityPermit>) {
        self.outbox.push_reply_frame(FrameKind::SnapshotProgress, self.group, self.id, hold, |into| {
            into.put_u64_le(self.taken_bytes)
        });
    }

    /// Ends the stream with the receiver's vote.
    pub(super) fn send_reply(&mut self, vote: &Vote) {
        self.parts.close();
        self.outbox
            .push_reply_frame(FrameKind::Reply, self.group, self.id, None, |into| encode_vote(into, vote));
    }

    pub(super) fn send_failure(&self, hold: Option<CapacityPermit>, why: impl Display) {
        self.outbox.push_failure(FrameKind::Failed, self.group, self.id, hold, why);
    }

    /// Switches to `other`, whose sender waits for a first answer; unless it is an earlier stream that was delayed.
    pub(super) fn continue_on(&mut self, other: Self) {
        if other.id > self.id {
            *self = other;
            self.send_progress(None);
        }
    }
}

/// The transfers that a node receives and that may be continued: at most one for each sender and replica.
#[derive(Debug, Default)]
pub(crate) struct ResumableTransfers(Mutex<BTreeMap<(NodeId, GroupId), ResumableTransfer>>);

#[derive(Debug)]
struct ResumableTransfer {
    id: u64,
    /// Dropping it ends the transfer.
    streams: mpsc::UnboundedSender<SnapshotStream>,
}

impl ResumableTransfers {
    /// Registers the transfer `id` in place of the sender's previous one, and returns its later streams.
    pub(super) fn register(
        &self,
        from: NodeId,
        group: GroupId,
        id: u64,
    ) -> mpsc::UnboundedReceiver<SnapshotStream> {
        let (streams, later_streams) = mpsc::unbounded_channel();
        let mut transfers = lock_mutex(&self.0);
        transfers.retain(|_, transfer| !transfer.streams.is_closed());
        transfers.insert((from, group), ResumableTransfer { id, streams });
        later_streams
    }

    /// Passes `stream` to the transfer `id`. Refuses it if that has ended, and the sender starts over.
    pub(super) fn resume(&self, from: NodeId, id: u64, stream: SnapshotStream, hold: CapacityPermit) {
        let transfers = lock_mutex(&self.0);
        let refused = match transfers.get(&(from, stream.group)).filter(|transfer| transfer.id == id) {
            Some(transfer) => transfer.streams.send(stream).err().map(|unsent| unsent.0),
            None => Some(stream),
        };
        if let Some(stream) = refused {
            stream.send_failure(Some(hold), "the receiver has discarded the interrupted transfer");
        }
    }

    pub(super) fn end_all(&self) {
        lock_mutex(&self.0).clear();
    }
}
