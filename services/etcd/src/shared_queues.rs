//! The queues of a port's [shared calls](crate::shared_calls), and the way back to each request's connection.

use crate::turns::TurnQueue;
use bytes::Bytes;
use client::tree::TreeEntry;
use client::{SharedWrite, SharedWriteReply};
use parking_lot::Mutex;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::Relaxed};
use tokio::sync::mpsc::UnboundedSender;
use tokio::time::Instant;

/// What a turn has done with a request.
pub(crate) enum TurnOutcome {
    /// A key's entry, and the tree's revision.
    Read(TreeEntry, u64),
    NotRead,
    Written(SharedWriteReply),
    /// The turn has ended without a word. A write may have taken effect.
    Lost,
}

/// A request's number within its connection, and its outcome.
pub(crate) type NumberedOutcome = (usize, TurnOutcome);

/// Where the outcome of one request goes. It gets exactly one.
pub(crate) struct OutcomeSender {
    number: usize,
    connection: Option<UnboundedSender<NumberedOutcome>>,
}

/// A write that waits for its turn.
pub(crate) struct QueuedWrite {
    pub(crate) write: SharedWrite,
    /// Set once its client has given up. That client may go on to write the key through another node.
    pub(crate) is_cancelled: Arc<AtomicBool>,
    pub(crate) sender: OutcomeSender,
}

/// The turns of one port.
#[derive(Default)]
pub(crate) struct SharedCalls {
    pub(crate) reads: TurnQueue<(Bytes, OutcomeSender)>,
    pub(crate) serializable_reads: TurnQueue<(Bytes, OutcomeSender)>,
    pub(crate) writes: TurnQueue<QueuedWrite>,
    pub(crate) read_stalled_at: Mutex<Option<Instant>>,
    /// How many turns have begun, and how many requests they had.
    pub(crate) turn_count: AtomicU64,
    pub(crate) request_count: AtomicU64,
}

impl SharedCalls {
    pub(crate) fn count_turn(&self, requests: usize) {
        self.turn_count.fetch_add(1, Relaxed);
        self.request_count.fetch_add(requests as u64, Relaxed);
    }
}

impl OutcomeSender {
    pub(crate) fn new(number: usize, connection: UnboundedSender<NumberedOutcome>) -> Self {
        Self { number, connection: Some(connection) }
    }

    pub(crate) fn send(&mut self, outcome: TurnOutcome) {
        if let Some(connection) = self.connection.take() {
            // A connection that has closed needs none.
            drop(connection.send((self.number, outcome)));
        }
    }
}

impl Drop for OutcomeSender {
    fn drop(&mut self) {
        self.send(TurnOutcome::Lost);
    }
}
