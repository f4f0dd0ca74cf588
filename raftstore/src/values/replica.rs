//! One replica's value files, and its share of the node's memory.
//!
//! The files' lock is taken after the machine's, never before.

use super::file_set::ValueFileSet;
use super::read::PinnedValue;
use super::store::NodeValueState;
use crate::config::RaftConfig;
use crate::error::StorageError;
use crate::locks::lock_mutex;
use crate::verification::provenance::ReplicaProvenance;
use proto::{FormatLevel, GroupId};
use raftstore_machine::{ColdValue, TieredMachine, ValueUsage};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;
use tokio::sync::watch;
use tokio::time::Instant;

/// The smallest value file is this fraction of the smallest log that is worth a snapshot.
const FILE_BYTES_SHARE: u64 = 16;

/// How long the next snapshot is assumed to need more than the last one that filled the disk.
const OVERFLOW_TTL: Duration = Duration::from_secs(60);

/// A repair counts as stalled after this many rounds.
const REPAIR_ROUNDS_MAX: u64 = 4;

/// See the [module](self).
#[derive(Debug)]
pub(crate) struct ReplicaValues {
    pub(crate) store: Arc<NodeValueState>,
    /// Every file that the machine refers to.
    files: Mutex<ValueFileSet>,
    /// What the machine's values count for in the node's memory.
    memory_bytes: AtomicU64,
    /// Damaged values for which the last repair found no intact copy.
    pub(super) unreadable: AtomicU64,
    /// The rounds of reclamation since a file has been damaged.
    pub(crate) repair_rounds: AtomicU64,
    pub(crate) provenance: ReplicaProvenance,
    /// How much a snapshot had written when the disk was full, and when.
    pub(super) overflow: Mutex<Option<(u64, Instant)>>,
    /// Set by reclamation, which needs a snapshot to release files, and cleared once the compactor has made a whole one since.
    pub(crate) wants_snapshot: watch::Sender<bool>,
}

impl ReplicaValues {
    pub(crate) fn new(store: Arc<NodeValueState>, group: GroupId, config: &RaftConfig) -> Self {
        let files = ValueFileSet::new(
            store.directory.clone(),
            group,
            config.snapshot_log_bytes_min / FILE_BYTES_SHARE,
        );
        Self {
            provenance: ReplicaProvenance::new(store.directory.disk.clone(), group),
            store,
            files: Mutex::new(files),
            memory_bytes: AtomicU64::new(0),
            unreadable: AtomicU64::new(0),
            repair_rounds: AtomicU64::new(0),
            overflow: Mutex::default(),
            wants_snapshot: watch::Sender::new(false),
        }
    }

    pub(crate) fn lock_files(&self) -> MutexGuard<'_, ValueFileSet> {
        lock_mutex(&self.files)
    }

    /// Called under the same hold of the machine's lock in which `value` was found.
    pub(crate) fn pin(&self, value: ColdValue) -> PinnedValue {
        self.lock_files().pin(value)
    }

    /// Moves values between memory and files. Called under the machine's write lock.
    pub(crate) fn update<T>(
        &self,
        machine: &mut dyn TieredMachine,
        update: impl FnOnce(&mut dyn TieredMachine, &mut ValueFileSet) -> T,
    ) -> T {
        if self.store.format_level() >= FormatLevel::FILE_IDS {
            machine.enable_extents();
        }
        let updated = update(machine, &mut self.lock_files());
        self.record_memory(machine.value_usage().memory_bytes);
        updated
    }

    /// The least that the next snapshot from a leader writes, by the last attempt.
    pub(crate) fn overflow_bytes(&self) -> u64 {
        lock_mutex(&self.overflow)
            .filter(|(_, at)| at.elapsed() < OVERFLOW_TTL)
            .map_or(0, |(bytes, _)| bytes + bytes / 4)
    }

    /// Whether damaged files may stay until an operator acts.
    pub(super) fn is_repair_stalled(&self) -> bool {
        self.repair_rounds.load(Ordering::Relaxed) >= REPAIR_ROUNDS_MAX || self.store.reserve.is_space_low()
    }

    pub(crate) fn memory_bytes(&self) -> u64 {
        self.memory_bytes.load(Ordering::Relaxed)
    }

    /// Called under the machine's write lock, after each change. A marker may arrive before a starting node knows its level.
    pub(crate) fn record_usage(&self, usage: ValueUsage) {
        if usage.file_values > 0 && !self.store.memory.is_enabled() {
            self.store.enable();
        }
        self.record_memory(usage.memory_bytes);
    }

    fn record_memory(&self, bytes: u64) {
        let before = self.memory_bytes();
        if before != bytes {
            self.memory_bytes.store(bytes, Ordering::Relaxed);
            self.store.memory.record_change(before, bytes);
        }
    }

    /// Flushes the machine's files if at least `bytes_min` wait.
    pub(super) async fn flush(&self, bytes_min: u64) -> Result<(), StorageError> {
        if self.lock_files().unflushed_bytes() < bytes_min {
            return Ok(());
        }
        let files = self.lock_files().unflushed_files();
        self.store.flush(files, None).await
    }
}

impl Drop for ReplicaValues {
    fn drop(&mut self) {
        self.record_memory(0);
    }
}
