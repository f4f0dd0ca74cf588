//! The earlier backup on which an incremental backup builds.

use crate::check::verify_backups;
use crate::error::Error;
use crate::format::manifest::{BaseBackupRef, CHAIN_MAX, StoredBackup};
use crate::observer::Observer;
use crate::store::address::bucket_name;
use crate::store::path::BackupPath;
use common::path::parent_folder;
use std::path::{Path, PathBuf};

/// The base of an incremental backup.
pub(crate) struct BaseBackup {
    /// The base and its ancestors, latest first.
    chain: Vec<StoredBackup>,
    /// Whether it was chosen automatically. If so, a full backup is an acceptable fallback.
    is_latest: bool,
}

impl BaseBackup {
    /// Opens the backup that the user named.
    ///
    /// # Errors
    /// If it or an ancestor is missing.
    pub(crate) fn open_user_specified(folder: &BackupPath) -> Result<Self, Error> {
        let base = StoredBackup::open_backup(folder)?;
        if base.manifest.point.is_some() {
            let why = "is a restore point, which its retention rule will remove: --since must name a backup";
            return Err(Error::Invalid(format!("{} {why}", folder.display())));
        }
        Ok(Self { chain: base.lock_with_ancestors()?, is_latest: false })
    }

    pub(crate) fn from_latest_chain(chain: Vec<StoredBackup>) -> Self {
        Self { chain, is_latest: true }
    }

    pub(crate) fn chain(&self) -> &[StoredBackup] {
        &self.chain
    }

    /// Returns `self` if a backup of a cluster with `shards` shards can build on it. That reads all files that a restore would.
    ///
    /// # Errors
    /// If it is unusable and the user named it.
    pub(crate) async fn into_usable_base(
        self,
        shards: u32,
        with_packs: bool,
        observer: &dyn Observer,
    ) -> Result<Option<Self>, Error> {
        let folder = self.chain[0].folder.display();
        let refusal = |why| Error::Invalid(format!("{why}: make a whole one"));
        let (why, fail): (String, fn(String) -> Error) = match &self.chain[0].manifest {
            last if last.shards != shards => (format!("{folder} is of a cluster with other shards"), refusal),
            _ if self.chain.len() >= CHAIN_MAX => {
                (format!("{CHAIN_MAX} backups build on each other up to {folder}"), refusal)
            }
            _ => match verify_backups(&self.chain, with_packs, observer).await {
                Ok(()) => return Ok(Some(self)),
                Err(damage) => (damage.to_string(), Error::Failed),
            },
        };
        if !self.is_latest {
            return Err(fail(why));
        }
        warn_full_backup(&why, observer);
        Ok(None)
    }

    /// The reference to the base from a backup at `place`.
    ///
    /// # Errors
    /// If the base no longer exists.
    pub(crate) fn reference_relative_to(&self, place: &BackupPath) -> Result<BaseBackupRef, Error> {
        let last = &self.chain[0];
        let folder = match place.bucket {
            Some(_) => last.folder_name().into(),
            None => base_reference_path(&place.address, &last.folder.address)?,
        };
        Ok(BaseBackupRef { id: last.manifest.id.clone(), folder })
    }
}

/// The path of the base `since` for a new backup in the folder `parent`. In a bucket, the two must be siblings.
pub(crate) fn locate_base(since: &Path, parent: &BackupPath) -> Result<BackupPath, Error> {
    let base = parent.with_address(since);
    match (bucket_name(since)?, &parent.bucket) {
        (None, None) => Ok(base),
        (Some(_), Some(_)) if base.parent() == *parent => Ok(base),
        _ => Err(Error::Invalid(format!("--since must name a backup in {}", parent.display()))),
    }
}

/// Reports why the backup is full rather than incremental.
pub(crate) fn warn_full_backup(why: &dyn std::fmt::Display, observer: &dyn Observer) {
    observer.warn(&format!("a whole backup is made: {why}"));
}

/// The path by which a backup at `place` refers to `folder`: just the name if they are siblings, so that they can be moved
/// together.
fn base_reference_path(place: &Path, folder: &Path) -> Result<PathBuf, Error> {
    let whole = |path: &Path| path.canonicalize().map_err(|error| Error::on_path("find", path, error));
    let folder = whole(folder)?;
    let name = folder
        .file_name()
        .filter(|_| whole(parent_folder(place)).is_ok_and(|here| folder.parent() == Some(here.as_path())));
    Ok(name.map_or_else(|| folder.clone(), PathBuf::from))
}
