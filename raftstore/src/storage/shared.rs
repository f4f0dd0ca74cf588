//! State shared by the storage's handles, its log writer and its snapshots: the disk, the queue, the groups, and the error
//! that stopped them, if any.

use super::log::damage::DamagedSegments;
use super::log::queue::{LogWriteQueue, QueuedWrite};
use super::log::record::RecordOwner;
use super::log::recovery::SegmentInfo;
use super::log::segment::OpenSegmentCache;
use super::log::state::{GroupLogState, GroupStorage};
use super::snapshot_tables::TableRemovalQueue;
use super::stats::StorageCounters;
use crate::capacity::reserve::DiskReserve;
use crate::config::StorageConfig;
use crate::disk::{Disk, DiskError};
use crate::error::StorageError;
use crate::locks::lock_mutex;
use crate::values::file::SharedValueFileState;
use crate::values::store::NodeValueState;
use proto::{FormatLevel, GroupId};
use std::collections::{BTreeMap, VecDeque};
use std::fmt;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, OnceLock, Weak};
use tokio::sync::watch;

/// Held by every handle; closes the queue when dropped.
#[derive(Debug)]
pub(crate) struct StorageCloseGuard {
    pub(crate) shared: Arc<SharedStorage>,
}

/// Returns the data size of a group's machine; `None` until it has fully recovered.
struct MachineSizeGetter(Box<dyn Fn(GroupId) -> Option<u64> + Send + Sync>);

impl fmt::Debug for MachineSizeGetter {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Machines")
    }
}

/// State shared by handles and the log writer.
#[derive(Debug)]
pub(crate) struct SharedStorage {
    pub(crate) disk: Arc<dyn Disk>,
    pub(crate) config: StorageConfig,
    pub(crate) queue: Arc<LogWriteQueue>,
    pub(crate) bin: Arc<TableRemovalQueue>,
    pub(crate) open_segments: OpenSegmentCache,
    pub(crate) damaged_segments: DamagedSegments,
    /// The writer's segments. Each leaves this list before it leaves the disk.
    pub(super) segments: Mutex<VecDeque<SegmentInfo>>,
    /// The damage to a cell or the mark that the last verification could not repair.
    pub(super) cell_damage: Mutex<Option<StorageError>>,
    pub(crate) counters: StorageCounters,
    pub(crate) reserve: Arc<DiskReserve>,
    pub(crate) values: Arc<NodeValueState>,
    /// Set before the first write.
    pub(super) owner: OnceLock<RecordOwner>,
    /// The source of each group's data size.
    machines: OnceLock<MachineSizeGetter>,
    groups: Mutex<BTreeMap<GroupId, Arc<GroupStorage>>>,
    /// Above every number in use.
    next_snapshot: AtomicU64,
    /// Each snapshot that is being written holds a clone.
    pub(super) snapshot_writers: Arc<()>,
    /// The first error, for good.
    pub(super) failure: watch::Sender<Option<StorageError>>,
    /// Whether the log writer has ended and released the disk.
    pub(super) ended: watch::Sender<bool>,
}

impl Drop for StorageCloseGuard {
    fn drop(&mut self) {
        self.shared.queue.close();
    }
}

impl SharedStorage {
    /// For a disk that was recovered, with its `groups`; `next_snapshot` is above every number in use.
    pub(super) fn new(
        disk: Arc<dyn Disk>,
        config: StorageConfig,
        queue: Arc<LogWriteQueue>,
        bin: Arc<TableRemovalQueue>,
        values: Arc<SharedValueFileState>,
        groups: BTreeMap<GroupId, Arc<GroupStorage>>,
        next_snapshot: u64,
    ) -> Arc<Self> {
        Arc::new_cyclic(|shared: &Weak<Self>| {
            let (shared, stopped) = (Weak::clone(shared), Weak::clone(shared));
            let data_bytes = move || shared.upgrade().map_or(0, |shared| shared.largest_data_bytes());
            let reserve = DiskReserve::new(Arc::clone(&disk), config.clone(), data_bytes);
            let stop = move |error| {
                if let Some(shared) = stopped.upgrade() {
                    shared.stop_with_error(error);
                }
            };
            Self {
                open_segments: OpenSegmentCache::new(Arc::clone(&disk)),
                values: NodeValueState::new(values, Arc::clone(&reserve), stop),
                reserve,
                damaged_segments: DamagedSegments::default(),
                segments: Mutex::default(),
                cell_damage: Mutex::default(),
                owner: OnceLock::new(),
                machines: OnceLock::new(),
                disk,
                config,
                queue,
                bin,
                counters: StorageCounters::default(),
                groups: Mutex::new(groups),
                next_snapshot: AtomicU64::new(next_snapshot),
                snapshot_writers: Arc::default(),
                failure: watch::Sender::new(None),
                ended: watch::Sender::new(false),
            }
        })
    }

