//! The settings of chunk storage.

use std::time::Duration;

const YEAR_MS: u64 = 366 * 24 * 3_600_000;

proto::settings! {
    /// How a node stores the chunks of files.
    #[derive(Clone, Debug, PartialEq, Eq)]
    pub struct Config {
        /// Free disk space that files leave for keys and other programs, in bytes. Below it the node refuses chunks.
        pub reserve_bytes: u64 = 1 << 30,
        /// Most bytes of chunks on this node; 0 for no limit other than the disk.
        pub bytes_max: u64 = 0,
        /// Most bytes per second that this node copies to repair or move chunks. Raise it to restore lost copies sooner.
        pub repair_bytes_per_second: u64 = 64 << 20; range = 1_024..,
        /// Most bytes per second that the scrub reads.
        pub scrub_bytes_per_second: u64 = 16 << 20; range = 1_024..,
        /// The scrub verifies every chunk once in this time, in ms.
        pub scrub_interval_ms: u64 = 30 * 24 * 3_600_000; range = 256..=YEAR_MS,
        /// How long the chunks of a deleted or overwritten file are kept, in ms. They stay longer while a download uses them, and
        /// go sooner when a disk is full.
        pub grace_ms: u64 = 600_000; range = 1..=YEAR_MS,
        /// How often the cluster counts the copies of all chunks, in ms; the shortest of the nodes' values applies. It also does so
        /// after failures that it notices.
        pub sweep_interval_ms: u64 = 3_600_000; range = 100..=YEAR_MS,
        /// Share of the time that chunk writes leave the disk idle while keys are being written, in percent. Lower it for
        /// faster uploads and slower puts; 0 turns pacing off.
        pub yield_percent: u64 = 50; range = 0..=95,
    }
}

impl Config {
    /// Checks every field.
    ///
    /// # Errors
    /// A sentence that names the field.
    pub fn validate(&self) -> Result<(), String> {
        Ok(self.check_ranges()?)
    }

    /// How long a pending blob outlives its writer. The minimum lets a writer renew it through an election.
    pub(crate) fn pending_ttl(&self) -> Duration {
        Duration::from_millis(self.grace_ms.max(30_000))
    }
}
