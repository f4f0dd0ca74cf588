//! A node's disk as the log and the snapshots see it: named tables of (number → bytes), a few small cells, the mark of the last
//! record known to be durable, and a folder of value files.
//!
//! There are two implementations: [`SledDisk`], with one small sled database per table, and [`SimulatedDisk`], which
//! separates synced from unsynced bytes so that a test can lose the latter. The layers above rely on exactly three
//! guarantees: writes covered by a completed [`NumberKeyedTable::sync`] survive a crash; of unsynced writes a prefix survives, its last
//! value perhaps damaged; cells and removals are durable when their calls return, or, on a simulated disk, take effect in
//! order.
//!
//! Calls here block, except in [`SimulatedDisk`]. They belong on the threads that [`Disk::drive`] and
//! [`Disk::offload`] provide, never on a worker of the runtime.

mod durable_mark;
mod simulated;
mod sled;
mod value_folder;

pub use self::simulated::{DiskCounters, DiskFault, InterruptedOperationOutcome, SimulatedDisk};
pub use self::sled::SledDisk;
pub use self::sled::closable::ClosableDisk;
pub(crate) use self::sled::scratch_copy::{copy_to_scratch, lock_for_reading};
pub(crate) use self::sled::value_files::RealValueFolder;
pub use self::value_folder::{FileRange, ValueFolder};

use bytes::Bytes;
use futures_util::future::BoxFuture;
use std::fmt;
use std::future::Future;
use std::io;
use std::ops::Deref;
use std::sync::Arc;
use tokio::sync::oneshot;

/// The longest value of a table. Larger ones would leave the database's own file on [`SledDisk`], see there.
pub const VALUE_BYTES_MAX: usize = 96 << 10;

/// The folder in a data directory that holds the chunks of files. [`SledDisk`] neither lists nor resets it: it may hold millions of
/// files, and a chunk never changes, so even one from a rolled-back disk is valid.
pub const CHUNKS_FOLDER: &str = "chunks";

/// Why a disk operation failed. None is worth a retry: after a failed write or sync, the file's contents are unknown.
#[derive(Clone, Debug, thiserror::Error)]
pub enum DiskError {
    /// Another process, or another handle in this one, has the directory open.
    #[error("data directory is in use by another process: {0}")]
    InUse(String),
    /// The operating system returned an error.
    #[error("{during}: {error}")]
    Io {
        /// The operation that failed, and its target.
        during: String,
        /// The reason.
        error: Arc<io::Error>,
    },
    /// The data on disk differs from what was written.
    #[error("{what} is damaged: {why}")]
    Damaged {
        /// The table, cell or file.
        what: String,
        /// What is wrong with it.
        why: String,
    },
    /// There is no such table.
    #[error("table is missing: {0}")]
    Missing(String),
    /// There is such a table already.
    #[error("table exists already: {0}")]
    Exists(String),
    /// The value exceeds [`VALUE_BYTES_MAX`].
    #[error("value of {0} bytes exceeds the limit of {VALUE_BYTES_MAX}")]
    TooLarge(usize),
    /// The simulated machine lost its power, or the thread that worked on the disk was lost.
    #[error("disk is gone: {0}")]
    Gone(&'static str),
}

impl DiskError {
    pub(crate) fn io_error_mapper(during: impl Into<String>) -> impl FnOnce(io::Error) -> Self {
        let during = during.into();
        move |error| Self::Io { during, error: Arc::new(error) }
    }

    pub(crate) fn damaged(what: impl Into<String>, why: impl Into<String>) -> Self {
        Self::Damaged { what: what.into(), why: why.into() }
    }

    /// Whether a read that failed like this would fail again, unlike one that lacked descriptors or memory.
    pub(crate) fn is_damage(&self) -> bool {
        use rustix::io::Errno;
        match self {
            Self::Io { error, .. } => {
                !matches!(Errno::from_io_error(error), Some(Errno::MFILE | Errno::NFILE | Errno::NOMEM))
            }
            Self::Damaged { .. } | Self::Missing(_) => true,
            _ => false,
        }
    }

