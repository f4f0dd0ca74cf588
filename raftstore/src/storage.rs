//! A node's durable state: one log for all its groups, one current snapshot for each.
//!
//! ```text
//!   GroupLog (g0) ─┐                                             ┌─ view: what the group sees, at once
//!   GroupLog (g1) ─┼─▶ LogWriteQueue ─▶ log writer ─▶ segment ───┤
//!   SnapshotWriter ┘   bounded          one record,   one table  └─ index: what the disk has, after the sync
//!                                       one sync      of the Disk
//! ```
//!
//! This relies on [`Disk`] for durability and nothing else, and on openraft for calling each group's log in
//! turn. It must never acknowledge what was not synced, never retry on a file after an error (the storage stops
//! with the first, see [`NodeStorage::watch_failure`]), and never run a replica on a log that lost something it acknowledged.

mod identity;
pub(crate) mod log;
pub(crate) mod manifest;
pub(crate) mod shared;
pub(crate) mod snapshot;
pub(crate) mod snapshot_tables;
mod stats;
mod sync_probe;

#[cfg(test)]
mod tests;

pub use identity::NodeIdentity;
pub(crate) use stats::increment_by;
pub use stats::{LATENCY_BUCKETS, StorageStats};

use crate::capacity::reserve::DiskReserve;
use crate::config::StorageConfig;
use crate::disk::{Disk, run_blocking_io};
use crate::error::StorageError;
use crate::values::file::SharedValueFileState;
use crate::values::store::NodeValueState;
use log::GroupLog;
use log::queue::LogWriteQueue;
use log::record::RecordOwner;
use log::recovery::{LogRecoveryOptions, LogRecoveryResult, replay_log};
use log::state::GroupStorage;
use log::writer::LogWriter;
use proto::GroupId;
use shared::{SharedStorage, StorageCloseGuard};
use snapshot::SnapshotStore;
use snapshot_tables::TableRemovalQueue;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use tokio::sync::watch;

/// A node's durable state. Handles share it; it closes with the last of them, and of the logs and snapshot
/// stores made from it.
#[derive(Clone, Debug)]
pub(crate) struct NodeStorage {
    handle: Arc<StorageCloseGuard>,
}

impl NodeStorage {
    /// Recovers the state on `disk`, or initializes an empty disk, and starts the log writer. Called within a runtime. Also
    /// returns the tables and value files that the quarantine keeps.
    ///
    /// # Errors
    /// [`StorageError`] if the disk belongs to another node or cluster, was written by a newer build, is damaged, or lost
    /// something that was acknowledged. Nothing was written or removed then.
    pub(crate) async fn recover(
        disk: Arc<dyn Disk>,
        identity: NodeIdentity,
        config: StorageConfig,
        options: LogRecoveryOptions,
    ) -> Result<(Self, Vec<String>), StorageError> {
        config.validate().map_err(StorageError::Refused)?;
        let queue = Arc::new(LogWriteQueue::new(config.queue_bytes_max));
        let woken = Arc::clone(&queue);
        let bin = Arc::new(TableRemovalQueue::new(move || woken.wake_writer()));
        let removals = Arc::clone(&bin);
        let values = SharedValueFileState::new(Arc::clone(&disk), move |file| {
            removals.schedule_removal([file].into_iter())
        });
        let work = {
            let (disk, bin, values, config) =
                (Arc::clone(&disk), Arc::clone(&bin), Arc::clone(&values), config.clone());
            async move {
                identity.verify_or_write(&*disk)?;
                replay_log(&disk, &bin, &values, &config, &options)
            }
        };
        let LogRecoveryResult { groups, next_snapshot, log, quarantined } =
            run_blocking_io(&disk, work).await??;
        let shared = SharedStorage::new(disk, config, queue, bin, values, groups, next_snapshot);
        let has_value_files = |group: &Arc<GroupStorage>| {
            group.lock_state().durable.snapshot.as_ref().is_some_and(|it| !it.value_files().is_empty())
        };
        if shared.all_groups().iter().any(has_value_files) {
            shared.values.enable();
        }
        let writer = LogWriter::new(Arc::clone(&shared), log);
        shared.disk.drive("log-writer", Box::pin(writer.run()))?;
        let (ended, queue) = (shared.ended.subscribe(), Arc::clone(&shared.queue));
        common::task::spawn(Arc::clone(&shared.reserve).maintain_reserve(ended, move || queue.wake_writer()));
        let storage = Self { handle: Arc::new(StorageCloseGuard { shared }) };
        let stats = storage.stats();
        tracing::info!(
            groups = storage.group_ids().len(),
            segments = stats.segments,
            bytes = stats.segment_bytes,
            "log recovered"
        );
        Ok((storage, quarantined))
    }

