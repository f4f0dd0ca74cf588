//! Carries the bounds of idle partitions from one Fetch of a connection to the next. A consumer sends a new Fetch after every record,
//! and each would otherwise read the bounds of all its partitions.
//!
//! The requests then act as one long poll: a partition is read again when the watch reports it, and when its bounds are older than the
//! consumer is willing to wait. Only bounds that this consumer has been told at the same offset are repeated, so it never takes a
//! partition to have ended too early.

use parking_lot::Mutex;
use service_host::Host;
use service_partitions::{AppendWatch, PartitionBounds};
use std::sync::{Arc, OnceLock};
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio::task::AbortHandle;
use tokio::time::Instant;

/// The memory for all connections together, on a large node.
const CACHE_BYTES_MAX: usize = 64 << 20;

/// A topic's id, a partition's index, the offset, and whether the consumer reads only committed records.
pub(crate) type FetchPosition = (u64, u32, u64, bool);

/// What a connection's last Fetch has left. Clones share it.
#[derive(Clone)]
pub(crate) struct IdlePartitions {
    pub(crate) last: Arc<Mutex<Option<LastFetch>>>,
    pub(crate) room: Arc<Semaphore>,
}

/// The bytes that a node's connections may still take.
struct IdlePartitionBudget(Arc<Semaphore>);

pub(crate) struct LastFetch {
    /// It has run since before the bounds were read.
    pub(crate) watch: AppendWatch,
    /// In the watch's order; `None` for a partition that was not idle.
    pub(crate) partitions: Vec<Option<(FetchPosition, PartitionBounds, Instant)>>,
    pub(crate) expiry: AbortHandle,
    pub(crate) _memory: OwnedSemaphorePermit,
}

impl Drop for LastFetch {
    fn drop(&mut self) {
        self.expiry.abort();
    }
}

impl IdlePartitions {
    pub(crate) fn new(host: &Host) -> Self {
        let create =
            || IdlePartitionBudget(Arc::new(Semaphore::new(host.memory().cache_bytes(CACHE_BYTES_MAX))));
        Self {
            last: Arc::default(),
            room: host.shared::<OnceLock<IdlePartitionBudget>>().get_or_init(create).0.clone(),
        }
    }
}
