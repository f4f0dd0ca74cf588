//! A folder of dated backups: naming, choice of the next base, and retention.

use super::base::{BaseBackup, warn_full_backup};
use super::manifest::{CHAIN_MAX, StoredBackup};
use super::order::{RankedBackup, SortedBackupList, is_dated_name};
use super::path::{BackupPath, MANIFEST};
use super::removal::{REMOVED, is_absent, remove_unless_in_use};
use super::s3::S3Folder;
use common::btree::CollectBTree;
use jiff::Timestamp;
use service_cli::Failure;
use service_cli::arguments::parent_folder;
use std::collections::BTreeSet;
use std::fs::File;
use std::io;
use std::path::Path;

/// Some file systems forbid colons in names.
const NAME: &str = "%Y-%m-%dT%H-%M-%SZ";

/// Maximum chain length without `--keep`.
const CHAIN_DEFAULT: u32 = 30;

/// Formats a time in UTC.
pub(super) fn format_utc(ms: u64, format: &str) -> Result<String, Failure> {
    let moment = i64::try_from(ms).ok().and_then(|ms| Timestamp::from_millisecond(ms).ok());
    let moment = moment.ok_or_else(|| Failure::Failed(format!("this machine's clock is wrong: {ms} ms")))?;
    Ok(moment.strftime(format).to_string())
}

/// A folder of dated backups.
pub(super) struct DatedBackupsFolder {
    folder: BackupPath,
    keep: Option<u32>,
}

impl DatedBackupsFolder {
    pub(super) fn new(folder: impl Into<BackupPath>, keep: Option<u32>) -> Self {
        Self { folder: folder.into(), keep }
    }

    fn io_failure(&self, error: &io::Error) -> Failure {
        Failure::Failed(format!("cannot use {}: {error}", self.folder.display()))
    }

