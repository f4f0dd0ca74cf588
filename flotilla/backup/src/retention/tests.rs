//! Tests of which dated backups are built on, kept and removed.

use super::*;
use crate::format::draft::PartialBackupGuard;
use crate::format::manifest::BaseBackupRef;
use crate::format::parts::FileChecksum;
use crate::observer::Silent;
use crate::retention::rollback::check_not_rolled_back;
use crate::store::stream::write_file;
use std::path::{Path, PathBuf};

impl DatedBackupsFolder<'_> {
    fn prune(&self, made: &Path) -> Result<(), Error> {
        let runtime = tokio::runtime::Builder::new_current_thread().build().unwrap();
        runtime.block_on(self.prune_old_backups(&made.into()))
    }
}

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

fn keep(count: u32) -> Option<BackupRetention> {
    count.to_string().parse().ok()
}

/// The place of the folder's next backup.
fn next(folder: &Path) -> Option<BackupOrderPosition> {
    let shelf = DatedBackupsFolder::new(folder, None, &Silent);
    Some(shelf.next_position(&shelf.list_in_order().expect("a folder"), NOW_MS))
}

/// Puts an empty backup into `folder`.
fn put(folder: &Path, name: &str, since: Option<&str>) -> PathBuf {
    put_at(next(folder), folder, name, since)
}

/// Simulates `backup --dated --keep` at the time `name`.
fn take(folder: &Path, name: &str, count: u32) {
    DatedBackupsFolder::new(folder, keep(count), &Silent).prune(&put(folder, name, None)).expect("tidy");
}

fn newest(folder: &Path) -> String {
    DatedBackupsFolder::new(folder, None, &Silent)
        .list_in_order()
        .expect("a folder")
        .last()
        .expect("a backup")
        .folder
        .file_name()
}

