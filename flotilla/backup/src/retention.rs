//! A folder of dated backups: naming, choice of the next base, and retention.

pub(crate) mod base;
mod chain_verifier;
pub(crate) mod order;
pub(crate) mod removal;
pub(crate) mod rollback;

use crate::error::Error;
use crate::format::manifest::{BackupManifest, CHAIN_MAX, StoredBackup};
use crate::observer::Observer;
use crate::store::path::{BackupPath, MANIFEST};
use crate::store::point_name::PointName;
use crate::store::s3::S3Folder;
use base::{BaseBackup, warn_full_backup};
use chain_verifier::{ChainVerifier, VerificationDepth};
use common::btree::CollectBTree;
use common::path::parent_folder;
use jiff::Timestamp;
use order::{RankedBackup, SortedBackupList, is_dated_name};
use removal::{REMOVED, is_absent, remove_if};
use rollback::{pin_name, revision_ahead};
use std::collections::BTreeSet;
use std::fs::File;
use std::io;
use std::path::Path;

/// Some file systems forbid colons in names.
const NAME: &str = "%Y-%m-%dT%H-%M-%SZ";

/// Maximum chain length without `--keep`.
const CHAIN_DEFAULT: u32 = 30;

/// Formats a time in UTC.
pub(crate) fn format_utc(ms: u64, format: &str) -> Result<String, Error> {
    let moment = i64::try_from(ms).ok().and_then(|ms| Timestamp::from_millisecond(ms).ok());
    let moment = moment.ok_or_else(|| Error::Failed(format!("this machine's clock is wrong: {ms} ms")))?;
    Ok(moment.strftime(format).to_string())
}

/// A folder of dated backups.
pub(crate) struct DatedBackupsFolder<'a> {
    observer: &'a dyn Observer,
    folder: BackupPath,
    keep: Option<u32>,
}

impl<'a> DatedBackupsFolder<'a> {
    pub(crate) fn new(folder: impl Into<BackupPath>, keep: Option<u32>, observer: &'a dyn Observer) -> Self {
        Self { observer, folder: folder.into(), keep }
    }

    fn io_failure(&self, error: &io::Error) -> Error {
        Error::Failed(format!("cannot use {}: {error}", self.folder.display()))
    }

    /// The path for a backup taken at `now_ms`, or at the next second whose name is free.
    pub(crate) fn new_backup_path(&self, mut now_ms: u64) -> Result<BackupPath, Error> {
        if self.folder.bucket.is_none() {
            create_folders_durably(&self.folder.address).map_err(|error| self.io_failure(&error))?;
        }
        let taken = self.list_entry_names()?;
        while taken.contains(&format_utc(now_ms, NAME)?) {
            now_ms += 1_000;
        }
        Ok(self.folder.join(format_utc(now_ms, NAME)?))
    }

    /// Removes what killed commands have left in a bucket. A failure does not stop the next backup.
    pub(crate) fn remove_abandoned_uploads(&self) -> Result<(), Error> {
        for name in self.list_entry_names()?.iter().filter(|name| is_dated_name(name)) {
            if let Some(Err(error)) =
                self.s3_folder_without_manifest(name).map(|folder| folder.remove_if_abandoned())
            {
                self.observer.warn(&format!("cannot remove the unfinished backup {name}: {error}"));
            }
        }
        Ok(())
    }

    fn s3_folder_without_manifest(&self, name: &str) -> Option<S3Folder> {
        let folder = self.folder.join(name);
        let is_missing = |error: io::Error| error.kind() == io::ErrorKind::NotFound;
        folder.s3_folder().filter(|_| folder.join(MANIFEST).read_plain_file().is_err_and(is_missing))
    }

    /// The dated backups that can be read, in the order in which they were taken.
    pub(crate) fn list_in_order(&self, now_ms: u64) -> Result<SortedBackupList, Error> {
        let names = self.list_entry_names()?;
        let dated = names
            .iter()
            .filter(|name| is_dated_name(name) && self.s3_folder_without_manifest(name).is_none());
        let backups = Vec::from_iter(dated.filter_map(|name| self.open_backup(name)));
        // An outage of the store must not pass for a shorter list.
        self.folder
            .bucket
            .iter()
            .try_for_each(|bucket| bucket.check_not_aborted())
            .map_err(|error| self.io_failure(&error))?;
        Ok(SortedBackupList::new(&backups, &format_utc(now_ms, NAME)?))
    }

