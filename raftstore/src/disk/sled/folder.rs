//! The data directory: made durably, and closed to all users but its owner, for keys and values stand in it as
//! they are.

use super::{failed, sync_folder};
use crate::disk::DiskError;
use crate::disk::sled::syncer::Syncer;
use std::fs::{self, DirBuilder, Permissions};
use std::io::{self, ErrorKind};
use std::os::unix::fs::{DirBuilderExt, PermissionsExt};
use std::path::Path;

/// The bits that let others in.
const OTHERS: u32 = 0o077;

const FOLDER_MODE: u32 = 0o700;

/// Makes a folder where there is none, with all that lead to it, and their names durable. Only its owner has access to
/// it; to those that lead to it, whichever users the process's mask allows.
pub(super) fn make(syncer: &dyn Syncer, path: &Path) -> Result<(), DiskError> {
    if path.is_dir() { Ok(()) } else { create_with_mode(syncer, path, FOLDER_MODE) }
}

fn create_with_mode(syncer: &dyn Syncer, path: &Path, mode: u32) -> Result<(), DiskError> {
    let parent = path.parent().filter(|parent| !parent.as_os_str().is_empty()).unwrap_or(Path::new("."));
    if !parent.is_dir() {
        create_with_mode(syncer, parent, 0o777)?;
    }
    made(path, DirBuilder::new().mode(mode).create(path))?;
    sync_folder(syncer, parent)
}

/// That another process has made it meanwhile is no error.
fn made(path: &Path, outcome: io::Result<()>) -> Result<(), DiskError> {
    match outcome {
        Err(error) if error.kind() == ErrorKind::AlreadyExists && path.is_dir() => Ok(()),
        outcome => outcome.map_err(failed("create", path)),
    }
}

/// Closes to others what stands open: a data directory that an earlier build has made. Says so once, and also where it
/// cannot be done, which keeps no node from starting: the directory may be a mount that belongs to another user.
pub(super) fn close(root: &Path) {
    let mut closed = 0;
    let own = ["lock", "mark", "ballast", "cells", "tables"].map(|name| root.join(name));
    let outcome = close_one(root, &mut closed).and_then(|()| {
        own.iter().filter(|path| path.exists()).try_for_each(|path| close_all(path, &mut closed))
    });
    if closed > 0 {
        tracing::warn!(data = %root.display(), closed, "data directory was open to other users, and is so no more");
    }
    if let Err(error) = outcome {
        tracing::warn!(data = %root.display(), %error, "data directory cannot be closed to other users");
    }
}

fn close_all(path: &Path, closed: &mut u64) -> io::Result<()> {
    close_one(path, closed)?;
    if fs::symlink_metadata(path)?.is_dir() {
        for entry in fs::read_dir(path)? {
            close_all(&entry?.path(), closed)?;
        }
    }
    Ok(())
}

/// Closes a file or folder itself; whatever a link leads to is not ours.
pub(super) fn close_one(path: &Path, closed: &mut u64) -> io::Result<()> {
    let metadata = fs::symlink_metadata(path)?;
    let mode = metadata.permissions().mode();
    if !metadata.is_symlink() && mode & OTHERS != 0 {
        fs::set_permissions(path, Permissions::from_mode(mode & !OTHERS))?;
        *closed += 1;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn mode(path: &Path) -> u32 {
        fs::metadata(path).unwrap().permissions().mode() & 0o777
    }

    /// What an earlier build left open to all is closed, whatever its depth, and a link's target is left alone.
    #[test]
    fn what_stands_open_is_closed() {
        let folder = tempfile::tempdir().unwrap();
        let (root, other) = (folder.path().join("data"), folder.path().join("other"));
        fs::create_dir_all(root.join("tables/t")).unwrap();
        for path in [root.join("mark"), root.join("tables/t/db"), other.clone()] {
            fs::write(&path, "x").unwrap();
            fs::set_permissions(&path, Permissions::from_mode(0o644)).unwrap();
        }
        std::os::unix::fs::symlink(&other, root.join("lock")).unwrap();
        for path in [root.clone(), root.join("tables"), root.join("tables/t")] {
            fs::set_permissions(&path, Permissions::from_mode(0o755)).unwrap();
        }
        close(&root);
        for folder in [root.clone(), root.join("tables"), root.join("tables/t")] {
            assert_eq!(mode(&folder), 0o700, "{folder:?}");
        }
        assert_eq!([mode(&root.join("mark")), mode(&root.join("tables/t/db"))], [0o600; 2]);
        assert_eq!(mode(&other), 0o644);
    }
}
