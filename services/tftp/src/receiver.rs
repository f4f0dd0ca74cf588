//! The server's side of a write, as a pure state machine: events go in, packets come out.
//!
//! Until the client has sent a block, its address may be forged, so each request gets one packet and a timeout repeats nothing.
//! The last block is acknowledged only once the file is committed: that acknowledgement is the client's only sign of success.

use crate::options::TransferOptions;
use crate::packet::{block_number, encode_ack};
use bytes::Bytes;

/// What a data packet is to the transfer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum BlockKind {
    /// The file's next block.
    Next,
    /// Its last block: commit the file, then call [`FileReceiver::on_committed`].
    Last,
    /// A duplicate, or a block after a lost one.
    Unexpected,
    /// Longer than the block size.
    Oversized,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum ReceivePhase {
    Receiving,
    Committing,
    Committed,
}

/// Receives one file.
pub(crate) struct FileReceiver {
    options: TransferOptions,
    phase: ReceivePhase,
    /// Blocks received in order; unlike a block number it does not wrap.
    received: u64,
    /// How many of them came after the last acknowledgement.
    unacknowledged: usize,
    is_ack_due: bool,
    /// Whether an unexpected block was answered since the last progress. One answer serves a whole window of them.
    has_reported_gap: bool,
    /// Timeouts since the last progress.
    timeouts: u64,
}

impl FileReceiver {
    pub(crate) fn new(options: &TransferOptions) -> Self {
        Self {
            options: options.clone(),
            phase: ReceivePhase::Receiving,
            received: 0,
            unacknowledged: 0,
            is_ack_due: true,
            has_reported_gap: false,
            timeouts: 0,
        }
    }

    /// Whether the client has sent a block to the transfer's port, and so owns its address.
    pub(crate) fn is_confirmed(&self) -> bool {
        self.received > 0
    }

    /// The packet to send, if one is due.
    pub(crate) fn next_packet(&mut self) -> Option<Bytes> {
        if self.phase == ReceivePhase::Committing || !std::mem::take(&mut self.is_ack_due) {
            return None;
        }
        self.unacknowledged = 0;
        let option_ack = self.options.acknowledgement.clone().filter(|_| !self.is_confirmed());
        Some(option_ack.unwrap_or_else(|| encode_ack(block_number(self.received))))
    }

    /// A data packet of `length` bytes has arrived.
    pub(crate) fn on_data(&mut self, block: u16, length: usize) -> BlockKind {
        if self.phase != ReceivePhase::Receiving {
            // The client has missed the last acknowledgement.
            self.is_ack_due |= block == block_number(self.received);
            return BlockKind::Unexpected;
        }
        if block != block_number(self.received + 1) {
            self.is_ack_due |= self.is_confirmed() && !std::mem::replace(&mut self.has_reported_gap, true);
            return BlockKind::Unexpected;
        }
        if length > self.options.block_bytes {
            return BlockKind::Oversized;
        }
        self.received += 1;
        self.unacknowledged += 1;
        (self.has_reported_gap, self.timeouts) = (false, 0);
        self.is_ack_due = self.unacknowledged >= self.options.window_blocks;
        if length == self.options.block_bytes {
            return BlockKind::Next;
        }
        self.phase = ReceivePhase::Committing;
        BlockKind::Last
    }

    /// The file is durable and has its name.
    pub(crate) fn on_committed(&mut self) {
        assert_eq!(self.phase, ReceivePhase::Committing, "a file is committed after its last block");
        (self.phase, self.is_ack_due) = (ReceivePhase::Committed, true);
    }

    /// The client repeated its request.
    pub(crate) fn on_duplicate_request(&mut self) {
        self.is_ack_due |= !self.is_confirmed();
    }

    /// Returns whether the transfer continues.
    #[must_use]
    pub(crate) fn on_timeout(&mut self) -> bool {
        self.timeouts += 1;
        self.is_ack_due = self.is_confirmed() && self.timeouts <= self.options.retransmissions_max();
        self.is_ack_due
    }
}
