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

mod device;
mod durable_mark;
mod error;
mod read_pool;
mod simulated;
mod sled;
mod table;
mod value_folder;

pub use self::device::{CHUNKS_FOLDER, Disk, DiskInodes, DiskSpace};
pub(crate) use self::device::{OpenTableHandle, run_blocking_io};
pub use self::error::{DiskError, VALUE_BYTES_MAX};
pub(crate) use self::read_pool::{DiskReadKind, DiskReadPool};
pub use self::simulated::{DiskCounters, DiskFault, InterruptedOperationOutcome, SimulatedDisk};
pub use self::sled::SledDisk;
pub use self::sled::closable::ClosableDisk;
pub(crate) use self::sled::scratch_copy::{copy_to_scratch, lock_for_reading};
pub(crate) use self::sled::value_files::RealValueFolder;
pub(crate) use self::table::TABLE_INODES;
pub use self::table::{ExpectedSyncFrequency, NumberKeyedTable};
pub use self::value_folder::{FileRange, ValueFolder};