fn put_at(position: Option<BackupOrderPosition>, folder: &Path, name: &str, since: Option<&str>) -> PathBuf {
    let since = since.map(|since| BaseBackupRef { id: since.to_owned(), folder: since.into() });
    let manifest = BackupManifest {
        format: crate::format::manifest::FORMAT,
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
    BackupPath::from(folder).list().expect("a folder")
}

/// The next backup builds on the latest until the chain reaches `--keep`. If the latest is damaged or lacks an ancestor, the
/// next one is a full backup and does not fail.
#[test]
fn damage_makes_a_whole_backup() {
    let folder = tempfile::tempdir().expect("a folder");
    let shelf = DatedBackupsFolder::new(folder.path(), keep(3), &Silent);
    let length = || {
        shelf
            .choose_base(&shelf.list_in_order().expect("no failure"), None, NOW_MS)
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
    std::fs::create_dir_all(path.join(format!(".{}.removed/x", day(9)))).expect("there is room");
    let made = put(path, &day(5), Some(&day(4)));
    DatedBackupsFolder::new(path, keep(1), &Silent).prune(&made).expect("tidy");
    assert_eq!(names(path), [&day(2), &day(3), &day(4), &day(5), "before-the-move"]);
}

/// A manifest that cannot be read for now does not cost its chain the base, and a new backup without its base displaces none.
#[test]
fn a_broken_chain_costs_no_other_backup() {
    let folder = tempfile::tempdir().unwrap();
    let (path, shelf) = (folder.path(), DatedBackupsFolder::new(folder.path(), keep(1), &Silent));
    put(path, &day(1), None);
    put(path, &day(2), None);
    std::fs::create_dir_all(path.join(day(3)).join(MANIFEST)).unwrap();
    shelf.prune(&put(path, &day(4), None)).unwrap();
    shelf.prune(&put(path, &day(5), Some("lost"))).unwrap_err();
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
    let reading =
        StoredBackup::open_backup(&read).and_then(StoredBackup::lock_with_ancestors).expect("a good backup");
    let shelf = DatedBackupsFolder::new(path, keep(1), &Silent);
    shelf.prune(&made).expect("tidy");
    assert_eq!(names(path), [day(1), day(2), day(3)]);
    drop(reading);
    shelf.prune(&made).expect("tidy");
    assert_eq!(names(path), [day(3)]);
}

/// Pruning keeps the new backup even if an earlier one is dated later, and damaged backups do not count towards `--keep`.
#[test]
fn the_new_backup_stays() {
    let folder = tempfile::tempdir().expect("a folder");
    let path = folder.path();
    put(path, "2036-01-01T03-00-00Z", None);
    let made = put(path, &day(4), None);
    DatedBackupsFolder::new(path, keep(1), &Silent).prune(&made).expect("tidy");
    assert_eq!(names(path), [day(4)]);
    put(path, &day(1), None);
    put(path, &day(2), Some("lost"));
    std::fs::create_dir(path.join(day(3))).expect("there is room");
    DatedBackupsFolder::new(path, keep(2), &Silent).prune(&made).expect("damage is no failure");
    assert_eq!(names(path), [day(1), day(2), day(3), day(4)]);
}

/// However many backups lack lost chunks or all files, the last one that restores whole stays, even if a later one only seems to.
#[test]
fn the_last_complete_backup_stays() {
    let folder = tempfile::tempdir().unwrap();
    let (path, shelf) = (folder.path(), DatedBackupsFolder::new(folder.path(), keep(1), &Silent));
    let put_with_files = |number: u32, is_damaged: bool| {
        let name = crate::kinds::spaces_naming_blobs().next().unwrap().to_owned();
        let manifest = BackupManifest {
            format: crate::format::manifest::FORMAT,
            id: day(number),
            position: next(path),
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
        shelf.prune(&made).unwrap();
        // That of day 5 has no files, and so lacks nothing.
        assert_eq!(names(path), Vec::from_iter([2, number.min(5), number].map(day).collect_set()));
    }
    shelf.prune(&put_with_files(7, false)).unwrap();
    assert_eq!(names(path), [day(7)]);
}

/// Partial backups displace each other, but none that has more shards, neither at once nor after the next complete one.
#[test]
fn partial_backups_displace_no_complete_one() {
    let folder = tempfile::tempdir().unwrap();
    let (path, shelf) = (folder.path(), DatedBackupsFolder::new(folder.path(), keep(2), &Silent));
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
        let (format, place) = (crate::format::manifest::FORMAT_PARTIAL, path.join(day(number)));
        let manifest = BackupManifest {
            format,
            id: day(number),
            position: next(path),
            missing_shards: missing.to_vec(),
            ..BackupManifest::default()
        };
        PartialBackupGuard::new(&place).unwrap().commit_backup(&manifest, vec![]).unwrap();
        shelf.prune(&place).unwrap();
        assert_eq!(names(path), Vec::from_iter(kept.iter().copied().map(day)));
    }
}

/// A restored cluster that uses its predecessor's folder neither builds on those backups nor prunes them.
#[test]
fn backups_of_another_cluster_stay() {
    let folder = tempfile::tempdir().unwrap();
    let (path, shelf) = (folder.path(), DatedBackupsFolder::new(folder.path(), keep(2), &Silent));
    for (number, cluster, has_base) in
        [(1, "old", false), (2, "new", false), (3, "new", true), (4, "new", true)]
    {
        assert_eq!(
            shelf.choose_base(&shelf.list_in_order().unwrap(), Some(cluster), NOW_MS).is_some(),
            has_base
        );
        let (format, place) = (crate::format::manifest::FORMAT, path.join(day(number)));
        let manifest = BackupManifest {
            format,
            id: day(number),
            position: next(path),
            cluster_id: Some(cluster.into()),
            ..BackupManifest::default()
        };
        PartialBackupGuard::new(&place).unwrap().commit_backup(&manifest, vec![]).unwrap();
        shelf.prune(&place).unwrap();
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

/// Backups without a number, whose dates may be wrong, all stay until the count is full without them.
#[test]
fn unnumbered_backups_displace_none() {
    let folder = tempfile::tempdir().unwrap();
    let path = folder.path();
    for (name, since) in [(&*day(1), None), (AHEAD, None), (BEHIND, Some(&*day(1)))] {
        put_at(None, path, name, since);
    }
    take(path, &day(5), 2);
    assert_eq!(names(path), [BEHIND, &day(1), &day(5), AHEAD]);
    take(path, &day(6), 2);
    assert_eq!(names(path), [day(5), day(6)]);
}

/// Tiers thin out a chain of nightly backups, which each stay restorable, and an outage of a year leaves the history, even
/// if a backup without a rule ends it.
#[test]
fn tiers_thin_out_dated_backups() {
    const DAY_MS: u64 = 86_400_000;
    let folder = tempfile::tempdir().unwrap();
    let [nightly, by_hand] =
        ["1d:7d,7d:70d".parse().ok(), None].map(|rule| DatedBackupsFolder::new(folder.path(), rule, &Silent));
    let mut days = Vec::new();
    for today in (7..=147).chain([512, 513]) {
        let shelf = if today == 512 { &by_hand } else { &nightly };
        let (earlier, taken_ms) = (shelf.list_in_order().unwrap(), today * DAY_MS);
        let since = shelf.choose_base(&earlier, None, taken_ms).map(|base| base.sibling_reference().unwrap());
        let (format, position) =
            (crate::format::manifest::FORMAT, Some(shelf.next_position(&earlier, taken_ms)));
        let manifest =
            BackupManifest { format, id: today.to_string(), taken_ms, since, position, ..Default::default() };
        let place = shelf.new_backup_path(taken_ms).unwrap();
        PartialBackupGuard::new(&place).unwrap().commit_backup(&manifest, vec![]).unwrap();
        shelf.prune(&place.address).unwrap();
        let kept = shelf.list_in_order().unwrap();
        assert!(
            kept.len() <= 35 && kept.iter().all(|it| it.clone().available_chain().1.is_none()),
            "{today}"
        );
        days = Vec::from_iter(kept.iter().map(|it| it.manifest.taken_ms / DAY_MS));
        let mut promised = (7..=today).filter(|day| today - day <= if day % 7 == 0 { 70 } else { 7 });
        assert!(today >= 512 || promised.all(|day| days.contains(&day)), "{today}: {days:?}");
    }
    assert_eq!(days, [84, 91, 98, 105, 112, 119, 126, 133, 140, 147, 512, 513]);
}

/// Damage in any earlier backup is found by a later run, although nothing builds on it and nothing is pruned. Every run then reports
/// it, until the backup is repaired or gone.
#[tokio::test]
async fn all_backups_are_scrubbed_in_turn() {
    let folder = tempfile::tempdir().unwrap();
    let (path, mut found) = (folder.path(), Vec::new());
    let shelf = DatedBackupsFolder::new(path, None, &Silent);
    for number in 1..=16 {
        let made = put_with_part(path, number, BackupManifest::default());
        let earlier = std::mem::replace(&mut found, shelf.scrub_older_backups(number.into()).await.unwrap());
        assert!(
            found.len() <= earlier.len() + 2 && earlier.iter().all(|why| found.contains(why)),
            "{found:?}"
        );
        std::fs::write(made.join("part"), "rot!").unwrap();
    }
    assert!((1..=8).all(|number| found.iter().any(|why| why.contains(&day(number)))), "{found:?}");
    std::fs::remove_dir_all(path.join(day(1))).unwrap();
    (2..=16).for_each(|number| std::fs::write(path.join(day(number)).join("part"), "keys").unwrap());
    assert!(shelf.scrub_older_backups(17).await.unwrap().is_empty());
    assert_eq!(names(path), Vec::from_iter((2..=16).map(day)));
}

/// Two concurrent backups do not prune each other, and a name that is taken is not reused.
#[test]
fn concurrent_backups_both_stay() {
    let folder = tempfile::tempdir().unwrap();
    let (path, shelf) = (folder.path(), DatedBackupsFolder::new(folder.path(), keep(1), &Silent));
    let position = next(path);
    let made = [(); 2].map(|()| {
        let place = shelf.new_backup_path(NOW_MS).unwrap();
        put_at(position, path, &place.file_name(), None)
    });
    made.iter().for_each(|made| shelf.prune(made).unwrap());
    assert_eq!(names(path), ["2026-12-23T04-26-40Z", "2026-12-23T04-26-41Z"]);
}

/// Puts the backup of a day into `folder`, with the file `part`.
fn put_with_part(folder: &Path, number: u32, manifest: BackupManifest) -> PathBuf {
    let (place, format) = (folder.join(day(number)), crate::format::manifest::FORMAT);
    let draft = PartialBackupGuard::new(&place).unwrap();
    let sha256 = write_file(&draft.folder().join("part"), b"keys").unwrap();
    let manifest = BackupManifest {
        format,
        id: day(number),
        position: next(folder),
        parts: vec!["part".into()],
        ..manifest
    };
    draft.commit_backup(&manifest, vec![FileChecksum { name: "part".into(), sha256 }]).unwrap();
    place
}

/// A backup displaces another only if every byte of its chain is intact. That holds for the new one too.
#[test]
fn only_verified_chains_displace_a_backup() {
    let folder = tempfile::tempdir().unwrap();
    let (path, shelf) = (folder.path(), DatedBackupsFolder::new(folder.path(), keep(2), &Silent));
    let full = |number| put_with_part(path, number, BackupManifest::default());
    full(1);
    full(2);
    std::fs::write(full(3).join("part"), "rot!").unwrap();
    put(path, &day(4), Some(&day(3)));
    shelf.prune(&full(5)).unwrap();
    assert_eq!(names(path), [2, 3, 4, 5].map(day));
    let damaged = full(6);
    std::fs::write(damaged.join("part"), "rot!").unwrap();
    assert!(matches!(shelf.prune(&damaged), Err(Error::NewBackupDamaged(_))));
    assert_eq!(names(path), [2, 3, 4, 5, 6].map(day));
    shelf.prune(&full(7)).unwrap();
    assert_eq!(names(path), [5, 6, 7].map(day));
}

/// However long an import lasts, the last backup with all trees stays.
#[test]
fn the_last_backup_with_all_trees_stays() {
    let folder = tempfile::tempdir().unwrap();
    let (path, shelf) = (folder.path(), DatedBackupsFolder::new(folder.path(), keep(1), &Silent));
    put(path, &day(1), None);
    for number in 2..=3 {
        let manifest = BackupManifest { missing_trees: vec!["etcd".into()], ..BackupManifest::default() };
        shelf.prune(&put_with_part(path, number, manifest)).unwrap();
        assert_eq!(names(path), [1, number].map(day));
    }
    shelf.prune(&put(path, &day(4), None)).unwrap();
    assert_eq!(names(path), [day(4)]);
}

/// A backup never displaces one that has later writes.
#[test]
fn older_data_displaces_no_newer_data() {
    let folder = tempfile::tempdir().unwrap();
    let (path, shelf) = (folder.path(), DatedBackupsFolder::new(folder.path(), keep(1), &Silent));
    for (number, revision) in [(1, 2), (2, 9), (3, 5), (4, 6)] {
        let (cluster_id, shard_revisions) = (Some("a".to_owned()), vec![Some(revision)]);
        let manifest = BackupManifest { cluster_id, shard_revisions, ..BackupManifest::default() };
        shelf.prune(&put_with_part(path, number, manifest)).unwrap();
    }
    assert_eq!(names(path), [2, 4].map(day));
}

/// A backup that was found ahead of its cluster stays, even after new writes have taken the cluster past its revisions.
#[test]
fn a_rollback_pins_the_newer_backups() {
    let folder = tempfile::tempdir().unwrap();
    let (path, shelf) = (folder.path(), DatedBackupsFolder::new(folder.path(), keep(1), &Silent));
    let at = |revision: u64| BackupManifest {
        cluster_id: Some("a".to_owned()),
        shard_revisions: vec![Some(revision)],
        ..BackupManifest::default()
    };
    put_with_part(path, 1, at(2));
    put_with_part(path, 2, at(9));
    let timeline = shelf.list_in_order().unwrap();
    for (revision, is_refused) in [(5, true), (6, true), (10, false)] {
        assert_eq!(check_not_rolled_back(&at(revision), timeline.iter().rev()).is_err(), is_refused);
    }
    shelf.prune(&put_with_part(path, 3, at(10))).unwrap();
    assert_eq!(names(path), [format!(".{}.pinned", day(2)), day(2), day(3)]);
}
