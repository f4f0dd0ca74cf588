//! A worker's folder: a subfolder for each attempt with its task's files, and a cache of recently used files.
//!
//! A killed worker leaves its folder behind. The next worker that starts beside it removes it; live workers hold a lock in
//! theirs.

use crate::files;
use crate::hand::Trouble;
use crate::order::Sent;
use client::Client;
use std::collections::BTreeMap;
use std::fs::{File, Permissions, TryLockError};
use std::io;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use tempfile::{Builder, TempDir};
use tokio::fs;
use tokio::sync::Mutex;
use tokio::task::spawn_blocking;

/// The prefix of a worker folder's name.
const PREFIX: &str = ".flotilla-worker-";

/// The file in it that the worker keeps locked while it runs.
const LOCK: &str = "flotilla.lock";

/// The size limit of the file cache, in bytes.
const SHELF_BYTES_MAX: u64 = 1 << 30;

/// A worker's folder, which is removed on drop.
#[derive(Debug)]
pub(crate) struct Workshop {
    folder: TempDir,
    shelf: Arc<Shelf>,
    _lock: File,
}

/// An attempt's folder, which is removed on drop.
#[derive(Debug)]
pub(crate) struct Room(TempDir);

/// A cache of downloaded files, by digest.
#[derive(Debug)]
pub(crate) struct Shelf {
    folder: PathBuf,
    /// Their lengths.
    known: Mutex<BTreeMap<String, u64>>,
}

impl Workshop {
    /// Creates a worker's folder in `among`.
    pub(crate) fn open(among: &Path) -> io::Result<Self> {
        std::fs::create_dir_all(among)?;
        // Serialise workers' starts, so that a folder that has no lock yet is not mistaken for an abandoned one.
        let door = File::create(among.join(format!("{PREFIX}door")))?;
        door.lock()?;
        sweep(among);
        let folder = Builder::new().prefix(PREFIX).tempdir_in(among)?;
        let lock = File::create(folder.path().join(LOCK))?;
        lock.lock()?;
        let files = folder.path().join("files");
        std::fs::create_dir(&files)?;
        Ok(Self { folder, shelf: Arc::new(Shelf { folder: files, known: Mutex::default() }), _lock: lock })
    }

    pub(crate) fn room(&self) -> io::Result<Room> {
        Builder::new().prefix("attempt-").tempdir_in(self.folder.path()).map(Room)
    }

    pub(crate) fn shelf(&self) -> Arc<Shelf> {
        self.shelf.clone()
    }
}

/// Removes the folders of dead workers.
fn sweep(among: &Path) {
    let Ok(found) = std::fs::read_dir(among) else { return };
    for folder in found.filter_map(Result::ok).map(|entry| entry.path()) {
        let is_workers = folder.file_name().is_some_and(|name| name.to_string_lossy().starts_with(PREFIX));
        let Some(lock) = is_workers.then(|| File::open(folder.join(LOCK)).ok()).flatten() else { continue };
        match lock.try_lock() {
            Ok(()) => {
                if let Err(error) = std::fs::remove_dir_all(&folder) {
                    tracing::debug!(folder = %folder.display(), %error, "a dead worker's folder is still there");
                }
            }
            Err(TryLockError::WouldBlock | TryLockError::Error(_)) => {}
        }
    }
}

impl Room {
    pub(crate) fn path(&self) -> &Path {
        self.0.path()
    }

    /// Removes the folder with its contents.
    pub(crate) async fn clear(self) {
        let path = self.0.path().to_owned();
        match spawn_blocking(move || self.0.close()).await {
            Ok(Ok(())) => {}
            ended => tracing::debug!(folder = %path.display(), ?ended, "an attempt's folder is still there"),
        }
    }
}

impl Shelf {
    /// Copies a file into an attempt's folder; a copy, because programs may modify their files.
    pub(crate) async fn lay(&self, client: &Client, file: &Sent, into: &Path) -> Result<(), Trouble> {
        let Sent { name, digest, is_executable, .. } = file;
        file.check().map_err(|error| Trouble::Never(error.to_string()))?;
        let to = into.join(name);
        if let Some(folder) = to.parent() {
            fs::create_dir_all(folder).await?;
        }
        let mut known = self.known.lock().await;
        let kept = self.folder.join(digest);
        if !known.contains_key(digest) {
            let gone = || Trouble::Never(format!("the cluster does not keep this file any more: {name}"));
            let bytes = files::fetch(client, digest).await?.ok_or_else(gone)?;
            while known.values().sum::<u64>() + bytes.len() as u64 > SHELF_BYTES_MAX {
                let Some((other, _)) = known.pop_first() else { break };
                fs::remove_file(self.folder.join(other)).await?;
            }
            fs::write(&kept, &bytes).await?;
            known.insert(digest.clone(), bytes.len() as u64);
        }
        fs::copy(&kept, &to).await?;
        let mode = if *is_executable { 0o700 } else { 0o600 };
        Ok(fs::set_permissions(&to, Permissions::from_mode(mode)).await?)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A worker's folder is removed on exit, or by the next worker after a crash; live workers' folders stay.
    #[test]
    fn folders_of_the_dead_go() {
        let among = tempfile::tempdir().unwrap();
        let (one, killed) = (Workshop::open(among.path()).unwrap(), Workshop::open(among.path()).unwrap());
        let left = killed.folder.path().to_owned();
        let Workshop { folder, _lock, .. } = killed;
        let (_, room) = (folder.keep(), one.room().unwrap());
        std::fs::write(room.path().join("a"), "b").unwrap();
        Workshop::open(among.path()).unwrap();
        assert!(left.exists() && room.path().exists(), "its lock is still held");
        drop(_lock);
        let two = Workshop::open(among.path()).unwrap();
        assert!(!left.exists() && room.path().exists());
        drop((room, one, two));
        let names = std::fs::read_dir(among.path()).unwrap().map(|entry| entry.unwrap().file_name());
        assert_eq!(names.collect::<Vec<_>>(), [".flotilla-worker-door"]);
    }
}
