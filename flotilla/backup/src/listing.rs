//! Reads the manifests of a folder's dated backups, or of one backup. That needs no passphrase, and verifies nothing.

use crate::error::{Error, Result};
use crate::format::manifest::StoredBackup;
use crate::observer::Observer;
use crate::report::BackupReport;
use crate::retention::DatedBackupsFolder;
use crate::store::path::{BackupPath, MANIFEST};
use crate::store::point_name::group_generations;
use common::sort::SortIndirect;
use proto::ClusterId;
use std::io::ErrorKind;

/// The backup in `folder`, or [`Error::Missing`].
pub fn describe_backup(folder: &BackupPath) -> Result<BackupReport> {
    StoredBackup::open_backup(folder).map(BackupReport::from).map_err(|failure| {
        match folder.join(MANIFEST).read_plain_file() {
            Err(error) if error.kind() == ErrorKind::NotFound => Error::Missing(failure.to_string()),
            _ => failure,
        }
    })
}

/// `folder`, and each subfolder that a schedule has named after its cluster's id.
pub(crate) fn with_cluster_folders(folder: &BackupPath) -> Result<Vec<BackupPath>> {
    let mut names = folder.list()?;
    names.retain(|name| u128::from_str_radix(name, 16).is_ok_and(|id| ClusterId(id).to_string() == *name));
    Ok([folder.clone()].into_iter().chain(names.iter().rev().map(|name| folder.join(name))).collect())
}

/// The dated backups of `folder` and of its clusters' subfolders, each one's newest last.
pub fn list_backups(folder: &BackupPath, observer: &dyn Observer) -> Result<Vec<BackupReport>> {
    let (mut timelines, mut points) = (Vec::new(), 0);
    for path in with_cluster_folders(folder)? {
        let names = path.list()?;
        points += group_generations(&names).len();
        timelines.push(DatedBackupsFolder::new(path, None, observer).open_in_order(&names)?);
    }
    if points > 0 {
        let folder = folder.display();
        observer.warn(&format!(
            "{points} restore points are not shown: run `flotilla restore-point list {folder}`"
        ));
    }
    timelines.sort_indirect_by_key(|it| it.last().map(|backup| backup.manifest.taken_ms));
    Ok(timelines.into_iter().flatten().map(Into::into).collect())
}
