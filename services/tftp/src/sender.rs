//! The server's side of a read, as a pure state machine: events go in, packets come out.
//!
//! Until the client has acknowledged something, its address may be forged, so each request gets one packet and a timeout
//! repeats nothing. Later, only a timeout or an acknowledgement of new blocks sends packets. Answering a duplicate
//! acknowledgement would double all further traffic (RFC 1123, section 4.2.3.1, the Sorcerer's Apprentice).

use crate::options::TransferOptions;
use crate::packet::{block_number, encode_data};
use bytes::Bytes;
use std::collections::VecDeque;

/// Sends one file.
pub(crate) struct FileSender {
    block_bytes: usize,
    window_blocks: usize,
    retransmissions_max: u64,
    /// The unacknowledged packets. The option acknowledgement counts as block 0.
    window: VecDeque<Bytes>,
    /// The position of the window's first packet; unlike a block number it does not wrap.
    first: u64,
    /// How many packets of the window have been sent in this round; at most its length.
    sent: usize,
    has_last_block: bool,
    is_confirmed: bool,
    /// Timeouts since the last progress.
    timeouts: u64,
}

impl FileSender {
    pub(crate) fn new(options: &TransferOptions) -> Self {
        Self {
            block_bytes: options.block_bytes,
            window_blocks: options.window_blocks,
            retransmissions_max: options.retransmissions_max(),
            window: options.acknowledgement.iter().cloned().collect(),
            first: u64::from(options.acknowledgement.is_none()),
            sent: 0,
            has_last_block: false,
            is_confirmed: false,
            timeouts: 0,
        }
    }

    /// Whether the client has acknowledged a packet, and so owns its address.
    pub(crate) fn is_confirmed(&self) -> bool {
        self.is_confirmed
    }

    /// Whether the client has acknowledged the whole file.
    pub(crate) fn is_done(&self) -> bool {
        self.has_last_block && self.window.is_empty()
    }

    /// Whether the window has room for the file's next block.
    pub(crate) fn needs_block(&self) -> bool {
        !self.has_last_block && self.window.len() < if self.is_confirmed { self.window_blocks } else { 1 }
    }

    /// Adds the file's next block. A short one is the last.
    pub(crate) fn push_block(&mut self, bytes: &[u8]) {
        assert!(self.needs_block() && bytes.len() <= self.block_bytes, "a block must fit the window");
        self.has_last_block = bytes.len() < self.block_bytes;
        self.window.push_back(encode_data(block_number(self.first + self.window.len() as u64), bytes));
    }

    /// The next packet to send. Take all of them before the next event.
    pub(crate) fn next_packet(&mut self) -> Option<Bytes> {
        let packet = self.window.get(self.sent)?.clone();
        self.sent += 1;
        Some(packet)
    }

    /// The client has all blocks up to `block`. If that is not the whole window, the next block was lost, and the new window
    /// begins with it (RFC 7440, section 4).
    pub(crate) fn on_ack(&mut self, block: u16) {
        let index = usize::from(block.wrapping_sub(block_number(self.first)));
        if index < self.window.len() {
            self.window.drain(..=index);
            self.first += index as u64 + 1;
            (self.sent, self.timeouts, self.is_confirmed) = (0, 0, true);
        }
    }

    /// The client repeated its request.
    pub(crate) fn on_duplicate_request(&mut self) {
        if !self.is_confirmed {
            self.sent = 0;
        }
    }

    /// Returns whether the transfer continues.
    #[must_use]
    pub(crate) fn on_timeout(&mut self) -> bool {
        self.timeouts += 1;
        let continues = self.is_confirmed && self.timeouts <= self.retransmissions_max;
        if continues {
            self.sent = 0;
        }
        continues
    }
}
