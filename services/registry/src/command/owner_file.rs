//! Distinguishes a restart of `flotilla run` from a second copy.
//!
//! A run locks a file that holds its registry owner. If the run is killed, the file stays and the OS releases the lock, so the
//! next run inherits the owner and replaces the registration at once. A second copy finds the file locked.

use rustix::process::geteuid;
use std::fs::{self, File, TryLockError};
use std::hash::{DefaultHasher, Hash, Hasher};
use std::io::{self, ErrorKind, Read, Write};
use std::os::unix::fs::{MetadataExt, OpenOptionsExt};
use std::path::{Path, PathBuf};

/// At most this much of the file is read, in bytes.
const OWNER_BYTES_MAX: u64 = 64;

/// The locked file that holds a run's owner id. Dropping it removes the file.
pub(super) struct OwnerLockFile {
    pub(super) owner: String,
    path: PathBuf,
    _lock: File,
}

impl OwnerLockFile {
    /// Locks the file for `identity` in `folder`; `None` if another process holds the lock.
    ///
    /// # Errors
    /// If the file cannot be written, or is not this user's.
    pub(super) fn try_lock_owner_file(folder: &Path, identity: impl Hash) -> io::Result<Option<Self>> {
        let mut hasher = DefaultHasher::new();
        (geteuid().as_raw(), identity).hash(&mut hasher);
        let path = folder.join(format!("flotilla-run-{:016x}.owner", hasher.finish()));
        let mut file = open_private_file(&path)?;
        match file.try_lock() {
            Ok(()) => {}
            Err(TryLockError::WouldBlock) => return Ok(None),
            Err(TryLockError::Error(error)) => return Err(error),
        }
        let mut owner = String::new();
        (&file).take(OWNER_BYTES_MAX).read_to_string(&mut owner)?;
        if owner.is_empty() {
            owner = random_owner();
            file.write_all(owner.as_bytes())?;
        }
        Ok(Some(Self { owner, path, _lock: file }))
    }
}

impl Drop for OwnerLockFile {
    fn drop(&mut self) {
        if let Err(error) = fs::remove_file(&self.path) {
            tracing::debug!(%error, path = %self.path.display(), "cannot remove the owner file");
        }
    }
}

/// Generates a unique owner id.
pub(super) fn random_owner() -> String {
    format!("run-{:016x}", rand::random::<u64>())
}

/// Other users may write to the folder, so this follows no link and opens no file of theirs.
fn open_private_file(path: &Path) -> io::Result<File> {
    let mut options = File::options();
    options.read(true).write(true).mode(0o600);
    match options.clone().create_new(true).open(path) {
        Err(error) if error.kind() == ErrorKind::AlreadyExists => {}
        created => return created,
    }
    let metadata = fs::symlink_metadata(path)?;
    match metadata.is_file() && metadata.uid() == geteuid().as_raw() {
        true => options.open(path),
        false => Err(io::Error::other(format!("not a regular file of this user: {}", path.display()))),
    }
}
