//! Creates the data directory durably and restricts it to its owner, because it holds keys and values unencrypted.

use super::files::{io_error_for, sync_folder};
use crate::disk::DiskError;
use crate::disk::sled::syncer::FileSyncer;
use std::fs::{self, DirBuilder, Permissions};
use std::io::{self, ErrorKind};
use std::os::unix::fs::{DirBuilderExt, PermissionsExt};
use std::path::Path;

/// The permission bits for group and others.
const OTHERS: u32 = 0o077;

const FOLDER_MODE: u32 = 0o700;

/// Durably creates a directory and its missing parents. Only the owner can access the directory; the parents follow the
/// process's umask.
pub(super) fn create_private_dir(syncer: &dyn FileSyncer, path: &Path) -> Result<(), DiskError> {
    if path.is_dir() { Ok(()) } else { create_with_mode(syncer, path, FOLDER_MODE) }
}

fn create_with_mode(syncer: &dyn FileSyncer, path: &Path, mode: u32) -> Result<(), DiskError> {
    let parent = path.parent().filter(|parent| !parent.as_os_str().is_empty()).unwrap_or(Path::new("."));
    if !parent.is_dir() {
        create_with_mode(syncer, parent, 0o777)?;
    }
    ignore_already_exists(path, DirBuilder::new().mode(mode).create(path))?;
    sync_folder(syncer, parent)
}

/// That another process has made it meanwhile is no error.
fn ignore_already_exists(path: &Path, outcome: io::Result<()>) -> Result<(), DiskError> {
    match outcome {
        Err(error) if error.kind() == ErrorKind::AlreadyExists && path.is_dir() => Ok(()),
        outcome => outcome.map_err(io_error_for("create", path)),
    }
}

/// Removes group and other permissions from a data directory that an earlier build created. Logs that once, and logs
/// failure, which does not prevent startup: the directory may be a mount owned by another user.
pub(super) fn restrict_permissions(root: &Path) {
    let mut closed = 0;
    let own = ["lock", "mark", "ballast", "cells", "tables"].map(|name| root.join(name));
    let outcome = restrict_path(root, &mut closed).and_then(|()| {
        own.iter().filter(|path| path.exists()).try_for_each(|path| restrict_recursively(path, &mut closed))
    });
    if closed > 0 {
        tracing::warn!(
            data = %root.display(), closed,
            "data directory was open to other users; their access was removed"
        );
    }
    if let Err(error) = outcome {
        tracing::warn!(data = %root.display(), %error, "data directory cannot be closed to other users");
    }
}

fn restrict_recursively(path: &Path, closed: &mut u64) -> io::Result<()> {
    restrict_path(path, closed)?;
    if fs::symlink_metadata(path)?.is_dir() {
        for entry in fs::read_dir(path)? {
            restrict_recursively(&entry?.path(), closed)?;
        }
    }
    Ok(())
}

/// Restricts one file or directory; symlink targets are not ours and are left alone.
pub(super) fn restrict_path(path: &Path, closed: &mut u64) -> io::Result<()> {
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

    /// World-accessible files left by an earlier build are restricted at any depth, and a link's target is left alone.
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
        restrict_permissions(&root);
        for folder in [root.clone(), root.join("tables"), root.join("tables/t")] {
            assert_eq!(mode(&folder), 0o700, "{folder:?}");
        }
        assert_eq!([mode(&root.join("mark")), mode(&root.join("tables/t/db"))], [0o600; 2]);
        assert_eq!(mode(&other), 0o644);
    }
}