    /// The folder's entries, by name in descending order.
    pub(crate) fn list_entry_names(&self) -> Result<Vec<String>, Error> {
        let mut names = self.folder.entry_names().map_err(|error| self.io_failure(&error))?;
        names.sort_unstable_by(|one, other| other.cmp(one));
        Ok(names)
    }

    /// The base for the next backup of the cluster `cluster_id`; `None` for a full backup.
    pub(crate) fn choose_base(
        &self,
        timeline: &SortedBackupList,
        cluster_id: Option<&str>,
    ) -> Option<BaseBackup> {
        let most = CHAIN_MAX.min(self.keep.unwrap_or(CHAIN_DEFAULT) as usize);
        match timeline
            .newest()
            .filter(|it| !it.manifest.is_of_other_cluster(cluster_id))?
            .clone()
            .lock_with_ancestors()
        {
            Ok(chain) => (chain.len() < most).then(|| BaseBackup::from_latest_chain(chain)),
            // Later backups build on this full backup.
            Err(why) => {
                warn_full_backup(&why, self.observer);
                None
            }
        }
    }

    /// Removes the dated backups that the one just `made` displaces, after it has verified those that stay in their place.
    /// Pinned backups and those of other clusters stay.
    pub(crate) async fn prune_old_backups(&self, made: &BackupPath) -> Result<(), Error> {
        let Some(keep) = self.keep else { return Ok(()) };
        let names = self.list_entry_names()?;
        let is_removed = |name: &&String| {
            name.strip_prefix('.').and_then(|name| name.strip_suffix(REMOVED)).is_some_and(is_dated_name)
        };
        // Leftovers of an interrupted removal.
        for name in names.iter().filter(is_removed).filter(|_| self.folder.bucket.is_none()) {
            std::fs::remove_dir_all(self.folder.address.join(name))
                .map_err(|error| self.io_failure(&error))?;
        }
        let made =
            StoredBackup::open_backup(made).map_err(|_| Error::NewBackupDamaged(made.address.clone()))?;
        // `timeline` has already warned of those that cannot be read.
        let (inaccessible, others): (Vec<&String>, Vec<_>) = names
            .iter()
            .filter(|name| !name.starts_with('.') && PointName::parse(name).is_none())
            .partition(|name| self.is_inaccessible(name));
        let readable =
            others.iter().filter_map(|name| StoredBackup::open_backup(self.folder.join(name)).ok());
        let (dated, mut staying): (Vec<_>, Vec<_>) = readable.partition(|backup| {
            is_dated_name(&backup.folder_name())
                && !backup.manifest.is_of_other_cluster(made.manifest.cluster_id.as_deref())
        });
        for backup in dated.iter().filter(|backup| names.contains(&pin_name(backup))) {
            self.observer.warn(&format!(
                "{} has writes that a rolled-back cluster lacked, and stays until `flotilla backup delete` removes it",
                backup.folder.display()
            ));
            staying.push(backup.clone());
        }
        // Each may be intact, and build on the one before it.
        for name in inaccessible {
            staying.extend(dated.iter().find(|backup| backup.folder_name() < *name).cloned());
        }
        let timeline = SortedBackupList::new(&dated, &made.folder_name());
        let select = |depth| select_displaced(&made, &timeline, &staying, keep, depth, self.observer);
        // Chains go whole, so most runs remove nothing and need not read anything.
        if select(VerificationDepth::FileNames).await?.is_empty() {
            return Ok(());
        }
        for backup in select(VerificationDepth::Checksums).await? {
            if !remove_if(backup, || Ok(true))? {
                let name = backup.folder_name();
                tracing::info!("{name} is being read and stays until the next backup is made");
            }
        }
        Ok(())
    }

    /// Whether the store refuses or fails to return a dated backup's manifest.
    fn is_inaccessible(&self, name: &str) -> bool {
        let may_exist = |error: io::Error| !is_absent(&error);
        is_dated_name(name) && self.folder.join(name).join(MANIFEST).read_plain_file().is_err_and(may_exist)
    }

