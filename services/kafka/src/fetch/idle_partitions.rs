//! Carries the bounds of idle partitions from one Fetch of a connection to the next. A consumer sends a new Fetch after every record,
//! and each would otherwise read the bounds of all its partitions.
//!
//! The requests then act as one long poll: a partition is read again when the watch reports it, and when its bounds are older than the
//! consumer is willing to wait. Only bounds that this consumer has been told at the same offset are repeated, so it never takes a
//! partition to have ended too early.

use super::reading::FetchCursor;
use parking_lot::Mutex;
use service_host::Host;
use service_partitions::{AppendWatch, Isolation, PartitionBounds};
use std::collections::HashMap;
use std::sync::{Arc, OnceLock};
use std::time::Duration;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio::task::AbortHandle;
use tokio::time::{Instant, sleep};

/// How long they wait for the next Fetch, since they hold memory and keep the node's watch running.
const KEPT_MAX: Duration = Duration::from_secs(5);

/// The memory for one partition and its place in the watch, without the topic's name.
const PARTITION_BYTES: usize = 512;

/// The memory for all connections together, on a large node.
const CACHE_BYTES_MAX: usize = 64 << 20;

/// A topic's id, a partition's index, the offset, and whether the consumer reads only committed records.
type FetchPosition = (u64, u32, u64, bool);

/// What a connection's last Fetch has left. Clones share it.
#[derive(Clone)]
pub(crate) struct IdlePartitions {
    last: Arc<Mutex<Option<LastFetch>>>,
    room: Arc<Semaphore>,
}

/// The bytes that a node's connections may still take.
struct CacheRoom(Arc<Semaphore>);

struct LastFetch {
    /// It has run since before the bounds were read.
    watch: AppendWatch,
    /// In the watch's order; `None` for a partition that was not idle.
    partitions: Vec<Option<(FetchPosition, PartitionBounds, Instant)>>,
    expiry: AbortHandle,
    _memory: OwnedSemaphorePermit,
}

impl Drop for LastFetch {
    fn drop(&mut self) {
        self.expiry.abort();
    }
}

impl IdlePartitions {
    pub(crate) fn new(host: &Host) -> Self {
        let create = || CacheRoom(Arc::new(Semaphore::new(host.memory().cache_bytes(CACHE_BYTES_MAX))));
        Self {
            last: Arc::default(),
            room: host.shared::<OnceLock<CacheRoom>>().get_or_init(create).0.clone(),
        }
    }

    /// Keeps the bounds of the `cursors` that have nothing to read, if there is memory. `watch` is over the same partitions.
    pub(super) fn keep(&self, watch: AppendWatch, cursors: &[FetchCursor]) {
        let partitions = Vec::from_iter(cursors.iter().map(|cursor| {
            let bounds = cursor.bounds.ok().filter(|_| cursor.fetched.is_none() && !cursor.has_more())?;
            Some((position(cursor), bounds, cursor.bounds_read_at))
        }));
        if partitions.iter().all(Option::is_none) {
            return;
        }
        let bytes: usize =
            cursors.iter().map(|cursor| PARTITION_BYTES + 2 * cursor.partition.topic.name.len()).sum();
        let Some(memory) =
            u32::try_from(bytes).ok().and_then(|bytes| self.room.clone().try_acquire_many_owned(bytes).ok())
        else {
            return;
        };
        let slot = Arc::downgrade(&self.last);
        let expiry = tokio::spawn(async move {
            sleep(KEPT_MAX).await;
            drop(slot.upgrade().and_then(|slot| slot.lock().take()));
        });
        *self.last.lock() =
            Some(LastFetch { watch, partitions, expiry: expiry.abort_handle(), _memory: memory });
    }

    /// Gives `cursors` the bounds that are unchanged and younger than `age_max`. Returns which cursors still need theirs. The caller
    /// already watches their partitions.
    pub(super) fn reuse(&self, cursors: &mut [FetchCursor], age_max: Duration) -> Vec<bool> {
        let Some(last) = self.last.lock().take() else { return vec![true; cursors.len()] };
        let (changes, now) = (last.watch.take_changes(), Instant::now());
        let unchanged = last.partitions.iter().zip(changes).filter_map(|(idle, has_changed)| {
            let (position, bounds, read_at) = (*idle)?;
            (!has_changed && now - read_at < age_max).then_some((position, (bounds, read_at)))
        });
        let unchanged: HashMap<_, _> = unchanged.collect();
        let needs_bounds = |cursor: &mut FetchCursor| {
            let known = unchanged.get(&position(cursor));
            known.map(|(bounds, read_at)| cursor.set_bounds(Ok(*bounds), *read_at)).is_none()
        };
        cursors.iter_mut().map(needs_bounds).collect()
    }
}

fn position(FetchCursor { partition, offset, isolation, .. }: &FetchCursor) -> FetchPosition {
    (partition.topic.id, partition.index, *offset, *isolation == Isolation::ReadCommitted)
}
