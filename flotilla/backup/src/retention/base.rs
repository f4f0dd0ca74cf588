//! The earlier backup on which an incremental backup builds.

use super::manifest::{BaseBackupRef, CHAIN_MAX, StoredBackup};
use super::path::BackupPath;
use super::storage::bucket_name;
use super::verify_backups;
use service_cli::Failure;
use service_cli::arguments::parent_folder;
use std::path::{Path, PathBuf};

/// The base of an incremental backup.
pub(super) struct BaseBackup {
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
    pub(super) fn open_user_specified(folder: &BackupPath) -> Result<Self, Failure> {
        Ok(Self { chain: StoredBackup::open_backup(folder)?.lock_with_ancestors()?, is_latest: false })
    }

    pub(super) fn from_latest_chain(chain: Vec<StoredBackup>) -> Self {
        Self { chain, is_latest: true }
    }

    pub(super) fn chain(&self) -> &[StoredBackup] {
        &self.chain
    }

    /// Returns `self` if a backup of a cluster with `shards` shards can build on it. That reads all files that a restore would.
    ///
    /// # Errors
    /// If it is unusable and the user named it.
    pub(super) async fn into_usable_base(
        self,
        shards: u32,
        with_packs: bool,
    ) -> Result<Option<Self>, Failure> {
        let folder = self.chain[0].folder.display();
        let refusal = |why| Failure::Usage(format!("{why}: make a whole one"));
        let (why, fail): (String, fn(String) -> Failure) = match &self.chain[0].manifest {
            last if last.shards != shards => (format!("{folder} is of a cluster with other shards"), refusal),
            _ if self.chain.len() >= CHAIN_MAX => {
                (format!("{CHAIN_MAX} backups build on each other up to {folder}"), refusal)
            }
            _ => match verify_backups(&self.chain, with_packs).await {
                Ok(()) => return Ok(Some(self)),
                Err(damage) => (damage.to_string(), Failure::Failed),
            },
        };
        if !self.is_latest {
            return Err(fail(why));
        }
        warn_full_backup(&why);
        Ok(None)
    }

    /// The reference to the base from a backup at `place`.
    ///
    /// # Errors
    /// If the base no longer exists.
    pub(super) fn reference_relative_to(&self, place: &BackupPath) -> Result<BaseBackupRef, Failure> {
        let last = &self.chain[0];
        let folder = match place.bucket {
            Some(_) => last.folder_name().into(),
            None => base_reference_path(&place.address, &last.folder.address)?,
        };
        Ok(BaseBackupRef { id: last.manifest.id.clone(), folder })
    }
}

/// The path of the base `since` for a new backup in the folder `parent`. In a bucket, the two must be siblings.
pub(super) fn locate_base(since: &Path, parent: &BackupPath) -> Result<BackupPath, Failure> {
    let base = parent.with_address(since);
    match (bucket_name(since)?, &parent.bucket) {
        (None, None) => Ok(base),
        (Some(_), Some(_)) if base.parent() == *parent => Ok(base),
        _ => Err(Failure::Usage(format!("--since must name a backup in {}", parent.display()))),
    }
}

/// Logs why the backup is full rather than incremental.
pub(super) fn warn_full_backup(why: &dyn std::fmt::Display) {
    tracing::warn!("a whole backup is made: {why}");
}

/// The path by which a backup at `place` refers to `folder`: just the name if they are siblings, so that they can be moved
/// together.
fn base_reference_path(place: &Path, folder: &Path) -> Result<PathBuf, Failure> {
    let whole = |path: &Path| path.canonicalize().map_err(|error| Failure::on_path("find", path, error));
    let folder = whole(folder)?;
    let name = folder
        .file_name()
        .filter(|_| whole(parent_folder(place)).is_ok_and(|here| folder.parent() == Some(here.as_path())));
    Ok(name.map_or_else(|| folder.clone(), PathBuf::from))
}
