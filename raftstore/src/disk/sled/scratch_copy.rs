//! Copies a stopped node's data directory, because sled writes to every database that it opens.
//!
//! Must never open a file of the original for writing: it may be the last copy, on a read-only mount or a failing disk.

use super::files::{COPY_PREFIX, io_error_for, open_file};
use crate::disk::DiskError;
use std::fs::{self, DirBuilder, File, TryLockError};
use std::io::{self, BufRead, BufReader, ErrorKind, Write};
use std::os::fd::{AsRawFd, OwnedFd};
use std::os::unix::fs::{DirBuilderExt, symlink};
use std::path::{Path, PathBuf};

const BUFFER_BYTES: usize = 128 << 10;

/// Keeps nodes out of the directory for as long as the file is open. A copy of a directory may lack the file.
pub(crate) fn lock_for_reading(directory: &Path) -> Result<Option<File>, DiskError> {
    let path = directory.join("lock");
    let lock = match File::open(&path) {
        Err(error) if error.kind() == ErrorKind::NotFound => return Ok(None),
        opened => opened.map_err(io_error_for("open", &path))?,
    };
    match lock.try_lock_shared() {
        Ok(()) => Ok(Some(lock)),
        Err(TryLockError::WouldBlock) => Err(DiskError::InUse(directory.display().to_string())),
        // No node starts on a file system without locks.
        Err(TryLockError::Error(_)) => Ok(None),
    }
}

/// Copies cells, mark and tables to the new folder `scratch`. Returns the read errors, at which it has cut files short.
pub(crate) async fn copy_to_scratch(directory: &Path, scratch: &Path) -> Result<Vec<String>, DiskError> {
    create_folder(scratch)?;
    let (mut pending, mut unreadable) = (["cells", "mark", "tables"].map(PathBuf::from).to_vec(), Vec::new());
    while let Some(name) = pending.pop() {
        // Its links would name descriptors of this process.
        if name.file_name().is_some_and(|name| name.to_string_lossy().starts_with(COPY_PREFIX)) {
            continue;
        }
        let (from, to) = (directory.join(&name), scratch.join(&name));
        let read = if from.is_dir() {
            create_folder(&to)?;
            fs::read_dir(&from).and_then(|mut entries| {
                entries.try_for_each(|entry| entry.map(|entry| pending.push(name.join(entry.file_name()))))
            })
        } else {
            copy_file(&from, &to)?
        };
        match read {
            Ok(()) => {}
            Err(error) if error.kind() == ErrorKind::PermissionDenied => {
                return Err(io_error_for("read", &from)(error));
            }
            Err(error) => unreadable.push(format!("cannot read {}: {error}", name.display())),
        }
        tokio::task::yield_now().await;
    }
    Ok(unreadable)
}

pub(super) fn create_folder(path: &Path) -> Result<(), DiskError> {
    DirBuilder::new().mode(0o700).create(path).map_err(io_error_for("create", path))
}

/// Makes `path` a link to a new file in memory. The link must not be followed once the descriptor is closed.
pub(super) fn link_to_memory(path: &Path) -> io::Result<OwnedFd> {
    #[cfg(target_os = "linux")]
    let file = rustix::fs::memfd_create(c"table-copy", rustix::fs::MemfdFlags::CLOEXEC);
    #[cfg(not(target_os = "linux"))]
    let file = Err::<OwnedFd, _>(rustix::io::Errno::NOSYS);
    let file = file?;
    symlink(format!("/proc/self/fd/{}", file.as_raw_fd()), path)?;
    Ok(file)
}

/// The outer error concerns the copy, and the inner one the original.
pub(super) fn copy_file(from: &Path, to: &Path) -> Result<io::Result<()>, DiskError> {
    let mut original = match File::open(from) {
        Ok(file) => BufReader::with_capacity(BUFFER_BYTES, file),
        Err(error) => return Ok(Err(error)),
    };
    let mut copy = open_file(to)?;
    loop {
        match original.fill_buf() {
            Ok([]) => return Ok(Ok(())),
            Ok(bytes) => copy.write_all(bytes).map_err(io_error_for("write", to))?,
            Err(error) => return Ok(Err(error)),
        }
        original.consume(original.buffer().len());
    }
}