    /// Whether a table or cell is not as it was written, although the disk works.
    pub(crate) fn is_corruption(&self) -> bool {
        use io::ErrorKind::{InvalidData, UnexpectedEof};
        match self {
            Self::Io { error, .. } => matches!(error.kind(), InvalidData | UnexpectedEof),
            Self::Damaged { .. } | Self::Missing(_) => true,
            _ => false,
        }
    }

    /// Whether the device failed, as it does at a bad sector.
    pub(crate) fn is_device_error(&self) -> bool {
        use rustix::io::Errno;
        matches!(self, Self::Io { error, .. } if Errno::from_io_error(error) == Some(Errno::IO))
    }

    /// Whether the device or the user's quota is full.
    pub fn is_full(&self) -> bool {
        use io::ErrorKind::{QuotaExceeded, StorageFull};
        matches!(self, Self::Io { error, .. } if matches!(error.kind(), StorageFull | QuotaExceeded))
    }
}

/// The space on a disk, in bytes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct DiskSpace {
    /// Bytes that could be written now.
    pub free: u64,
    /// The device's total capacity.
    pub total: u64,
    /// The size of the [ballast](Disk::set_ballast).
    pub ballast: u64,
}

impl DiskSpace {
    /// Bytes that could be written if the ballast were released.
    pub fn room(&self) -> u64 {
        self.free.saturating_add(self.ballast)
    }
}

/// The inodes of a disk: each file and folder takes one.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct DiskInodes {
    /// Files that could be created at present.
    pub free: u64,
    /// The file system's total.
    pub total: u64,
    /// Those held by the [ballast](Disk::set_inode_ballast).
    pub ballast: u64,
}

impl DiskInodes {
    /// Files that could be created if the ballast were released.
    pub fn room(&self) -> u64 {
        self.free.saturating_add(self.ballast)
    }
}

/// The most inodes that one table takes.
pub(crate) const TABLE_INODES: u64 = 8;

/// How often a table is expected to be synced.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ExpectedSyncFrequency {
    /// To be synced after every few values, as a log is. No number is put twice.
    Often,
    /// To be synced after many, as a snapshot is.
    Seldom,
}

/// A number → bytes table. Numbers are put in rising order; a number that was put before is replaced.
pub trait NumberKeyedTable: fmt::Debug + Send + Sync + 'static {
    /// Writes a value; visible at once, durable after the next [`sync`](Self::sync).
    ///
    /// # Errors
    /// [`DiskError::TooLarge`] without effect; otherwise the table must not be used further.
    fn put(&self, key: u64, value: &[u8]) -> Result<(), DiskError>;

    /// Returns about `bytes_max` of values in key order, starting at `from` (at least one, if any exists). A short result
    /// does not mean that no more follow.
    ///
    /// # Errors
    /// If the disk fails or finds damage.
    fn scan(&self, from: u64, bytes_max: usize) -> Result<Vec<(u64, Bytes)>, DiskError>;

    /// Makes all values put so far durable. The future may block its thread.
    fn sync(&self) -> BoxFuture<'_, Result<(), DiskError>>;

    /// Whether [`catch_up`](Self::catch_up) has work that a later sync would otherwise wait for.
    fn is_behind(&self) -> bool {
        false
    }

    /// Does that work while other threads put and sync. Blocks.
    ///
    /// # Errors
    /// If the disk fails; the table must not be used further.
    fn catch_up(&self) -> Result<(), DiskError> {
        Ok(())
    }
}

/// The first values, as many as [`NumberKeyedTable::scan`] returns for `bytes_max`.
fn take_up_to_bytes<V: AsRef<[u8]>>(
    bytes_max: usize,
    values: impl Iterator<Item = (u64, V)>,
) -> impl Iterator<Item = (u64, V)> {
    let (mut bytes, mut goes_on) = (0, true);
    values.take_while(move |(_, value)| {
        bytes += value.as_ref().len();
        std::mem::replace(&mut goes_on, bytes < bytes_max)
    })
}

