//! Dropped data, which the node frees outside the lock on the machine.

use super::copy::DirtyPositions;
use super::shard::Shard;
use super::value::VersionedValue;
use std::sync::Arc;

/// Dropped data that waits to be freed. Freeing takes about a second per gigabyte, so no request should wait for it. It
/// should also be gradual: an allocator that gets millions of blocks back stalls the next allocations for as long again.
#[derive(Debug, Default)]
#[must_use = "dropping it frees the memory: not under a lock for which others wait"]
pub struct DeferredFreeQueue {
    /// Each with its size, which its machine counts while it is here.
    pub(super) shards: Vec<(Shard, Arc<usize>)>,
    /// The values of keys in dropped spaces.
    pub(super) entries: Vec<VersionedValue>,
    /// The dirty sets that running copies kept for these shards.
    pub(super) places: Vec<DirtyPositions>,
}

impl DeferredFreeQueue {
    /// Whether there is nothing to free.
    pub fn is_empty(&self) -> bool {
        self.shards.is_empty() && self.entries.is_empty() && self.places.is_empty()
    }

    /// Frees at most `records` records.
    pub fn free(&mut self, records: usize) {
        for _ in 0..records {
            if let Some((shard, _)) = self.shards.last_mut() {
                if !shard.free_one_record() {
                    self.shards.pop();
                }
            } else if let Some(entry) = self.entries.pop() {
                drop(entry);
            } else if let Some(places) = self.places.last_mut() {
                if places.pop_first().is_none() {
                    self.places.pop();
                }
            } else {
                return;
            }
        }
    }
}
