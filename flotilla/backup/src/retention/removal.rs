//! Removes one backup, for `flotilla backup delete` and for `--keep`. An interruption leaves nothing that passes for a backup.

use crate::error::{Error, Result};
use crate::format::manifest::{SEALED_MANIFEST, SUMS, StoredBackup};
use crate::store::path::{BackupPath, MANIFEST, ignore_absence, is_absent};
use crate::store::point_name::{PointName, group_generations};
use crate::store::s3::S3Folder;
use common::btree::CollectBTree;
use std::io::{self};
use std::path::PathBuf;

/// Suffix of a backup that is being removed; its name also starts with a dot.
pub(crate) const REMOVED: &str = ".removed";

/// Deletes the backup in `folder`, or all generations of a restore point. An encrypted one needs no passphrase.
pub fn delete_backup(folder: &BackupPath) -> Result<()> {
    let Some(name) = folder.point_name() else { return delete_folder(folder) };
    let parent = folder.parent();
    let generations = group_generations(&parent.list()?).remove(&name.key).unwrap_or_else(|| vec![name]);
    let paths = generations.iter().rev().map(|name| parent.join(name.to_string()));
    let finished = Vec::from_iter(paths.filter(|path| !lacks_file(path, MANIFEST)));
    if finished.is_empty() { delete_folder(folder) } else { finished.iter().try_for_each(delete_folder) }
}

fn delete_folder(folder: &BackupPath) -> Result<()> {
    // A trailing slash would hide a link.
    let plain_path = folder.address.components().as_path();
    if folder.bucket.is_none() && (plain_path.file_name().is_none() || plain_path.is_symlink()) {
        return Err(folder.io_failure("delete", "name the folder itself, not a link to it"));
    }
    finish_interrupted_removal(folder).map_err(folder.cannot("delete"))?;
    if lacks_file(folder, MANIFEST) {
        return Err(Error::Missing(format!("there is no backup in {}", folder.display())));
    }
    let backup = StoredBackup::open_exactly(folder.clone())?;
    check_has_only_own_files(&backup)?;
    match remove_if(&backup, || check_is_no_base(&backup).map(|()| true))? {
        true => Ok(()),
        false => Err(folder.io_failure("delete", "another command is reading it")),
    }
}

/// Removes a backup if no other command is reading it and `check` agrees, and returns whether it did. The lock is tested before
/// `check`, because an incremental backup holds its base until it becomes visible itself.
pub(crate) fn remove_if(backup: &StoredBackup, check: impl FnOnce() -> Result<bool>) -> Result<bool> {
    let failure = |error: io::Error| backup.folder.io_failure("delete", error);
    if let Some(remote) = backup.folder.s3_folder() {
        let Some(lock) = remote.lock_to_remove().map_err(failure)? else { return Ok(false) };
        return if check()? { lock.remove_backup().map(|()| true).map_err(failure) } else { Ok(false) };
    }
    let Some(_lock) = backup.lock_to_remove().map_err(failure)? else { return Ok(false) };
    if !check()? {
        return Ok(false);
    }
    let aside = path_during_removal(&backup.folder);
    std::fs::rename(&backup.folder.address, &aside).map_err(failure)?;
    // After a power failure, the backup must not come back without its files or its base.
    backup.folder.sync_parent().map_err(failure)?;
    ignore_absence(std::fs::remove_dir_all(&aside)).map_err(failure)?;
    Ok(true)
}

pub(super) fn lacks_file(folder: &BackupPath, name: &str) -> bool {
    folder.join(name).read_plain_file().is_err_and(|error| is_absent(&error))
}

fn path_during_removal(folder: &BackupPath) -> PathBuf {
    folder.marker(REMOVED).address
}

fn finish_interrupted_removal(folder: &BackupPath) -> io::Result<()> {
    match folder.s3_folder() {
        Some(remote) => remote.remove_if_abandoned(),
        None => ignore_absence(std::fs::remove_dir_all(path_during_removal(folder))),
    }
}

