//! Reads the manifests of a folder's dated backups, or of one backup. That needs no passphrase, and verifies nothing.

use crate::error::Error;
use crate::format::manifest::StoredBackup;
use crate::observer::Observer;
use crate::report::BackupReport;
use crate::retention::DatedBackupsFolder;
use crate::retention::order::SortedBackupList;
use crate::store::path::{BackupPath, MANIFEST};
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

/// The dated backups of `folder`, and of each subfolder that a schedule has named after its cluster's id; the latest in use last.
fn list_timelines(folder: &BackupPath, observer: &dyn Observer) -> Result<Vec<SortedBackupList>, Error> {
    let (own, now_ms) = (DatedBackupsFolder::new(folder, None, observer), SystemClock.now_ms());
    let mut timelines = vec![own.list_in_order(now_ms)?];
    for name in own.list_entry_names()? {
        if u128::from_str_radix(&name, 16).is_ok_and(|id| ClusterId(id).to_string() == name) {
            timelines.push(DatedBackupsFolder::new(folder.join(name), None, observer).list_in_order(now_ms)?);
        }
    }
    timelines.sort_indirect_by_key(|it| it.newest().map(|backup| backup.manifest.taken_ms));
    Ok(timelines)
}
