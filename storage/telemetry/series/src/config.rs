//! The limits of a store.

use std::time::Duration;

const DAY: Duration = Duration::from_secs(86_400);

/// How long and how much a store keeps. Ages count from the end of a sample's day in UTC.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SeriesStoreConfig {
    /// Older samples become minute rollups.
    pub raw_age: Duration,
    /// Older minute rollups are dropped; those of hours remain.
    pub minute_age: Duration,
    /// Older data is deleted, and older samples are refused.
    pub hour_age: Duration,
    /// With more bytes in blocks, the oldest days lose resolution early, and then are deleted.
    pub bytes_max: u64,
    /// The most active series of one program at a node. All programs of a sender may have twice as many.
    pub sender_series_max: usize,
    /// The most active series at a node.
    pub series_max: usize,
    /// How long samples may stay in the journal, which is in every replica's memory. Compaction relies on at most 10 minutes.
    pub seal_age: Duration,
}

impl Default for SeriesStoreConfig {
    fn default() -> Self {
        Self {
            raw_age: 15 * DAY,
            minute_age: 730 * DAY,
            hour_age: 3_650 * DAY,
            bytes_max: 10 << 30,
            sender_series_max: 100_000,
            series_max: 1_000_000,
            seal_age: Duration::from_secs(600),
        }
    }
}
