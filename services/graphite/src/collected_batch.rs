//! The samples that connections have parsed and not yet queued, and the bound on their memory.

use service_host::Host;
use service_series::SampleBatch;
use service_series::intake::{LineBlock, QueuedBatch, SampleQueue};
use std::sync::Arc;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

/// The memory of all batches that connections are collecting, on a large node.
const COLLECTING_BYTES_MAX: usize = 64 << 20;

/// How many times its length the shortest line takes in a batch.
const LINE_EXPANSION_MAX: usize = 9;

/// Bounds the batches that are not in the queue yet. They wait for as long as the cluster is unavailable, so they must not hold
/// the memory of other services' requests.
#[derive(Clone)]
pub(crate) struct BatchByteBudget {
    free_bytes: Arc<Semaphore>,
    bytes_max: usize,
}

impl BatchByteBudget {
    pub(crate) fn new(host: &Host) -> Self {
        let bytes_max = host.memory().cache_bytes(COLLECTING_BYTES_MAX);
        Self { free_bytes: Arc::new(Semaphore::new(bytes_max)), bytes_max }
    }

    fn bytes_for(&self, block: LineBlock<'_>) -> u32 {
        (block.bytes.len() * LINE_EXPANSION_MAX).min(self.bytes_max) as u32
    }

    pub(crate) fn try_take(&self, block: LineBlock<'_>) -> Option<OwnedSemaphorePermit> {
        self.free_bytes.clone().try_acquire_many_owned(self.bytes_for(block)).ok()
    }

    /// The caller must hold no room, or connections would wait for each other.
    pub(crate) async fn take(&self, block: LineBlock<'_>) -> OwnedSemaphorePermit {
        self.free_bytes
            .clone()
            .acquire_many_owned(self.bytes_for(block))
            .await
            .expect("the semaphore is never closed")
    }
}

/// The samples that a connection has collected, with their room.
#[derive(Default)]
pub(crate) struct CollectedBatch {
    pub(crate) batch: SampleBatch,
    room: Option<OwnedSemaphorePermit>,
    pub(crate) now_ms: u64,
}

impl CollectedBatch {
    /// Keeps as much of its room and `more` as the batch needs.
    pub(crate) fn settle_room(&mut self, mut more: OwnedSemaphorePermit) {
        if let Some(room) = self.room.take() {
            more.merge(room);
        }
        self.room = more.split(more.num_permits().min(2 * self.batch.memory_bytes()));
    }

    /// Queues the samples, if there are any, and frees their room.
    pub(crate) async fn flush(&mut self, queue: &SampleQueue, sender: &str) -> Option<QueuedBatch> {
        let Self { batch, room: _room, now_ms } = std::mem::take(self);
        if batch.is_empty() { None } else { Some(queue.push(sender, now_ms, batch).await) }
    }
}
