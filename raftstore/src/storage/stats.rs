//! Storage statistics.

use crate::locks::lock_mutex;
use std::sync::Mutex;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;
use tokio::sync::Notify;
use tokio::time::Instant;

/// Buckets of the sync latencies: bucket `i` counts syncs below `2^i` microseconds that the one before does not.
pub const LATENCY_BUCKETS: usize = 26;

/// Counters since the start; the last four are gauges.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct StorageStats {
    /// Records written, one for each group commit.
    pub records: u64,
    /// Syncs of the log.
    pub syncs: u64,
    /// Bytes of records, as handed to the disk.
    pub bytes_written: u64,
    /// Entries that groups appended.
    pub entries: u64,
    /// Bytes of entries that were written again to free old segments.
    pub bytes_carried: u64,
    /// Segments removed.
    pub segments_removed: u64,
    /// Reads that missed the in-memory tail.
    pub disk_reads: u64,
    /// Sync latencies, see [`LATENCY_BUCKETS`]; the last bucket has no upper end.
    pub sync_micros: [u64; LATENCY_BUCKETS],
    /// How long all syncs took together, in microseconds.
    pub sync_micros_sum: u64,
    /// Segments of the log on disk, the one being written included.
    pub segments: u64,
    /// Bytes in these segments, as handed to the disk.
    pub segment_bytes: u64,
    /// Bytes of entries in them that are still needed.
    pub live_bytes: u64,
    /// Bytes of entries kept in memory.
    pub tail_bytes: u64,
}

/// The live counters behind the statistics.
#[derive(Debug, Default)]
pub(crate) struct StorageCounters {
    pub(crate) records: AtomicU64,
    pub(crate) syncs: AtomicU64,
    pub(crate) bytes_written: AtomicU64,
    pub(crate) entries: AtomicU64,
    pub(crate) bytes_carried: AtomicU64,
    pub(crate) segments_removed: AtomicU64,
    pub(crate) disk_reads: AtomicU64,
    sync_micros: [AtomicU64; LATENCY_BUCKETS],
    sync_micros_sum: AtomicU64,
    last_sync_micros: AtomicU64,
    /// When the writer began the record that is not durable yet.
    sync_began: Mutex<Option<Instant>>,
    pub(crate) sync_ended: Notify,
    pub(crate) segments: AtomicU64,
    pub(crate) segment_bytes: AtomicU64,
    pub(crate) live_bytes: AtomicU64,
    /// The last record that is durable.
    pub(crate) sequence: AtomicU64,
}

pub(crate) fn increment_by(counter: &AtomicU64, more: u64) {
    counter.fetch_add(more, Ordering::Relaxed);
}

impl StorageCounters {
    pub(crate) fn begin_sync(&self) {
        *lock_mutex(&self.sync_began) = Some(Instant::now());
    }

    pub(crate) fn pending_sync_age(&self) -> Option<Duration> {
        lock_mutex(&self.sync_began).map(|began| began.elapsed())
    }

    /// The duration of the last sync, or the age of the pending one if that is longer.
    pub(crate) fn sync_latency(&self) -> Duration {
        let pending = self.pending_sync_age().unwrap_or_default();
        pending.max(Duration::from_micros(self.last_sync_micros.load(Ordering::Relaxed)))
    }

    pub(crate) fn record_sync(&self, took: Duration) {
        let micros = u64::try_from(took.as_micros()).unwrap_or(u64::MAX);
        let bucket = (u64::BITS - micros.leading_zeros()) as usize;
        increment_by(&self.sync_micros[bucket.min(LATENCY_BUCKETS - 1)], 1);
        increment_by(&self.sync_micros_sum, micros);
        self.last_sync_micros.store(micros, Ordering::Relaxed);
        *lock_mutex(&self.sync_began) = None;
        increment_by(&self.syncs, 1);
        self.sync_ended.notify_waiters();
    }

    pub(crate) fn to_stats(&self, tail_bytes: u64) -> StorageStats {
        let read = |counter: &AtomicU64| counter.load(Ordering::Relaxed);
        StorageStats {
            records: read(&self.records),
            syncs: read(&self.syncs),
            bytes_written: read(&self.bytes_written),
            entries: read(&self.entries),
            bytes_carried: read(&self.bytes_carried),
            segments_removed: read(&self.segments_removed),
            disk_reads: read(&self.disk_reads),
            sync_micros: self.sync_micros.each_ref().map(read),
            sync_micros_sum: read(&self.sync_micros_sum),
            segments: read(&self.segments),
            segment_bytes: read(&self.segment_bytes),
            live_bytes: read(&self.live_bytes),
            tail_bytes,
        }
    }
}