/// A node's disk: named tables of (number → bytes), a few small cells, and the mark of the last record known to
/// be durable. Calls block, except on a simulated disk.
pub trait Disk: fmt::Debug + Send + Sync + 'static {
    /// Creates an empty table, which is durable once synced. `syncs` affects only performance.
    ///
    /// # Errors
    /// [`DiskError::Exists`], or if the disk fails.
    fn create(
        &self,
        table: &str,
        syncs: ExpectedSyncFrequency,
    ) -> Result<Arc<dyn NumberKeyedTable>, DiskError>;

    /// A table that exists. Handles that are open at the same time share it; it closes with the last of them.
    ///
    /// # Errors
    /// [`DiskError::Missing`], [`DiskError::Damaged`], or if the disk fails.
    fn open(&self, table: &str) -> Result<Arc<dyn NumberKeyedTable>, DiskError>;

    /// A table as a start after a kill would find it: from its files, even if it is open. Only for reading. It has at least the values
    /// that were synced before the call.
    ///
    /// # Errors
    /// As [`open`](Self::open).
    fn open_uncached(&self, table: &str) -> Result<Arc<dyn NumberKeyedTable>, DiskError> {
        self.open(table)
    }

    /// Writes those cells again, and the mark, whose files differ from what this disk has read or written. Returns their number.
    ///
    /// # Errors
    /// [`DiskError::Damaged`] if one stays damaged; another if one cannot be checked.
    fn repair_cells_and_mark(&self) -> Result<u64, DiskError> {
        Ok(0)
    }

    /// Removes a table and frees its space. Readers that have it open can keep reading.
    ///
    /// # Errors
    /// If the disk fails. That there is no such table is no error.
    fn remove(&self, table: &str) -> Result<(), DiskError>;

    /// Deletes what interrupted creations and removals have left. Call it before the first table is created, and only once
    /// the disk is known to be this node's.
    ///
    /// # Errors
    /// If the disk fails.
    fn remove_leftovers(&self) -> Result<(), DiskError>;

    /// As [`remove_leftovers`](Self::remove_leftovers), but spares the tables that are in use. Only a disk on which a damaged table
    /// can look like a leftover needs to implement it.
    ///
    /// # Errors
    /// If the disk fails.
    fn remove_leftovers_except(&self, _is_used: &dyn Fn(&str) -> bool) -> Result<(), DiskError> {
        self.remove_leftovers()
    }

    /// Releases a table from any thread, including a runtime worker: closing may block, and the caller does not wait for it.
    fn release(&self, table: Arc<dyn NumberKeyedTable>);

    /// The names of all tables, in order; not of leftovers.
    ///
    /// # Errors
    /// If the disk fails.
    fn tables(&self) -> Result<Vec<String>, DiskError>;

    /// A small value outside all tables.
    ///
    /// # Errors
    /// If the disk fails.
    fn read_cell(&self, name: &str) -> Result<Option<Bytes>, DiskError>;

    /// Replaces such a value, atomically; durable on return.
    ///
    /// # Errors
    /// If the disk fails; the old value may then remain.
    fn write_cell(&self, name: &str, value: &[u8]) -> Result<(), DiskError>;

    /// The last intact mark; `None` if none was ever written.
    ///
    /// # Errors
    /// [`DiskError::Damaged`] if there is a mark but no whole copy of it.
    fn read_mark(&self) -> Result<Option<u64>, DiskError>;

    /// Sets the mark without syncing: after a machine crash an older mark may be read instead, never a newer one.
    ///
    /// # Errors
    /// If the disk fails.
    fn write_mark(&self, mark: u64) -> Result<(), DiskError>;

    /// Makes the mark durable.
    ///
    /// # Errors
    /// If the disk fails.
    fn sync_mark(&self) -> Result<(), DiskError>;

    /// The bytes that everything here takes on disk, but for the ballast and the [`CHUNKS_FOLDER`].
    ///
    /// # Errors
    /// If the disk fails.
    fn bytes(&self) -> Result<u64, DiskError>;

    /// The disk's space; `None` if it is unbounded.
    ///
    /// # Errors
    /// If the space cannot be measured.
    fn space(&self) -> Result<Option<DiskSpace>, DiskError> {
        Ok(None)
    }

    /// The directory that holds the data, for messages; `None` where the disk is not one.
    fn directory(&self) -> Option<std::path::PathBuf> {
        None
    }

    /// Resizes the ballast to about `bytes`: space that no other program can take, released when this node needs it. Returns
    /// its new size, which is less if space is short or the disk cannot preallocate.
    ///
    /// # Errors
    /// If the disk fails.
    fn set_ballast(&self, _bytes: u64) -> Result<u64, DiskError> {
        Ok(0)
    }

    /// The disk's inodes; `None` if it has no fixed number of them.
    ///
    /// # Errors
    /// If they cannot be counted.
    fn inodes(&self) -> Result<Option<DiskInodes>, DiskError> {
        Ok(None)
    }

    /// Holds `count` inodes, or as many as are free, so that no other program can take them. The disk draws on them by itself when a
    /// table or a cell finds none free.
    ///
    /// # Errors
    /// If the disk fails.
    fn set_inode_ballast(&self, _count: u64) -> Result<(), DiskError> {
        Ok(())
    }

    /// The folder for values that leave memory; `None` if they must all stay there.
    fn value_folder(&self) -> Option<Arc<dyn ValueFolder>> {
        None
    }

    /// Runs a long-lived task in which calls to this disk may block: on a thread of that name, or, simulated,
    /// as a task of the runtime. Called within a runtime.
    ///
    /// # Errors
    /// If no thread can be spawned.
    fn drive(&self, name: &str, task: BoxFuture<'static, ()>) -> Result<(), DiskError>;

    /// Runs work in which calls to this disk may block, and waits for it. On a real disk the work continues if the caller is
    /// cancelled.
    fn offload(&self, work: BoxFuture<'static, ()>) -> BoxFuture<'static, ()>;
}

/// [`Disk::offload`] for work that returns something.
pub(crate) async fn run_blocking_io<T: Send + 'static>(
    disk: &Arc<dyn Disk>,
    work: impl Future<Output = T> + Send + 'static,
) -> Result<T, DiskError> {
    let (done, result) = oneshot::channel();
    let work = async move {
        if done.send(work.await).is_err() {
            tracing::debug!("the caller of this disk work has gone");
        }
    };
    disk.offload(Box::pin(work)).await;
    result.await.or(Err(DiskError::Gone("its worker panicked")))
}

/// An open table whose holder may be dropped on any thread: see [`Disk::release`].
#[derive(Debug)]
pub(crate) struct OpenTableHandle {
    disk: Arc<dyn Disk>,
    /// Taken out only when this is dropped.
    table: Option<Arc<dyn NumberKeyedTable>>,
}

impl OpenTableHandle {
    pub(crate) fn new(disk: Arc<dyn Disk>, table: Arc<dyn NumberKeyedTable>) -> Self {
        Self { disk, table: Some(table) }
    }

    /// Releases the table on the current thread, which may block.
    pub(crate) fn close(mut self) {
        drop(self.table.take());
    }
}

impl Deref for OpenTableHandle {
    type Target = dyn NumberKeyedTable;

    fn deref(&self) -> &Self::Target {
        &**self.table.as_ref().expect("the table is taken out only when its holder is dropped")
    }
}

impl Drop for OpenTableHandle {
    fn drop(&mut self) {
        if let Some(table) = self.table.take() {
            self.disk.release(table);
        }
    }
}