    /// [`recover`](Self::recover) for a disk that no host has used.
    #[cfg(test)]
    pub(crate) async fn open_storage(
        disk: Arc<dyn Disk>,
        identity: NodeIdentity,
        config: StorageConfig,
    ) -> Result<Self, StorageError> {
        Ok(Self::recover(disk, identity, config, LogRecoveryOptions::default()).await?.0)
    }

    /// Sets the owner of new records; call it once.
    pub(crate) fn set_record_owner(&self, owner: RecordOwner) {
        assert!(self.handle.shared.owner.set(owner).is_ok(), "the host sets the owner of its records once");
    }

    /// Removes tables and value files that have left the quarantine.
    pub(crate) fn schedule_removal(&self, names: Vec<String>) {
        self.handle.shared.bin.schedule_removal(names.into_iter());
    }

    /// The log of a group; every handle to it is the same log. Only one of them may write.
    pub(crate) fn group_log(&self, group: GroupId) -> GroupLog {
        GroupLog::new(Arc::clone(&self.handle), self.handle.shared.get_or_create_group(group))
    }

    /// The snapshots of a group.
    pub(crate) fn snapshot_store(&self, group: GroupId) -> SnapshotStore {
        SnapshotStore::new(Arc::clone(&self.handle), self.handle.shared.get_or_create_group(group))
    }

    /// The groups that have state here.
    pub(crate) fn group_ids(&self) -> Vec<GroupId> {
        let groups = self.handle.shared.all_groups();
        groups.iter().filter(|group| !group.lock_state().has_no_state()).map(|group| group.id).collect()
    }

    /// Durably erases a group's log, vote and snapshot: its replica has left this node for good, and the group's handles are
    /// no longer used. A snapshot still being built is discarded.
    ///
    /// # Errors
    /// If the storage has stopped.
    pub(crate) async fn erase_group(&self, group: GroupId) -> Result<(), StorageError> {
        self.group_log(group).erase_group().await
    }

    /// What verifications have found in the log, the cells and the mark, and is not repaired yet.
    pub(crate) fn unrepaired_damage(&self) -> Vec<StorageError> {
        let shared = &self.handle.shared;
        let in_cells = crate::locks::lock_mutex(&shared.cell_damage).clone();
        shared.damaged_segments.cause().into_iter().chain(in_cells).collect()
    }

    /// The first error, as soon as there is one: the node must stop.
    pub(crate) fn watch_failure(&self) -> watch::Receiver<Option<StorageError>> {
        self.handle.shared.failure.subscribe()
    }

    /// Sets the callback that returns each group's data size; call it once.
    pub(crate) fn set_data_size_source(
        &self,
        data_bytes: impl Fn(GroupId) -> Option<u64> + Send + Sync + 'static,
    ) {
        let is_first = self.handle.shared.set_data_size_source(data_bytes);
        assert!(is_first, "the host sets once where the storage asks for the machines' data");
    }

    /// The disk space reserve.
    pub(crate) fn disk_reserve(&self) -> &Arc<DiskReserve> {
        &self.handle.shared.reserve
    }

    pub(crate) fn value_store(&self) -> &Arc<NodeValueState> {
        &self.handle.shared.values
    }

    /// Whether the log writer has ended and released the disk.
    pub(crate) fn watch_writer_exit(&self) -> watch::Receiver<bool> {
        self.handle.shared.ended.subscribe()
    }

    /// The storage's counters so far.
    pub(crate) fn stats(&self) -> StorageStats {
        self.handle.shared.counters.to_stats(self.handle.shared.tail_bytes())
    }

    /// The number of the last record that is known to be durable; it rises for as long as the disk lives.
    pub(crate) fn durable_sequence(&self) -> u64 {
        self.handle.shared.counters.sequence.load(Ordering::Relaxed)
    }

    /// Writes what is still queued, then closes the disk. Every later call is rejected.
    ///
    /// # Errors
    /// The first error of this storage, if there is one.
    pub(crate) async fn close(&self) -> Result<(), StorageError> {
        let shared = &self.handle.shared;
        shared.queue.close();
        let mut ended = shared.ended.subscribe();
        if ended.wait_for(|ended| *ended).await.is_err() {
            tracing::debug!("the log writer was gone already");
        }
        let failure = shared.failure.borrow().clone();
        failure.map_or(Ok(()), Err)
    }
}
