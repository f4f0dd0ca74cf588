//! The settings of the log store.

use std::time::Duration;

/// Retention, rate limits and sealing. Begin with the default and change fields.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LineStoreConfig {
    /// How long lines are kept; default 30 days. Whole segments are removed, so a line may stay an eighth longer, at most a day.
    pub retention_age: Duration,
    /// The size of all segments, for one replica, above which the oldest are removed; default 10 GiB.
    pub retention_bytes: u64,
    /// The lines per second that each node admits from one program of one sender; default 500,000, and 0 for no limit.
    /// Longer lines count once per 256 bytes. All programs of a sender together may send twice as much.
    pub sender_lines_per_second_max: u64,
    /// How long lines may stay in the journal, which is in every replica's memory; default 10 minutes.
    pub seal_age: Duration,
}

impl Default for LineStoreConfig {
    fn default() -> Self {
        Self {
            retention_age: Duration::from_secs(30 * 86_400),
            retention_bytes: 10 << 30,
            sender_lines_per_second_max: 500_000,
            seal_age: Duration::from_secs(600),
        }
    }
}