    /// The path for a backup taken at `now_ms`, or at the next second whose name is free.
    pub(super) fn new_backup_path(&self, mut now_ms: u64) -> Result<BackupPath, Failure> {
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
    pub(super) fn remove_abandoned_uploads(&self) -> Result<(), Failure> {
        for name in self.list_entry_names()?.iter().filter(|name| is_dated_name(name)) {
            if let Some(Err(error)) =
                self.s3_folder_without_manifest(name).map(|folder| folder.remove_if_abandoned())
            {
                tracing::warn!("cannot remove the unfinished backup {name}: {error}");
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
    pub(super) fn list_in_order(&self, now_ms: u64) -> Result<SortedBackupList, Failure> {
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
    fn list_entry_names(&self) -> Result<Vec<String>, Failure> {
        let mut names = self.folder.entry_names().map_err(|error| self.io_failure(&error))?;
        names.sort_unstable_by(|one, other| other.cmp(one));
        Ok(names)
    }

    /// The base for the next backup of the cluster `cluster_id`; `None` for a full backup.
    pub(super) fn choose_base(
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
                warn_full_backup(&why);
                None
            }
        }
    }

    /// Removes dated backups except the one just `made`, the latest others, the latest with all files intact, and the
    /// ancestors of any backup that stays. Those of other clusters stay too.
    pub(super) fn prune_old_backups(&self, made: impl Into<BackupPath>) -> Result<(), Failure> {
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
        let made = StoredBackup::open_backup(made)?;
        // Its base may have gone since it was verified.
        if !made.has_all_files() {
            return Err(Failure::Failed(format!(
                "no old backup was removed, because files that {} needs cannot be found: run `flotilla backup check`",
                made.folder.display()
            )));
        }
        // `timeline` has already warned of those that cannot be read.
        let (inaccessible, others): (Vec<&String>, Vec<_>) =
            names.iter().filter(|name| !name.starts_with('.')).partition(|name| self.is_inaccessible(name));
        let readable =
            others.iter().filter_map(|name| StoredBackup::open_backup(self.folder.join(name)).ok());
        let (dated, mut staying): (Vec<_>, Vec<_>) = readable.partition(|backup| {
            is_dated_name(&backup.folder_name())
                && !backup.manifest.is_of_other_cluster(made.manifest.cluster_id.as_deref())
        });
        // Each may be intact, and build on the one before it.
        for name in inaccessible {
            staying.extend(dated.iter().find(|backup| backup.folder_name() < *name).cloned());
        }
        let (mut old, mut left) = (Vec::new(), keep - 1);
        let timeline = SortedBackupList::new(&dated, &made.folder_name());
        for RankedBackup { backup, is_order_unknown, .. } in timeline.newest_first() {
            // Two commands that run at the same time must not remove each other's backups.
            let is_concurrent = made.number().is_some() && backup.number() >= made.number();
            // A partial backup replaces only those that lack its missing shards too.
            let lacking = backup.manifest.missing_shard_set();
            let is_covered = made.manifest.missing_shard_set().iter().all(|shard| lacking.contains(shard));
            let may_go = backup.folder != made.folder && !is_concurrent && is_covered;
            if may_go && left == 0 {
                old.push(backup);
                continue;
            }
            // A backup that cannot be restored, or is of unknown age, does not count towards `--keep`.
            // Nor does a partial one among complete ones.
            let is_alike = backup.manifest.is_partial() == made.manifest.is_partial();
            left -= u32::from(may_go && is_alike && !is_order_unknown && backup.has_all_files());
            staying.push(backup.clone());
        }
        // `made` has just been written on a verified base.
        if !made.manifest.has_whole_files() && !old.is_empty() {
            let mut all = timeline.newest_first().map(|ranked| &ranked.backup);
            staying
                .extend(all.find(|backup| backup.manifest.has_whole_files() && backup.is_intact()).cloned());
        }
        let chains = staying.into_iter().flat_map(|backup| backup.available_chain().0);
        let needed: BTreeSet<String> = chains.map(|backup| backup.manifest.id).collect_set();
        old.retain(|backup| !needed.contains(&backup.manifest.id));
        for backup in old {
            if !remove_unless_in_use(backup, || Ok(()))? {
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
            .inspect_err(|why| tracing::warn!("{name} is skipped, and --keep does not remove it: {why}"))
            .ok()
    }
}

/// Fails unless the passphrase is that of the latest encrypted backup. Otherwise one machine that lacks it would write plaintext,
/// and one that has a mistyped one would replace all backups with some that nobody can read.
pub(super) fn check_same_passphrase(timeline: &SortedBackupList) -> Result<(), Failure> {
    let mut backups = timeline.newest_first().map(|ranked| &ranked.backup);
    let Some(latest) = backups.find(|it| it.manifest.encryption.is_some() && it.has_intact_manifest()) else {
        return Ok(());
    };
    latest
        .folder_with_key()
        .map(drop)
        .map_err(|why| Failure::Failed(format!("{why}; to change the passphrase, use another folder")))
}

/// Durably creates a folder and its parents.
fn create_folders_durably(folder: &Path) -> io::Result<()> {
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
mod tests {
    use super::super::draft::PartialBackupGuard;
    use super::super::manifest::{BackupManifest, BackupOrderPosition, BaseBackupRef};
    use super::*;
    use std::path::PathBuf;

    /// Names are timestamps and sort chronologically; retention never mistakes another folder for a backup.
    #[test]
    fn names_are_times() {
        assert_eq!(format_utc(1_798_000_000_000, NAME).expect("a time"), "2026-12-23T04-26-40Z");
        assert!(is_dated_name("2026-12-21T03-00-00Z"));
        for other in ["2026-12-21", "2026-12-21T03:00:00Z", "monday", "", "2026-12-21T03-00-0éZ"] {
            assert!(!is_dated_name(other), "{other}");
        }
    }

    /// The name of the backup of a day.
    fn day(day: u32) -> String {
        format!("2026-12-{day:02}T03-00-00Z")
    }

    /// 2026-12-23, after the days that these tests use.
    const NOW_MS: u64 = 1_798_000_000_000;

    const AHEAD: &str = "2036-01-01T03-00-00Z";
    const BEHIND: &str = "2016-01-01T03-00-00Z";

    /// Puts an empty backup without a number into `folder`, as earlier builds do.
    fn put(folder: &Path, name: &str, since: Option<&str>) -> PathBuf {
        put_at(None, folder, name, since)
    }

    /// Simulates `backup --dated --keep` at the time `name`.
    fn take(folder: &Path, name: &str, keep: u32) {
        let shelf = DatedBackupsFolder::new(folder, Some(keep));
        let position = shelf.list_in_order(NOW_MS).expect("a folder").next_backup_position();
        shelf.prune_old_backups(&put_at(Some(position), folder, name, None)).expect("tidy");
    }

    fn newest(folder: &Path) -> String {
        DatedBackupsFolder::new(folder, None)
            .list_in_order(NOW_MS)
            .expect("a folder")
            .newest()
            .expect("a backup")
            .folder_name()
    }

    fn put_at(
        position: Option<BackupOrderPosition>,
        folder: &Path,
        name: &str,
        since: Option<&str>,
    ) -> PathBuf {
        let since = since.map(|since| BaseBackupRef { id: since.to_owned(), folder: since.into() });
        let manifest = BackupManifest {
            format: super::super::manifest::FORMAT,
            id: name.to_owned(),
            since,
            position,
            ..BackupManifest::default()
        };
        let place = folder.join(name);
        PartialBackupGuard::new(&place)
            .and_then(|draft| draft.commit_backup(&manifest, vec![]))
            .expect("there is room");
        place
    }

    fn names(folder: &Path) -> Vec<String> {
        let mut names = DatedBackupsFolder::new(folder, None).list_entry_names().expect("a folder");
        names.reverse();
        names
    }

    /// The next backup builds on the latest until the chain reaches `--keep`. If the latest is damaged or lacks an ancestor, the
    /// next one is a full backup and does not fail.
    #[test]
    fn damage_makes_a_whole_backup() {
        let folder = tempfile::tempdir().expect("a folder");
        let shelf = DatedBackupsFolder::new(folder.path(), Some(3));
        let length = || {
            shelf
                .choose_base(&shelf.list_in_order(NOW_MS).expect("no failure"), None)
                .map(|base| base.chain().len())
        };
        assert_eq!(length(), None);
        put(folder.path(), &day(1), None);
        assert_eq!(length(), Some(1));
        put(folder.path(), &day(2), Some(&day(1)));
        assert_eq!(length(), Some(2));
        std::fs::remove_dir_all(folder.path().join(day(1))).expect("it was there");
        assert_eq!(length(), None);
        std::fs::write(folder.path().join(day(2)).join("manifest.json"), "{").expect("written");
        assert_eq!(length(), None);
        put(folder.path(), &day(3), None);
        assert_eq!(length(), Some(1), "the damage is past");
    }

    /// Pruning keeps the latest backups, their ancestors, and the ancestors of any other backup in the folder. It deletes the
    /// leftovers of an earlier removal.
    #[test]
    fn what_is_built_on_stays() {
        let folder = tempfile::tempdir().expect("a folder");
        let path = folder.path();
        put(path, &day(1), None);
        put(path, &day(2), None);
        put(path, "before-the-move", Some(&day(2)));
        put(path, &day(3), None);
        put(path, &day(4), Some(&day(3)));
        std::fs::create_dir_all(path.join(format!(".{}.removed/x", day(0)))).expect("there is room");
        let made = put(path, &day(5), Some(&day(4)));
        DatedBackupsFolder::new(path, Some(1)).prune_old_backups(&made).expect("tidy");
        assert_eq!(names(path), [&day(2), &day(3), &day(4), &day(5), "before-the-move"]);
    }

    /// A manifest that cannot be read for now does not cost its chain the base, and a new backup without its base displaces none.
    #[test]
    fn a_broken_chain_costs_no_other_backup() {
        let folder = tempfile::tempdir().unwrap();
        let (path, shelf) = (folder.path(), DatedBackupsFolder::new(folder.path(), Some(1)));
        put(path, &day(1), None);
        put(path, &day(2), None);
        std::fs::create_dir_all(path.join(day(3)).join(MANIFEST)).unwrap();
        shelf.prune_old_backups(&put(path, &day(4), None)).unwrap();
        shelf.prune_old_backups(&put(path, &day(5), Some("lost"))).unwrap_err();
        assert_eq!(names(path), [2, 3, 4, 5].map(day));
    }

    /// Pruning keeps a backup and its ancestors while another command, such as a restore,
    /// reads it.
    #[test]
    fn what_is_read_stays() {
        let folder = tempfile::tempdir().expect("a folder");
        let path = folder.path();
        put(path, &day(1), None);
        let read = put(path, &day(2), Some(&day(1)));
        let made = put(path, &day(3), None);
        let reading = StoredBackup::open_backup(&read)
            .and_then(StoredBackup::lock_with_ancestors)
            .expect("a good backup");
        let shelf = DatedBackupsFolder::new(path, Some(1));
        shelf.prune_old_backups(&made).expect("tidy");
        assert_eq!(names(path), [day(1), day(2), day(3)]);
        drop(reading);
        shelf.prune_old_backups(&made).expect("tidy");
        assert_eq!(names(path), [day(3)]);
    }

    /// Pruning keeps the new backup even if an earlier one is dated later, and damaged backups do not count towards `--keep`.
    #[test]
    fn the_new_backup_stays() {
        let folder = tempfile::tempdir().expect("a folder");
        let path = folder.path();
        put(path, "2036-01-01T03-00-00Z", None);
        let made = put(path, &day(4), None);
        DatedBackupsFolder::new(path, Some(1)).prune_old_backups(&made).expect("tidy");
        assert_eq!(names(path), [day(4)]);
        put(path, &day(1), None);
        put(path, &day(2), Some("lost"));
        std::fs::create_dir(path.join(day(3))).expect("there is room");
        DatedBackupsFolder::new(path, Some(2)).prune_old_backups(&made).expect("damage is no failure");
        assert_eq!(names(path), [day(1), day(2), day(3), day(4)]);
    }

    /// However many backups lack lost chunks or all files, the last one that restores whole stays, even if a later one only seems to.
    #[test]
    fn the_last_complete_backup_stays() {
        let folder = tempfile::tempdir().unwrap();
        let (path, shelf) = (folder.path(), DatedBackupsFolder::new(folder.path(), Some(1)));
        let put_with_files = |number: u32, is_damaged: bool| {
            let name = super::super::spaces_naming_blobs().next().unwrap().to_owned();
            let manifest = BackupManifest {
                format: super::super::manifest::FORMAT,
                id: day(number),
                spaces: vec![kvserver::service::SpaceJson { name, ..Default::default() }],
                damage: is_damaged.then(Default::default),
                ..BackupManifest::default()
            };
            let place = path.join(day(number));
            PartialBackupGuard::new(&place).unwrap().commit_backup(&manifest, vec![]).unwrap();
            place
        };
        for number in 1..=3 {
            put_with_files(number, false);
        }
        std::fs::write(path.join(day(3)).join("SHA256SUMS"), "").unwrap();
        for number in 4..=6 {
            let made = if number == 5 { put(path, &day(5), None) } else { put_with_files(number, true) };
            shelf.prune_old_backups(&made).unwrap();
            assert_eq!(names(path), [day(2), day(number)]);
        }
        shelf.prune_old_backups(&put_with_files(7, false)).unwrap();
        assert_eq!(names(path), [day(7)]);
    }

    /// Partial backups displace each other, but none that has more shards, neither at once nor after the next complete one.
    #[test]
    fn partial_backups_displace_no_complete_one() {
        let folder = tempfile::tempdir().unwrap();
        let (path, shelf) = (folder.path(), DatedBackupsFolder::new(folder.path(), Some(2)));
        let steps: [(&[u32], &[u32]); 7] = [
            (&[], &[1]),
            (&[7], &[1, 2]),
            (&[7, 8], &[1, 2, 3]),
            (&[7, 8], &[1, 2, 3, 4]),
            (&[7, 8], &[1, 2, 4, 5]),
            (&[], &[1, 2, 4, 5, 6]),
            (&[], &[6, 7]),
        ];
        for (number, (missing, kept)) in (1..).zip(steps) {
            let (format, place) = (super::super::manifest::FORMAT_PARTIAL, path.join(day(number)));
            let manifest = BackupManifest {
                format,
                id: day(number),
                missing_shards: missing.to_vec(),
                ..BackupManifest::default()
            };
            PartialBackupGuard::new(&place).unwrap().commit_backup(&manifest, vec![]).unwrap();
            shelf.prune_old_backups(&place).unwrap();
            assert_eq!(names(path), Vec::from_iter(kept.iter().copied().map(day)));
        }
    }

    /// A restored cluster that uses its predecessor's folder neither builds on those backups nor prunes them.
    #[test]
    fn backups_of_another_cluster_stay() {
        let folder = tempfile::tempdir().unwrap();
        let (path, shelf) = (folder.path(), DatedBackupsFolder::new(folder.path(), Some(2)));
        for (number, cluster, has_base) in
            [(1, "old", false), (2, "new", false), (3, "new", true), (4, "new", true)]
        {
            assert_eq!(
                shelf.choose_base(&shelf.list_in_order(NOW_MS).unwrap(), Some(cluster)).is_some(),
                has_base
            );
            let (format, place) = (super::super::manifest::FORMAT, path.join(day(number)));
            let manifest = BackupManifest {
                format,
                id: day(number),
                cluster_id: Some(cluster.into()),
                ..BackupManifest::default()
            };
            PartialBackupGuard::new(&place).unwrap().commit_backup(&manifest, vec![]).unwrap();
            shelf.prune_old_backups(&place).unwrap();
        }
        assert_eq!(names(path), [day(1), day(3), day(4)]);
    }

    /// A backup taken with a wrong clock is the newest until the next one, and is pruned in the order taken.
    #[test]
    fn a_wrong_clock_does_not_change_the_order() {
        for wrong in [AHEAD, BEHIND] {
            let folder = tempfile::tempdir().unwrap();
            let path = folder.path();
            take(path, &day(1), 2);
            take(path, wrong, 2);
            assert_eq!(newest(path), wrong);
            take(path, &day(3), 2);
            assert_eq!(newest(path), day(3));
            assert_eq!(names(path).collect_set(), [wrong.to_owned(), day(3)].into());
            take(path, &day(4), 2);
            assert_eq!(names(path), [day(3), day(4)]);
        }
    }

    /// In a folder of an earlier build, a backup dated in the future is never a base and displaces no other, and one dated
    /// in the past is newer than its base.
    #[test]
    fn unnumbered_backups_with_wrong_dates_are_ordered() {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path();
        put(path, &day(1), None);
        put(path, AHEAD, None);
        put(path, &day(3), None);
        put(path, BEHIND, Some(&day(3)));
        assert_eq!(newest(path), BEHIND);
        take(path, &day(5), 2);
        assert_eq!(names(path), [BEHIND, &day(3), &day(5), AHEAD]);
        take(path, &day(6), 2);
        assert_eq!(names(path), [day(5), day(6)]);
    }

    /// A clock that is a little behind does not remove the newest backups of an earlier build.
    #[test]
    fn a_late_clock_keeps_the_newest_unnumbered_backups() {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path();
        for number in [1, 2, 8, 9] {
            put(path, &day(number), None);
        }
        take(path, &day(5), 2);
        assert_eq!(names(path), [day(2), day(5), day(8), day(9)]);
    }

    /// A backup that an earlier build took after numbered ones is newer than they are.
    #[test]
    fn builds_may_take_turns() {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path();
        take(path, &day(1), 2);
        put(path, &day(2), None);
        take(path, &day(3), 2);
        assert_eq!(names(path), [day(2), day(3)]);
    }

    /// Two concurrent backups do not prune each other, and a name that is taken is not reused.
    #[test]
    fn concurrent_backups_both_stay() {
        let folder = tempfile::tempdir().unwrap();
        let (path, shelf) = (folder.path(), DatedBackupsFolder::new(folder.path(), Some(1)));
        let position = shelf.list_in_order(NOW_MS).unwrap().next_backup_position();
        let made = [(); 2].map(|()| {
            let place = shelf.new_backup_path(NOW_MS).unwrap();
            put_at(Some(position.clone()), path, &place.file_name(), None)
        });
        made.iter().for_each(|made| shelf.prune_old_backups(made).unwrap());
        assert_eq!(names(path), ["2026-12-23T04-26-40Z", "2026-12-23T04-26-41Z"]);
    }
}
