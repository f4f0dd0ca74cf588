//! Reads the manifests of a folder's dated backups, or of one backup. That needs no passphrase, and verifies nothing.

use crate::error::Error;
use crate::format::manifest::StoredBackup;
use crate::observer::Observer;
use crate::report::BackupReport;
use crate::retention::DatedBackupsFolder;
use crate::retention::order::SortedBackupList;
use crate::store::path::{BackupPath, MANIFEST};
use crate::store::point_name::group_generations;
use common::sort::SortIndirect;
use proto::ClusterId;
use raftstore::{SystemClock, WallClockSource};
use std::io::ErrorKind;

/// A dated backup.
#[derive(Debug)]
pub struct ListedBackup {
    /// Its folder and manifest.
    pub backup: BackupReport,
    /// It has no number, and a wrong clock hides when it was taken.
    pub is_order_unknown: bool,
}

/// The dated and scheduled backups in `folder`, each cluster's newest last. Those whose place is unknown come first.
pub fn list_backups(folder: &BackupPath, observer: &dyn Observer) -> Result<Vec<ListedBackup>, Error> {
    let timelines = list_timelines(folder, observer)?;
    let ranked = timelines.iter().flat_map(|it| it.newest_first().rev());
    let mut backups =
        Vec::from_iter(ranked.map(|it| ListedBackup {
            backup: it.backup.clone().into(),
            is_order_unknown: it.is_order_unknown,
        }));
    backups.sort_indirect_by_key(|listed| !listed.is_order_unknown);
    Ok(backups)
}

/// The backup in `folder`, or [`Error::Missing`].
pub fn describe_backup(folder: &BackupPath) -> Result<BackupReport, Error> {
    StoredBackup::open_backup(folder).map(BackupReport::from).map_err(|failure| {
        match folder.join(MANIFEST).read_plain_file() {
            Err(error) if error.kind() == ErrorKind::NotFound => Error::Missing(failure.to_string()),
            _ => failure,
        }
    })
}

/// `folder`, and each subfolder that a schedule has named after its cluster's id.
pub(crate) fn with_cluster_folders(folder: &BackupPath) -> Result<Vec<BackupPath>, Error> {
    let mut names = folder.entry_names().map_err(|error| folder.io_failure("use", error))?;
    names.retain(|name| u128::from_str_radix(name, 16).is_ok_and(|id| ClusterId(id).to_string() == *name));
    names.sort_unstable();
    Ok([folder.clone()].into_iter().chain(names.iter().rev().map(|name| folder.join(name))).collect())
}

/// The dated backups of `folder` and of its clusters' subfolders; the latest in use last.
fn list_timelines(folder: &BackupPath, observer: &dyn Observer) -> Result<Vec<SortedBackupList>, Error> {
    let (mut timelines, mut points) = (Vec::new(), 0);
    for path in with_cluster_folders(folder)? {
        let dated = DatedBackupsFolder::new(path, None, observer);
        points += group_generations(&dated.list_entry_names()?).len();
        timelines.push(dated.list_in_order(SystemClock.now_ms())?);
    }
    if points > 0 {
        let folder = folder.display();
        observer.warn(&format!(
            "{points} restore points are not shown: run `flotilla restore-point list {folder}`"
        ));
    }
    timelines.sort_indirect_by_key(|it| it.newest().map(|backup| backup.manifest.taken_ms));
    Ok(timelines)
}
