//! The earlier backup on which an incremental backup builds.

use crate::check::verify_backups;
use crate::error::{Error, Result};
use crate::format::manifest::{BaseBackupRef, CHAIN_MAX, StoredBackup};
use crate::observer::Observer;
use crate::store::address::bucket_name;
use crate::store::path::BackupPath;
use std::path::Path;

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
    pub(crate) fn open_user_specified(folder: &BackupPath) -> Result<Self> {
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
    ) -> Result<Option<Self>> {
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

    /// The reference to the base from its sibling: just its name, so that they can be moved together.
    ///
    /// # Errors
    /// If the base no longer exists.
    pub(crate) fn sibling_reference(&self) -> Result<BaseBackupRef> {
        let last = &self.chain[0];
        if last.folder.is_remote() {
            return Ok(last.sibling_reference());
        }
        // The user may have named it through a link, such as `latest`.
        let real = last.folder.address.canonicalize().map_err(last.folder.cannot("find"))?;
        let folder = real.file_name().unwrap_or_default().into();
        Ok(BaseBackupRef { id: last.manifest.id.clone(), folder })
    }
}

/// The path of the base `since` for a new backup in the folder `parent`. The two must be siblings, because a deletion looks only
/// there for backups that need its target.
pub(crate) fn locate_base(since: &Path, parent: &BackupPath) -> Result<BackupPath> {
    let base = parent.with_address(since);
    let is_sibling = match (bucket_name(since)?, &parent.bucket) {
        (None, None) => match since.canonicalize() {
            Ok(real) => parent.address.canonicalize().is_ok_and(|here| real.parent() == Some(here.as_path())),
            // Opening it says what is wrong.
            Err(_) => true,
        },
        (Some(_), Some(_)) => base.parent() == *parent,
        _ => false,
    };
    if !is_sibling {
        return Err(Error::Invalid(format!(
            "--since must name a backup in {}, beside the new one: {}",
            parent.display(),
            since.display()
        )));
    }
    Ok(base)
}

/// Reports why the backup is full rather than incremental.
pub(crate) fn warn_full_backup(why: &dyn std::fmt::Display, observer: &dyn Observer) {
    observer.warn(&format!("a whole backup is made: {why}"));
}
