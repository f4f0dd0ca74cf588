//! A finished snapshot and its tables, which are removed once no handle to them is left and a newer one is current.

use super::manifest::{SnapshotManifest, snapshot_part_table_name};
use crate::disk::{Disk, DiskReadPool, ExpectedSyncFrequency, OpenTableHandle};
use crate::error::StorageError;
use crate::locks::lock_mutex;
use crate::types::SnapshotMeta;
use crate::values::file::ValueFiles;
use proto::GroupId;
use raftstore_machine::SnapshotChunkCodec;
use std::fmt;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, OnceLock, Weak};
use tokio::sync::watch;

/// A finished snapshot. As long as a handle to it is held, it can be read.
#[derive(Clone)]
pub(crate) struct SnapshotHandle {
    pub(crate) meta: SnapshotMeta,
    /// The bytes of all chunks.
    pub(crate) bytes: u64,
    /// Set on the way to a peer, if the chunks refer to value files.
    pub(crate) chunk_codec: Option<SnapshotChunkCodec>,
    stored: Arc<StoredSnapshot>,
}

#[derive(Debug)]
pub(crate) struct StoredSnapshot {
    manifest: SnapshotManifest,
    tables: Arc<SnapshotTables>,
    /// Those that the manifest names, unless a full disk has [released](crate::values::release) some.
    value_files: Mutex<ValueFiles>,
    /// Set once no more of it may be sent to peers.
    withdrawn: watch::Sender<bool>,
    /// The first damage that was found in its tables.
    damage: OnceLock<StorageError>,
}

impl StoredSnapshot {
    /// The last index that it covers.
    pub(super) fn last_index(&self) -> u64 {
        self.manifest.meta.last_log_id.map_or(0, |id| id.index())
    }

    /// Stops sending it to peers.
    pub(super) fn withdraw_from_peers(&self) {
        self.withdrawn.send_replace(true);
    }
}

impl SnapshotHandle {
    pub(crate) fn new(
        manifest: SnapshotManifest,
        tables: Arc<SnapshotTables>,
        value_files: ValueFiles,
    ) -> Self {
        let (meta, bytes) = (manifest.meta.clone(), manifest.bytes);
        let stored = StoredSnapshot {
            manifest,
            tables,
            value_files: Mutex::new(value_files),
            withdrawn: watch::Sender::new(false),
            damage: OnceLock::new(),
        };
        Self { meta, bytes, chunk_codec: None, stored: Arc::new(stored) }
    }

    pub(crate) fn value_files(&self) -> ValueFiles {
        lock_mutex(&self.stored.value_files).clone()
    }

    pub(crate) fn has_value_file(&self, number: u32) -> bool {
        lock_mutex(&self.stored.value_files).contains_key(&number)
    }

    /// Gives up files whose values the durable log after this snapshot discards.
    pub(crate) fn release_value_files(&self, numbers: &[u32]) {
        let mut files = lock_mutex(&self.stored.value_files);
        for number in numbers {
            files.remove(number);
        }
    }

    /// Whether it has given up any.
    pub(crate) fn lacks_value_files(&self) -> bool {
        lock_mutex(&self.stored.value_files).len() < self.manifest().value_files.len()
    }

    pub(crate) fn manifest(&self) -> &SnapshotManifest {
        &self.stored.manifest
    }

    pub(super) fn tables(&self) -> &SnapshotTables {
        &self.stored.tables
    }

    /// Checks that every part is among the tables.
    pub(crate) fn check_parts_exist(&self, tables: &[String]) -> Result<(), StorageError> {
        let stored = &self.stored;
        let mut parts = (0..stored.manifest.parts).map(|part| stored.tables.part_table_name(part));
        match parts.find(|name| !tables.contains(name)) {
            None => Ok(()),
            Some(name) => Err(self.report_damage(format!("{name} is missing"))),
        }
    }

    /// The damage that a start or a reader has found, if any.
    pub(crate) fn damage(&self) -> Option<StorageError> {
        self.stored.damage.get().cloned()
    }

    pub(crate) fn report_damage(&self, why: String) -> StorageError {
        let error = || StorageError::Snapshot { snapshot: format!("{:?}", self.stored.tables), why };
        self.stored.damage.get_or_init(error).clone()
    }