    /// Sets the callback for a group's data size; returns whether it was unset before.
    pub(super) fn set_data_size_source(
        &self,
        data_bytes: impl Fn(GroupId) -> Option<u64> + Send + Sync + 'static,
    ) -> bool {
        self.machines.set(MachineSizeGetter(Box::new(data_bytes))).is_ok()
    }

    /// The owner that new records name; `None` below level 5.
    pub(crate) fn record_owner(&self) -> Option<RecordOwner> {
        self.owner.get().copied().filter(|_| self.values.format_level() >= FormatLevel::FILE_IDS)
    }

    pub(crate) fn get_or_create_group(&self, id: GroupId) -> Arc<GroupStorage> {
        let mut groups = lock_mutex(&self.groups);
        Arc::clone(groups.entry(id).or_insert_with(|| Arc::new(GroupStorage::new(id))))
    }

    pub(crate) fn group_count(&self) -> usize {
        lock_mutex(&self.groups).len()
    }

    /// The size of the entries that all groups hold in memory.
    pub(crate) fn tail_bytes(&self) -> u64 {
        self.all_groups().iter().map(|group| group.lock_state().view.tail.size_bytes() as u64).sum()
    }

    /// All groups, in order.
    pub(crate) fn all_groups(&self) -> Vec<Arc<GroupStorage>> {
        lock_mutex(&self.groups).values().cloned().collect()
    }

    /// The data of the largest group. Where its machine does not know yet, it is at most what the last snapshot and the
    /// log hold.
    fn largest_data_bytes(&self) -> u64 {
        let known = |id| self.machines.get().and_then(|machines| (machines.0)(id));
        let groups = self.all_groups();
        groups
            .iter()
            .map(|group| known(group.id).unwrap_or_else(|| group.lock_state().snapshot_and_log_bytes()))
            .max()
            .unwrap_or(0)
    }

    pub(crate) fn allocate_snapshot_number(&self) -> u64 {
        self.next_snapshot.fetch_add(1, Ordering::Relaxed)
    }

    /// The error that stopped the storage, if one did.
    pub(crate) fn check_not_failed(&self) -> Result<(), StorageError> {
        self.failure.borrow().clone().map_or(Ok(()), Err)
    }

    /// Also fails if the storage was closed.
    pub(crate) fn check_healthy_and_open(&self) -> Result<(), StorageError> {
        if *self.ended.borrow() { Err(self.stop_error()) } else { self.check_not_failed() }
    }

    /// Why nothing can be written any more.
    pub(crate) fn stop_error(&self) -> StorageError {
        self.failure.borrow().clone().unwrap_or(StorageError::Closed)
    }

    /// Waits for capacity, then checks the group's state with `check` and queues the item in one step.
    pub(crate) async fn submit_write(
        &self,
        mut item: QueuedWrite,
        check: impl FnOnce(&GroupLogState) -> Result<(), StorageError>,
    ) -> Result<(), StorageError> {
        item.permit = Some(self.queue.acquire_capacity(item.bytes).await.ok_or_else(|| self.stop_error())?);
        let group = Arc::clone(&item.group);
        let state = group.lock_state();
        check(&state)?;
        self.queue.push(item).map_err(|_| self.stop_error())
    }

    /// Stops the storage for good: nothing more is written, waiting callers get the error, and the host learns why.
    pub(crate) fn stop_with_error(&self, error: StorageError) {
        let is_full = error.is_full();
        let error = match error {
            StorageError::Disk(DiskError::Io { during, error }) if is_full => {
                let during = format!("disk is full{}: {during}", self.reserve.directory_suffix());
                DiskError::Io { during, error }.into()
            }
            error => error,
        };
        let first = self.failure.send_if_modified(|failure| {
            let first = failure.is_none();
            failure.get_or_insert_with(|| error.clone());
            first
        });
        // Work that outlives the writer may find the disk closed.
        if first && !*self.ended.borrow() {
            tracing::error!(%error, "storage stops");
        }
        let stopped = self.stop_error();
        for item in self.queue.close_and_drain() {
            item.done.complete(Err(stopped.clone()));
        }
    }

    pub(crate) fn mark_writer_ended(&self) {
        self.ended.send_replace(true);
    }
}
