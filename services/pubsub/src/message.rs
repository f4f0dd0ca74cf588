//! The messages of a persistent topic, as they go into its store and come out of it.

use bytes::Bytes;
use client::ClusterTime;
use std::time::Duration;

/// Messages with the same stamp within this time are published once.
pub(crate) const STAMP_WINDOW: Duration = Duration::from_secs(3_600);

/// The most messages in one read for a subscriber.
pub(crate) const PAGE_MESSAGES_MAX: usize = 64;

/// A message of a persistent topic.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct TopicLogEntry {
    /// Its offset plus one; 0 until it is stored.
    pub(crate) number: u64,
    pub(crate) payload: Bytes,
    pub(crate) reply: Bytes,
    /// The wall time of its publication.
    pub(crate) wall_ms: u64,
    /// The cluster time of its publication; `None` if a Kafka producer or a node of the previous release stored it.
    pub(crate) cluster_ms: Option<u64>,
}

/// Which messages a partition holds at one moment.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct TopicLogBounds {
    /// Retention has removed the messages up to this number; `removed <= last`.
    pub(crate) removed: u64,
    /// The number of the last message ever published.
    pub(crate) last: u64,
}

/// The messages that follow a subscriber's position.
#[derive(Debug, Default)]
pub(crate) struct MessagePage {
    /// How many numbers after the position retention has removed. Later gaps are no loss: they are transaction markers, aborted
    /// records or compacted ones.
    pub(crate) lost: u64,
    pub(crate) entries: Vec<TopicLogEntry>,
    /// The position after this page.
    pub(crate) position: u64,
    pub(crate) is_last: bool,
}

/// The result of storing a message.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct StoredMessage {
    pub(crate) number: u64,
    /// The partition, if the topic has several.
    pub(crate) partition: Option<u32>,
    /// Whether an earlier message had the same stamp. The number is that message's.
    pub(crate) is_duplicate: bool,
}

impl TopicLogEntry {
    /// A message that is published `now`.
    pub(crate) fn new(payload: Bytes, reply: Bytes, now: ClusterTime) -> Self {
        Self { number: 0, payload, reply, wall_ms: now.agreed_unix_ms(), cluster_ms: Some(now.latest_ms()) }
    }

    /// Its size for retention, in bytes.
    pub(crate) fn size(&self) -> u64 {
        self.payload.len() as u64 + 100
    }
}

/// Parses a decimal number.
pub(crate) fn parse_integer(text: &[u8]) -> Option<u64> {
    std::str::from_utf8(text).ok()?.parse().ok()
}