    /// Resolves once the snapshot must no longer be sent.
    pub(crate) fn wait_for_withdrawal(&self) -> impl Future<Output = ()> + Send + use<> {
        let mut withdrawn = self.stored.withdrawn.subscribe();
        async move {
            // An error means that it cannot be withdrawn any more.
            if withdrawn.wait_for(|withdrawn| *withdrawn).await.is_err() {
                std::future::pending().await
            }
        }
    }

    /// Keeps the tables: the snapshot is current, durably.
    pub(crate) fn keep_tables(&self) {
        self.stored.tables.set_remove_on_drop(false);
    }

    /// Marks the tables for removal after the last handle: another snapshot is current, durably.
    pub(crate) fn mark_superseded(self) -> Weak<StoredSnapshot> {
        self.stored.tables.set_remove_on_drop(true);
        Arc::downgrade(&self.stored)
    }
}

impl fmt::Debug for SnapshotHandle {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Snapshot").field(&self.stored.manifest).finish()
    }
}

/// The tables of one snapshot. They are removed on drop if the snapshot is unfinished or superseded.
pub(crate) struct SnapshotTables {
    pub(crate) disk: Arc<dyn Disk>,
    pub(super) reads: Arc<DiskReadPool>,
    pub(crate) group: GroupId,
    pub(crate) number: u64,
    part_count: Mutex<u32>,
    remove_on_drop: AtomicBool,
    bin: Arc<TableRemovalQueue>,
}

impl SnapshotTables {
    pub(crate) fn new(
        disk: Arc<dyn Disk>,
        reads: Arc<DiskReadPool>,
        bin: Arc<TableRemovalQueue>,
        group: GroupId,
        number: u64,
        made: u32,
    ) -> Self {
        Self {
            disk,
            reads,
            group,
            number,
            part_count: Mutex::new(made),
            remove_on_drop: AtomicBool::new(false),
            bin,
        }
    }

    /// Creates the next part's table. Only one task creates parts at a time, so the counter is not locked during disk I/O.
    pub(super) fn create_part_table(&self) -> Result<OpenTableHandle, StorageError> {
        let part = self.part_count();
        let table = self.disk.create(&self.part_table_name(part), ExpectedSyncFrequency::Seldom)?;
        *lock_mutex(&self.part_count) = part + 1;
        Ok(OpenTableHandle::new(Arc::clone(&self.disk), table))
    }

    pub(super) fn open_part(&self, part: u32, is_uncached: bool) -> Result<OpenTableHandle, StorageError> {
        let name = self.part_table_name(part);
        let table = if is_uncached { self.disk.open_uncached(&name)? } else { self.disk.open(&name)? };
        Ok(OpenTableHandle::new(Arc::clone(&self.disk), table))
    }

    pub(super) fn part_count(&self) -> u32 {
        *lock_mutex(&self.part_count)
    }

    fn part_table_name(&self, part: u32) -> String {
        snapshot_part_table_name(self.group, self.number, part)
    }

    pub(super) fn set_remove_on_drop(&self, doomed: bool) {
        self.remove_on_drop.store(doomed, Ordering::Release);
    }
}

impl Drop for SnapshotTables {
    fn drop(&mut self) {
        if self.remove_on_drop.load(Ordering::Acquire) {
            self.bin.schedule_removal((0..self.part_count()).map(|part| self.part_table_name(part)));
        }
    }
}

impl fmt::Debug for SnapshotTables {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} of {}", self.number, self.group)
    }
}

/// Tables and value files for the log writer to remove, oldest first. Any left here when the storage closes are removed when it is opened
/// again.
pub(crate) struct TableRemovalQueue {
    tables: Mutex<Vec<String>>,
    wake: Box<dyn Fn() + Send + Sync>,
}

impl fmt::Debug for TableRemovalQueue {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Bin").field(&*lock_mutex(&self.tables)).finish()
    }
}

impl TableRemovalQueue {
    /// Creates an empty queue; `wake` wakes the log writer.
    pub(crate) fn new(wake: impl Fn() + Send + Sync + 'static) -> Self {
        Self { tables: Mutex::default(), wake: Box::new(wake) }
    }

    /// Adds tables that no reader needs any more.
    pub(crate) fn schedule_removal(&self, tables: impl Iterator<Item = String>) {
        lock_mutex(&self.tables).extend(tables);
        (self.wake)();
    }

    pub(crate) fn has_nothing_to_remove(&self) -> bool {
        lock_mutex(&self.tables).is_empty()
    }

    /// Takes everything out.
    pub(crate) fn take_all(&self) -> Vec<String> {
        std::mem::take(&mut lock_mutex(&self.tables))
    }
}
