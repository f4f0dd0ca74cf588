//! The errors of a disk.

use crate::permanent_fault::PermanentFault;
use std::io;
use std::sync::Arc;

/// The longest value of a table. Larger ones would leave the database's own file on [`SledDisk`](super::SledDisk), see there.
pub const VALUE_BYTES_MAX: usize = 96 << 10;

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
    #[error("{what} {fault}: {why}", fault = PermanentFault::Damaged)]
    Damaged {
        /// The table, cell or file.
        what: String,
        /// What is wrong with it.
        why: String,
    },
    /// There is no such table.
    #[error("{fault}: {0}", fault = PermanentFault::MissingTable)]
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
