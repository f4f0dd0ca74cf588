//! What all replicas of a node share for their values: the directory, the memory and the disk's space.

use super::file::{SharedValueFileState, SpaceCheck, ValueFile};
use super::memory::ValueMemoryTracker;
use super::read_window::ValueReadWindow;
use super::stats::ValueCounters;
use crate::capacity::reserve::DiskReserve;
use crate::capacity::reserve::loan::SnapshotSpaceGuard;
use crate::disk::{DiskReadPool, run_blocking_io};
use crate::error::StorageError;
use proto::{FormatLevel, NodeId};
use std::collections::BTreeMap;
use std::fmt;
use std::sync::{Arc, Mutex};
use tokio::sync::Semaphore;

/// The most memory of replies that wait for values.
pub(crate) const WAITING_REPLY_BYTES_MAX: usize = 16 << 20;

/// How many replicas read a batch of values for their verifications at once.
const VERIFYING_REPLICAS_MAX: usize = 2;

/// See the [module](self).
pub(crate) struct NodeValueState {
    pub(super) directory: Arc<SharedValueFileState>,
    pub(super) reserve: Arc<DiskReserve>,
    pub(crate) memory: ValueMemoryTracker,
    pub(crate) counters: ValueCounters,
    /// The memory of replies that wait for values, in bytes.
    pub(crate) waiting_replies: Arc<Semaphore>,
    pub(crate) client_reads: ValueReadWindow,
    /// Bounds the hedged reads that are in flight to each peer.
    pub(super) hedged_reads: Mutex<BTreeMap<NodeId, Arc<Semaphore>>>,
    /// Held while a replica copies values to reclaim space, so that the room which it has measured stays its own.
    pub(super) reclaiming: tokio::sync::Mutex<()>,
    /// These bound the memory of all replicas' verifications: a permit for a batch of values, and the lock for a snapshot and a log.
    pub(crate) verifying_values: Semaphore,
    /// Holds when the last complete read of the log began.
    pub(crate) verifying_tables: tokio::sync::Mutex<Option<tokio::time::Instant>>,
    /// Stops the storage.
    stop: Box<dyn Fn(StorageError) + Send + Sync>,
}

impl NodeValueState {
    pub(crate) fn new(
        directory: Arc<SharedValueFileState>,
        reserve: Arc<DiskReserve>,
        stop: impl Fn(StorageError) + Send + Sync + 'static,
    ) -> Arc<Self> {
        let (memory, counters) = (ValueMemoryTracker::default(), ValueCounters::default());
        Arc::new(Self {
            directory,
            reserve,
            memory,
            counters,
            waiting_replies: Arc::new(Semaphore::new(WAITING_REPLY_BYTES_MAX)),
            client_reads: ValueReadWindow::default(),
            hedged_reads: Mutex::default(),
            reclaiming: Default::default(),
            verifying_values: Semaphore::new(VERIFYING_REPLICAS_MAX),
            verifying_tables: Default::default(),
            stop: Box::new(stop),
        })
    }

    pub(crate) fn disk_reads(&self) -> &Arc<DiskReadPool> {
        &self.directory.reads
    }

    /// See [`Host::raise_format_level`](crate::Host::raise_format_level).
    pub(crate) fn raise_format_level(&self, level: FormatLevel) {
        self.directory.raise_format_level(level);
        if level >= FormatLevel::VALUE_FILES {
            self.enable();
        }
    }

    /// The highest level that the host was told, or that its disk has shown.
    pub(crate) fn format_level(&self) -> FormatLevel {
        self.directory.format_level()
    }

    pub(crate) fn allows_loss_markers(&self) -> bool {
        self.directory.allows_loss_markers()
    }

    /// Lets values move to files from now on, if the disk can have any.
    pub(crate) fn enable(&self) {
        if self.directory.is_supported() {
            self.memory.enable();
        }
    }

    /// See [`DiskReserve::room_for_values`]; none if it cannot be measured.
    pub(super) async fn measure_room(&self) -> u64 {
        let reserve = self.reserve.clone();
        run_blocking_io(&self.directory.disk, async move { reserve.room_for_values() })
            .await
            .flatten()
            .unwrap_or(0)
    }

    /// Removes a file that has lost its last owner. Blocks.
    pub(crate) fn remove_file(&self, name: &str) -> Result<(), StorageError> {
        Ok(self.directory.folder()?.remove(name)?)
    }

    /// Makes `files` durable, within a snapshot's `loan` if there is one.
    ///
    /// # Errors
    /// If the disk is full, the bytes stay in their buffers. Any other failure stops the storage.
    pub(crate) async fn flush(
        &self,
        files: Vec<Arc<ValueFile>>,
        loan: Option<Arc<SnapshotSpaceGuard>>,
    ) -> Result<(), StorageError> {
        let reserve = self.reserve.clone();
        let check_space: SpaceCheck = Arc::new(move |bytes| match &loan {
            Some(loan) => loan.ensure_space(bytes),
            None => reserve.ensure_value_space(bytes),
        });
        for file in files {
            file.flush(&check_space).await.inspect_err(|error| {
                if !error.is_full() {
                    (self.stop)(error.clone());
                }
            })?;
        }
        Ok(())
    }
}

impl fmt::Debug for NodeValueState {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("NodeValueState").field(&self.directory).field(&self.memory).finish()
    }
}
