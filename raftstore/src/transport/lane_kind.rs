//! The kinds of traffic between two nodes, each with a connection of its own.

use super::chunk_limits::CHUNK_FRAME_BYTES_MAX;
use super::config::TransportConfig;

/// A connection's purpose; traffic queued on one lane never delays another.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum LaneKind {
    /// Appends and votes, in order.
    Entries = 1,
    /// Heartbeats and the confirmations that reads wait for.
    Heartbeat = 2,
    /// Snapshots.
    Bulk = 3,
    /// Calls between front ends.
    Request = 4,
    /// Calls that carry file chunks.
    Chunks = 5,
}

impl LaneKind {
    pub(crate) const ALL: [Self; 5] =
        [Self::Entries, Self::Heartbeat, Self::Bulk, Self::Request, Self::Chunks];

    pub(crate) fn from_byte(byte: u8) -> Option<Self> {
        Self::ALL.into_iter().find(|lane| *lane as u8 == byte)
    }

    pub(crate) fn name(self) -> &'static str {
        match self {
            Self::Entries => "entries",
            Self::Heartbeat => "heartbeat",
            Self::Bulk => "bulk",
            Self::Request => "request",
            Self::Chunks => "chunks",
        }
    }

    /// The largest frame of the lane, in either direction.
    pub(crate) fn frame_bytes_max(self, config: &TransportConfig) -> usize {
        match self {
            Self::Entries | Self::Bulk => config.frame_bytes_max,
            Self::Heartbeat => config.heartbeat_frame_bytes_max,
            Self::Request => config.request_frame_bytes_max,
            Self::Chunks => CHUNK_FRAME_BYTES_MAX,
        }
    }
}
