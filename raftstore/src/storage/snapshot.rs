//! A group's snapshots on disk: written in chunks, made current atomically, and removed when no reader needs them.
//!
//! A snapshot is first made durable and then installed, in two steps: one that a peer sends is complete on this disk before
//! it may replace the log, and nothing of it remains if it is rejected.
//!
//! Chunks (the output of one step of a machine's copy, up to 4 MiB) are concatenated, split into values and stored in tables
//! of at most 32 MiB, the parts: `snap-g1-00000007-p0003` is part 3 of snapshot 7 of group 1. A snapshot becomes current
//! through its **manifest**, which is an operation in the log's own queue: it goes into the record of the next group commit,
//! and into every segment's checkpoint. So a crash finds the old manifest or the new one, never neither and never half of
//! one; and a purge, which follows it in the same queue, never reaches the disk without it. Tables that no current manifest
//! names are leftovers, removed when the storage is next opened; a superseded snapshot's tables are removed after its last
//! reader.

mod chunks;
mod reader;
mod slot;
pub(crate) mod writer;

pub(crate) use super::snapshot_tables::SnapshotHandle;
pub(crate) use reader::SnapshotReader;
pub(crate) use slot::{ReceiveSlotGuard, SnapshotBuildGuard, SnapshotSlotLock};

use crate::capacity::reserve::DiskReserve;
use crate::error::StorageError;
use crate::storage::log::queue::{QueuedWrite, WriteCompletionCallback};
use crate::storage::log::record::LogWriteOperation;
use crate::storage::log::state::{GroupLogState, GroupStorage};
use crate::storage::shared::StorageCloseGuard;
use crate::storage::snapshot_tables::StoredSnapshot;
use std::sync::{Arc, Weak};
use std::time::Duration;
use tokio::sync::oneshot;

/// How often to check whether there is disk space again.
const SPACE_POLL_INTERVAL: Duration = Duration::from_secs(1);

/// One group's snapshots, until the group is erased.
#[derive(Clone, Debug)]
pub(crate) struct SnapshotStore {
    handle: Arc<StorageCloseGuard>,
    group: Arc<GroupStorage>,
    slot: Arc<SnapshotSlotLock>,
    /// The [`GroupLogState::times_forgotten`] of the group when this was made.
    times_forgotten: u64,
}

impl SnapshotStore {
    pub(crate) fn new(handle: Arc<StorageCloseGuard>, group: Arc<GroupStorage>) -> Self {
        let times_forgotten = group.lock_state().times_forgotten;
        Self { handle, group, slot: Arc::default(), times_forgotten }
    }

    /// The slot for writing one snapshot beside the current one.
    pub(crate) fn writer_slot_lock(&self) -> &Arc<SnapshotSlotLock> {
        &self.slot
    }

    /// Fails if the storage has stopped or the group was erased.
    fn check_writable(&self) -> Result<(), StorageError> {
        self.handle.shared.check_not_failed()?;
        self.check_not_erased(&self.group.lock_state())
    }

    /// A copy in progress when its group is dropped ends only at its next write. It must never become current.
    fn check_not_erased(&self, state: &GroupLogState) -> Result<(), StorageError> {
        if state.times_forgotten == self.times_forgotten {
            return Ok(());
        }
        Err(StorageError::Refused(format!("{} was dropped while its snapshot was made", self.group.id)))
    }

    /// The disk space reserve.
    pub(crate) fn disk_reserve(&self) -> &Arc<DiskReserve> {
        &self.handle.shared.reserve
    }

    /// Waits until the disk may have space for a snapshot of the data's current size.
    ///
    /// # Errors
    /// If the storage has stopped or the group was erased.
    pub(crate) async fn wait_for_space(&self, data_bytes: impl Fn() -> u64) -> Result<(), StorageError> {
        loop {
            tokio::time::sleep(SPACE_POLL_INTERVAL).await;
            self.handle.shared.check_healthy_and_open()?;
            self.check_writable()?;
            if self.disk_reserve().has_space_for_snapshot(data_bytes()) {
                return Ok(());
            }
        }
    }

    /// Durably makes a finished snapshot the current one. The previous one is removed after its last reader. If the current
    /// one has a newer log id, it stays.
    ///
    /// # Errors
    /// If the disk fails, the storage has stopped or the group was erased; the current snapshot then stays.
    pub(crate) async fn make_current(&self, snapshot: &SnapshotHandle) -> Result<(), StorageError> {
        let number = |snapshot: &SnapshotHandle| snapshot.manifest().number;
        if self.current_snapshot().as_ref().map(number) == Some(number(snapshot)) {
            return Ok(());
        }
        let (tx, rx) = oneshot::channel();
        let operation = LogWriteOperation::Snapshot(Box::new(snapshot.manifest().clone()));
        let item = QueuedWrite::new(&self.group, operation, WriteCompletionCallback::Waiter(tx));
        let item = QueuedWrite { snapshot: Some(Box::new(snapshot.clone())), ..item };
        self.handle.shared.submit_write(item, |state| self.check_not_erased(state)).await?;
        rx.await.unwrap_or(Err(StorageError::Closed))
    }

    /// Stops sending the superseded snapshots that end before `index`.
    pub(crate) fn stop_sending_snapshots_before(&self, index: u64) {
        for stored in self.superseded_snapshots_in_use().iter().filter(|stored| stored.last_index() < index) {
            stored.withdraw_from_peers();
        }
    }

    fn superseded_snapshots_in_use(&self) -> Vec<Arc<StoredSnapshot>> {
        let mut state = self.group.lock_state();
        state.durable.retired.retain(|retired| retired.strong_count() > 0);
        state.durable.retired.iter().filter_map(Weak::upgrade).collect()
    }

    /// The snapshot that a restart would find.
    pub(crate) fn current_snapshot(&self) -> Option<SnapshotHandle> {
        self.group.lock_state().durable.snapshot.clone()
    }
}
