//! The ballast: a file that holds nothing, of which every block is allocated, so that no other program can have them.

use super::files::{io_error_for, open_file};
use crate::disk::DiskError;
use rustix::fs::{FallocateFlags, fallocate};
use rustix::io::Errno;
use std::fs::{self, File};
use std::io::ErrorKind;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering};

/// If the full size cannot be allocated, smaller sizes are tried, down to this minimum.
const STEP_BYTES_MIN: u64 = 256 << 10;

/// See the [module](self).
#[derive(Debug)]
pub(super) struct BallastFile {
    path: PathBuf,
    /// Whether the file system cannot allocate what is not written.
    is_unsupported: AtomicBool,
}

impl BallastFile {
    pub(super) fn new(root: &Path) -> Self {
        Self { path: root.join("ballast"), is_unsupported: AtomicBool::new(false) }
    }

    /// The file's path.
    pub(super) fn path(&self) -> &Path {
        &self.path
    }

    /// The file's allocated size.
    pub(super) fn allocated_bytes(&self) -> Result<u64, DiskError> {
        match fs::metadata(&self.path) {
            Ok(metadata) => Ok(metadata.blocks() * 512),
            Err(error) if error.kind() == ErrorKind::NotFound => Ok(0),
            Err(error) => Err(io_error_for("measure", &self.path)(error)),
        }
    }

    /// Resizes the ballast to `bytes`, or as many as are free. Returns its new size: 0 on a file system that cannot
    /// preallocate.
    pub(super) fn resize(&self, bytes: u64) -> Result<u64, DiskError> {
        self.resize_with(bytes, |file, length| fallocate(file, FallocateFlags::empty(), 0, length))
    }

    fn resize_with(
        &self,
        bytes: u64,
        allocate: fn(&File, u64) -> Result<(), Errno>,
    ) -> Result<u64, DiskError> {
        if bytes == 0 {
            return match fs::remove_file(&self.path) {
                Err(error) if error.kind() != ErrorKind::NotFound => {
                    Err(io_error_for("remove", &self.path)(error))
                }
                _ => Ok(0),
            };
        }
        if self.is_unsupported.load(Ordering::Relaxed) {
            return Ok(0);
        }
        let file = open_file(&self.path)?;
        let mut taken = self.allocated_bytes()?;
        if bytes <= taken {
            file.set_len(bytes).map_err(io_error_for("shorten", &self.path))?;
            return self.allocated_bytes();
        }
        let mut step = bytes - taken;
        while taken < bytes && step >= STEP_BYTES_MIN.min(bytes - taken) {
            match allocate(&file, taken + step) {
                // ZFS only checks the free space, and leaves the file sparse.
                Ok(()) if self.allocated_bytes()? < taken + step / 2 => return self.mark_unsupported(),
                Ok(()) => {
                    taken += step;
                    step = step.min(bytes - taken);
                }
                Err(Errno::INTR) => {}
                Err(Errno::NOSPC | Errno::DQUOT) => {
                    // Some of it may have been allocated.
                    file.set_len(taken).map_err(io_error_for("shorten", &self.path))?;
                    step /= 2;
                }
                Err(Errno::OPNOTSUPP | Errno::NOSYS) => return self.mark_unsupported(),
                Err(error) => return Err(io_error_for("allocate", &self.path)(error.into())),
            }
        }
        Ok(taken)
    }

    /// Warns once and removes the file. Returns its size, 0.
    fn mark_unsupported(&self) -> Result<u64, DiskError> {
        tracing::warn!(
            path = %self.path.display(),
            "file system does not reserve disk space: other programs may use it up"
        );
        self.is_unsupported.store(true, Ordering::Relaxed);
        self.resize(0)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The ballast grows to the requested size in allocated blocks, and releases them.
    #[test]
    fn it_grows_and_shrinks() {
        let folder = tempfile::tempdir().unwrap();
        let ballast = BallastFile::new(folder.path());
        assert_eq!((ballast.allocated_bytes().unwrap(), ballast.resize(0).unwrap()), (0, 0));
        for bytes in [1 << 20, 5 << 20, 2 << 20, 2 << 20] {
            assert_eq!(ballast.resize(bytes).unwrap(), bytes);
            assert_eq!(ballast.allocated_bytes().unwrap(), bytes);
        }
        assert_eq!(ballast.resize(0).unwrap(), 0);
        assert!(!ballast.path.exists());
    }

    /// A file system that reports success and allocates nothing, as ZFS does, holds no reserve.
    #[test]
    fn a_sparse_file_is_no_ballast() {
        let folder = tempfile::tempdir().unwrap();
        let ballast = BallastFile::new(folder.path());
        let extend = |file: &File, length| rustix::fs::ftruncate(file, length);
        assert_eq!(ballast.resize_with(5 << 20, extend).unwrap(), 0);
        assert!(ballast.is_unsupported.load(Ordering::Relaxed));
        assert!(!ballast.path.exists());
    }
}
