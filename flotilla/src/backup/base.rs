//! The earlier backup on which an incremental backup builds.

use super::manifest::{BaseBackupRef, CHAIN_MAX, StoredBackup};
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
    pub(super) fn open_user_specified(folder: &Path) -> Result<Self, Failure> {
        Ok(Self { chain: StoredBackup::open_backup(folder)?.lock_with_ancestors()?, is_latest: false })
    }

    pub(super) fn from_latest_chain(chain: Vec<StoredBackup>) -> Self {
        Self { chain, is_latest: true }
    }

    pub(super) fn chain(&self) -> &[StoredBackup] {
        &self.chain
    }

    /// Returns `self` if a backup of a cluster with `shards` shards can build on it.
    ///
    /// # Errors
    /// If it is unusable and the user named it.
    pub(super) fn into_usable_base(self, shards: u32) -> Result<Option<Self>, Failure> {
        let folder = self.chain[0].folder.display();
        let why = match &self.chain[0].manifest {
            last if last.shards != shards => format!("{folder} is of a cluster with other shards"),
            _ if self.chain.len() >= CHAIN_MAX => {
                format!("{CHAIN_MAX} backups build on each other up to {folder}")
            }
            _ => return Ok(Some(self)),
        };
        if !self.is_latest {
            return Err(Failure::Usage(format!("{why}: make a whole one")));
        }
        warn_full_backup(&why);
        Ok(None)
    }

    /// After a failed incremental backup, falls back to a full one if the base is damaged and was chosen automatically.
    ///
    /// # Errors
    /// Returns `failure` if a full backup would not help or the user named the base.
    pub(super) async fn fall_back_to_full(self, failure: Failure) -> Result<(), Failure> {
        match verify_backups(&self.chain).await {
            Err(damage) if self.is_latest => {
                warn_full_backup(&damage);
                Ok(())
            }
            _ => Err(failure),
        }
    }

    /// The reference to the base from a backup at `place`.
    ///
    /// # Errors
    /// If the base no longer exists.
    pub(super) fn reference_relative_to(&self, place: &Path) -> Result<BaseBackupRef, Failure> {
        let last = &self.chain[0];
        Ok(BaseBackupRef { id: last.manifest.id.clone(), folder: base_reference_path(place, &last.folder)? })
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