    /// Opens the named backup. An unreadable one is left alone, since its value is unknown.
    fn open_backup(&self, name: &str) -> Option<StoredBackup> {
        let found = StoredBackup::open_backup(self.folder.join(name));
        found
            .inspect_err(|why| {
                self.observer.warn(&format!("{name} is skipped, and --keep does not remove it: {why}"))
            })
            .ok()
    }
}

/// The backups of `timeline` that may go, the newest first. These stay, with all that they build on: the `protected` ones, the latest
/// `keep` that are intact, and the latest that has the files, trees or values which `made` lacks.
async fn select_displaced<'a>(
    made: &StoredBackup,
    timeline: &'a SortedBackupList,
    protected: &[StoredBackup],
    keep: u32,
    depth: VerificationDepth,
    observer: &dyn Observer,
) -> Result<Vec<&'a StoredBackup>, Error> {
    let mut verifier = ChainVerifier::new(depth, observer);
    if !verifier.is_intact(made).await {
        return Err(Error::NewBackupDamaged(made.folder.address.clone()));
    }
    let (mut staying, mut old, mut left) = (protected.to_vec(), Vec::new(), keep - 1);
    for RankedBackup { backup, is_order_unknown, .. } in timeline.newest_first() {
        let may_go = may_displace(made, backup);
        if may_go && left == 0 {
            old.push(backup);
            continue;
        }
        // A backup that cannot be restored, or is of unknown age, does not count towards `--keep`.
        // Nor does a partial one among complete ones.
        let is_alike = backup.manifest.is_partial() == made.manifest.is_partial();
        left -= u32::from(may_go && is_alike && !is_order_unknown && verifier.is_intact(backup).await);
        staying.push(backup.clone());
    }
    let criteria: [fn(&BackupManifest) -> bool; 2] =
        [BackupManifest::has_whole_files, |it| it.describe_missing_keys().is_none()];
    for is_whole in criteria.into_iter().filter(|is_whole| !is_whole(&made.manifest)) {
        for RankedBackup { backup, .. } in timeline.newest_first() {
            if is_whole(&backup.manifest) && verifier.is_intact(backup).await {
                staying.push(backup.clone());
                break;
            }
        }
    }
    let chains = staying.into_iter().flat_map(|backup| backup.available_chain().0);
    let needed: BTreeSet<String> = chains.map(|backup| backup.manifest.id).collect_set();
    old.retain(|backup| !needed.contains(&backup.manifest.id));
    Ok(old)
}

fn may_displace(made: &StoredBackup, backup: &StoredBackup) -> bool {
    // Two commands that run at the same time must not remove each other's backups.
    let is_concurrent = made.number().is_some() && backup.number() >= made.number();
    // A partial backup replaces only those that lack its missing shards too.
    let lacking = backup.manifest.missing_shard_set();
    let is_covered = made.manifest.missing_shard_set().iter().all(|shard| lacking.contains(shard));
    let has_later_writes = revision_ahead(&backup.manifest, &made.manifest).is_some();
    backup.folder != made.folder && !is_concurrent && is_covered && !has_later_writes
}

/// Fails unless the passphrase is that of the latest encrypted backup. Otherwise one machine that lacks it would write plaintext,
/// and one that has a mistyped one would replace all backups with some that nobody can read.
pub(crate) fn check_same_passphrase(timeline: &SortedBackupList) -> Result<(), Error> {
    let mut backups = timeline.newest_first().map(|ranked| &ranked.backup);
    let Some(latest) = backups.find(|it| it.manifest.encryption.is_some() && it.has_intact_manifest()) else {
        return Ok(());
    };
    latest
        .folder_with_key()
        .map(drop)
        .map_err(|why| Error::Failed(format!("{why}; to change the passphrase, use another folder")))
}

/// Durably creates a folder and its parents.
pub(crate) fn create_folders_durably(folder: &Path) -> io::Result<()> {
    if folder.is_dir() {
        return Ok(());
    }
    let above = parent_folder(folder);
    create_folders_durably(above)?;
    match std::fs::create_dir(folder) {
        Err(error) if error.kind() != io::ErrorKind::AlreadyExists || !folder.is_dir() => Err(error),
        _ => File::open(above)?.sync_all(),
    }
}

#[cfg(test)]
mod tests;
