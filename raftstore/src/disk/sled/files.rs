//! The files of a locked data directory: their reserved names, and how they are opened and synced.

use super::syncer::FileSyncer;
use crate::disk::DiskError;
use std::fs::{File, OpenOptions};
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use tokio::sync::watch;

pub(super) const REMOVED: &str = "removed.";

/// The prefix of an open table's copy. It begins with [`REMOVED`], so that a start removes what a crash leaves.
pub(super) const COPY_PREFIX: &str = "removed.copy.";

/// The file that marks a table's creation as complete.
pub(super) const CREATED_MARKER: &str = "made";

/// The directory, locked. Open tables hold it too, so that the lock outlives them.
#[derive(Debug)]
pub(super) struct LockedDataDir {
    pub(super) path: PathBuf,
    pub(super) syncer: Arc<dyn FileSyncer>,
    pub(super) lock: File,
    /// Never sends: its receivers wait for it to be dropped.
    pub(super) unlocked: watch::Sender<()>,
}

impl Drop for LockedDataDir {
    /// Closing the file is not enough: a forked child shares the lock until it executes its program.
    fn drop(&mut self) {
        if let Err(error) = self.lock.unlock() {
            tracing::warn!(data = %self.path.display(), %error, "cannot unlock the data directory");
        }
    }
}

impl LockedDataDir {
    pub(super) fn new(path: &Path, syncer: Arc<dyn FileSyncer>, lock: File) -> Self {
        Self { path: path.to_path_buf(), syncer, lock, unlocked: watch::Sender::new(()) }
    }

    pub(super) fn sync_data(&self, file: &File, path: &Path) -> Result<(), DiskError> {
        self.syncer.sync_data(file, path).map_err(io_error_for("sync", path))
    }

    pub(super) fn sync_file(&self, file: &File, path: &Path) -> Result<(), DiskError> {
        self.syncer.sync_all(file, path).map_err(io_error_for("sync", path))
    }

    pub(super) fn sync_folder(&self, path: &Path) -> Result<(), DiskError> {
        sync_folder(&*self.syncer, path)
    }
}

pub(super) fn io_error_for(what: &str, path: &Path) -> impl FnOnce(std::io::Error) -> DiskError {
    move |error| DiskError::io_error_mapper(format!("{what} {}", path.display()))(error)
}

/// Options that open a file, or create it with owner-only permissions.
pub(super) fn owner_only_options() -> OpenOptions {
    let mut options = OpenOptions::new();
    options.read(true).write(true).create(true).truncate(false).mode(0o600);
    options
}

pub(super) fn open_file(path: &Path) -> Result<File, DiskError> {
    owner_only_options().open(path).map_err(io_error_for("open", path))
}

pub(super) fn sync_folder(syncer: &dyn FileSyncer, path: &Path) -> Result<(), DiskError> {
    File::open(path).and_then(|folder| syncer.sync_all(&folder, path)).map_err(io_error_for("sync", path))
}
