//! Counts the operations that this node has executed on each shard, to find hot shards.

use proto::ShardId;
use std::sync::atomic::{AtomicU64, Ordering};

/// One shard's counters.
#[derive(Debug, Default)]
struct ShardOperationCounts {
    reads: AtomicU64,
    writes: AtomicU64,
}

/// See the module. Only grows while the process lives.
#[derive(Debug)]
pub(crate) struct ShardTrafficCounters(Vec<ShardOperationCounts>);

impl ShardTrafficCounters {
    /// Creates counters for `shards` shards.
    pub(crate) fn new(shards: u32) -> Self {
        Self((0..shards).map(|_| ShardOperationCounts::default()).collect())
    }

    /// Counts an operation.
    pub(crate) fn record_operation(&self, shard: ShardId, is_read: bool) {
        if let Some(counts) = self.0.get(shard.0 as usize) {
            let counter = if is_read { &counts.reads } else { &counts.writes };
            counter.fetch_add(1, Ordering::Relaxed);
        }
    }

    /// Each shard with its reads and writes, in order.
    pub(crate) fn iter(&self) -> impl Iterator<Item = (ShardId, u64, u64)> {
        let counts = self
            .0
            .iter()
            .map(|counts| (counts.reads.load(Ordering::Relaxed), counts.writes.load(Ordering::Relaxed)));
        (0..).map(ShardId).zip(counts).map(|(shard, (reads, writes))| (shard, reads, writes))
    }
}