fn check_has_only_own_files(StoredBackup { folder, manifest, .. }: &StoredBackup) -> Result<()> {
    let data = manifest.data_file_names().map(String::as_str);
    let own = data.chain([MANIFEST, SEALED_MANIFEST, SUMS]).collect_set();
    let names = folder.list()?;
    match names.iter().find(|name| !own.contains(name.as_str()) && !S3Folder::is_lock_name(name)) {
        Some(name) => Err(folder.io_failure("delete", format!("{name:?} is not part of the backup"))),
        None => Ok(()),
    }
}

/// Fails if a backup beside `base` builds on it, or cannot be read.
fn check_is_no_base(base: &StoredBackup) -> Result<()> {
    let parent = base.folder.parent();
    let names = parent.list()?;
    // Only root may read the `lost+found` of a backup disk.
    let is_leftover = |name: &str| name == "lost+found" || (name.starts_with('.') && name.ends_with(REMOVED));
    // Restore points build only on each other.
    let is_unrelated = |name: &str| base.manifest.point.is_none() && PointName::parse(name).is_some();
    for name in names.iter().filter(|name| !is_leftover(name) && !is_unrelated(name)) {
        let sibling = parent.join(name);
        let why = match StoredBackup::open_backup(&sibling).map(|backup| backup.manifest.since) {
            Ok(Some(since)) if since.id == base.manifest.id => {
                format!("{name:?} builds on it; delete that backup first")
            }
            Err(why) if !lacks_file(&sibling, MANIFEST) && !lacks_file(&sibling, SUMS) => {
                format!("{name:?} may build on it: {why}")
            }
            _ => continue,
        };
        return Err(base.folder.io_failure("delete", why));
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::format::draft::PartialBackupGuard;
    use crate::format::manifest::{BackupManifest, BaseBackupRef, FORMAT};
    use tempfile::TempDir;

    /// A folder with the backup `full`, and `next`, which builds on it.
    fn chain_of_two() -> (TempDir, [BackupPath; 2]) {
        let folder = tempfile::tempdir().unwrap();
        let base = BaseBackupRef { id: "full".into(), folder: "full".into() };
        let paths = [("full", None), ("next", Some(base))].map(|(name, since)| {
            let path = BackupPath::from(folder.path()).join(name);
            let manifest = BackupManifest { format: FORMAT, id: name.into(), since, ..Default::default() };
            PartialBackupGuard::new(&path).unwrap().commit_backup(&manifest, vec![]).unwrap();
            path
        });
        (folder, paths)
    }

    fn assert_refused(path: &BackupPath, reason: &str) {
        let why = delete_backup(path).unwrap_err().to_string();
        assert!(why.contains(reason) && path.address.exists(), "{why}");
    }

    /// A chain is deleted from its newest backup on, once nothing reads it.
    #[test]
    fn a_base_goes_last() {
        let (_folder, [full, next]) = chain_of_two();
        assert_refused(&full, "\"next\" builds on it");
        let reader = std::fs::File::open(next.address.join(MANIFEST)).unwrap();
        reader.lock_shared().unwrap();
        assert_refused(&next, "is reading it");
        reader.unlock().unwrap();
        delete_backup(&next).unwrap();
        delete_backup(&full).unwrap();
        assert!(full.parent().list().unwrap().is_empty());
    }

    /// Other folders, links, a user's files and the possible base of a damaged backup stay.
    #[test]
    fn only_backups_are_deleted() {
        let (folder, [full, next]) = chain_of_two();
        assert_refused(&full.parent(), "there is no backup");
        std::fs::write(next.address.join("notes"), "").unwrap();
        assert_refused(&next, "\"notes\" is not part");
        assert_refused(&next.join("notes"), "there is no backup");
        std::os::unix::fs::symlink("full", folder.path().join("link")).unwrap();
        assert_refused(&full.parent().join("link/"), "not a link");
        std::fs::write(next.address.join(MANIFEST), "{}").unwrap();
        assert_refused(&next, "is damaged");
        assert_refused(&full, "may build on it");
    }

    /// What an interrupted deletion leaves holds no base, and goes when the command is repeated.
    #[test]
    fn an_interrupted_deletion_is_finished() {
        let (_folder, [full, next]) = chain_of_two();
        std::fs::rename(&next.address, path_during_removal(&next)).unwrap();
        delete_backup(&full).unwrap();
        assert!(matches!(delete_backup(&next), Err(Error::Missing(_))));
        assert!(full.parent().list().unwrap().is_empty());
    }
}
