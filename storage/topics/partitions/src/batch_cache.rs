//! The decoded batches in which readers have stopped, so that paging through a batch decodes it once. The node keeps them
//! rather than each cursor, because polls have no state, and readers of one batch can share it.
//!
//! They stay in the node's budget, so they go soon: when nobody reads them, or when a read has to wait for memory.

use crate::state::PartitionBounds;
use crate::topic::{Partition, PartitionId};
use parking_lot::Mutex;
use record_batch::DecodedBatch;
use service_host::{MemoryAccount, Reservation};
use std::collections::BTreeMap;
use std::sync::{Arc, Weak};
use std::time::Duration;
use tokio::time::{Instant, sleep};

/// A batch goes when it has not been read for between one and two of these.
const IDLE_TIMEOUT: Duration = Duration::from_secs(1);

/// A partition, and the offset after a batch.
type BatchId = (PartitionId, u64);

pub(crate) struct BatchCache {
    account: MemoryAccount,
    /// With the time of the last read.
    batches: Mutex<BTreeMap<BatchId, (Instant, Arc<CachedBatch>)>>,
}

/// A batch of committed records.
pub(crate) struct CachedBatch {
    pub(crate) decoded: DecodedBatch,
    /// The progress of compaction when it was read.
    clean_offset: u64,
    _memory: Reservation,
}

impl BatchCache {
    pub(crate) fn new(account: MemoryAccount) -> Arc<Self> {
        Arc::new(Self { account, batches: Mutex::default() })
    }

    /// The batch that holds `offset`, unless retention or compaction may have removed records of it.
    pub(crate) fn get(
        &self,
        partition: &Partition,
        bounds: PartitionBounds,
        offset: u64,
    ) -> Option<Arc<CachedBatch>> {
        let (mut batches, id) = (self.batches.lock(), partition.id());
        let (_, (read, batch)) = batches.range_mut((id, offset.saturating_add(1))..=(id, u64::MAX)).next()?;
        let readable = batch.decoded.stored().base_offset().max(bounds.start_offset)..bounds.stable_offset;
        (readable.contains(&offset) && batch.clean_offset == bounds.clean_offset).then(|| {
            *read = Instant::now();
            batch.clone()
        })
    }

    /// Keeps a batch. The others go while all take more than half of what one request may.
    pub(crate) fn insert(
        self: &Arc<Self>,
        partition: &Partition,
        bounds: PartitionBounds,
        decoded: DecodedBatch,
        reserved: Reservation,
    ) {
        let (id, mut memory) = ((partition.id(), decoded.stored().end_offset()), self.account.empty());
        memory.merge(reserved);
        while self.account.held_bytes() > self.account.bytes_max() / 2 && self.evict_oldest() {}
        let batch = Arc::new(CachedBatch { decoded, clean_offset: bounds.clean_offset, _memory: memory });
        self.batches.lock().insert(id, (Instant::now(), batch.clone()));
        common::task::spawn(self.clone().evict_when_idle(id, Arc::downgrade(&batch)));
    }

    /// Returns false if the cache is empty.
    pub(crate) fn evict_oldest(&self) -> bool {
        let mut batches = self.batches.lock();
        let oldest = batches.iter().min_by_key(|(_, (read, _))| *read).map(|(id, _)| *id);
        oldest.and_then(|id| batches.remove(&id)).is_some()
    }

    async fn evict_when_idle(self: Arc<Self>, id: BatchId, batch: Weak<CachedBatch>) {
        while batch.strong_count() > 0 {
            sleep(IDLE_TIMEOUT).await;
            let mut batches = self.batches.lock();
            if batches.get(&id).is_some_and(|(read, _)| read.elapsed() >= IDLE_TIMEOUT) {
                batches.remove(&id);
            }
        }
    }
}
