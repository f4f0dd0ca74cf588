//! Tests of a folder of restore points, on real files.

mod bucket;
mod model;
mod planning;

use super::compaction::SCRUB_PASSES;
use super::compaction_plan::CHAIN_TARGET;
use super::compactor::BackgroundCompactor;
use super::folder::{POINT_CHAIN_MAX, PointFolder};
use super::lookup::{find_backup_at, find_backup_by_id};
use super::time::PointTime;
use crate::backup::node_disk::NodeDisk;
use crate::format::draft::PartialBackupGuard;
use crate::format::manifest::{BackupManifest, FORMAT, StoredBackup};
use crate::format::merge::SortedEntrySource;
use crate::format::packs::PackReader;
use crate::observer::Silent;
use crate::retention::DatedBackupsFolder;
use crate::retention::removal::delete_backup;
use crate::retention::rollback::PINNED;
use crate::store::path::BackupPath;
use crate::store::point_name::PointName;
use futures_util::FutureExt;
use model::{ModelRecorder, START_MS};
use rand::RngExt;
use std::sync::Arc;
use std::time::Duration;
use tempfile::TempDir;

async fn record_points(rule: &str, count: usize) -> (TempDir, ModelRecorder) {
    let folder = tempfile::tempdir().unwrap();
    let mut recorder = ModelRecorder::new(&folder.path().into(), rule, 1);
    recorder.record(count).await;
    (folder, recorder)
}

fn numbers(recorder: &ModelRecorder) -> Vec<u64> {
    recorder.list().iter().map(|point| point.number).collect()
}

fn assert_refused(path: &BackupPath, time: PointTime, reason: &str) {
    let why = find_backup_at(path, time, None, &Silent).unwrap_err().to_string();
    assert!(why.contains(reason), "{why}");
}

/// With two recorders, and two compactors that stop at any step, every remaining point reads as it did.
#[tokio::test]
async fn points_survive_interleaved_and_interrupted_compactions() {
    for (seed, rule) in [(0, "all:2s,1s:6s,3s:12s"), (1, "all:9s"), (2, "all:8s,2s:12s"), (3, "1s:5s")] {
        println!("seed {seed}");
        let folder = tempfile::tempdir().unwrap();
        let path = BackupPath::from(folder.path()).with_passphrase((seed >= 2).then(|| "secret".to_owned()));
        let [mut recorder, mut rival] = [seed, seed + 100].map(|seed| ModelRecorder::new(&path, rule, seed));
        for round in 0..16 {
            let mut compactions = [&recorder, &rival].map(|it| it.folder.new_compaction());
            let may_prune = || round != 9;
            let mut passes =
                Vec::from_iter(compactions.iter_mut().map(|it| Box::pin(it.run_pass(&may_prune))));
            for _ in 0..6 {
                for _ in 0..recorder.random.random_range(0..150_u32) {
                    passes.retain_mut(|pass| {
                        recorder.random.random_bool(0.3) || pass.now_or_never().map(Result::unwrap).is_none()
                    });
                    tokio::task::yield_now().await;
                }
                recorder.record(1).await;
            }
            drop(passes);
            rival.now_ms = recorder.now_ms;
            rival.record(usize::from(round == 8 || round == 9)).await;
            if round % 4 == 3 {
                recorder.assert_points_unchanged().await;
                rival.assert_points_unchanged().await;
            }
        }
        recorder.compact(true).await;
        recorder.assert_points_unchanged().await;
        let points = recorder.list();
        assert!(points.len() < 64 && points.iter().all(|point| point.chain_length <= CHAIN_TARGET));
        assert_eq!((points.last().unwrap().number, path.list().unwrap().len()), (98, points.len()));
    }
}

/// Chains are bounded while the compactor is busy. While pruning is paused, they shrink and every point stays.
#[tokio::test]
async fn chains_are_bounded_without_pruning() {
    let (_folder, recorder) = record_points("all:1s", 70).await;
    let longest = || recorder.list().iter().map(|point| point.chain_length).max().unwrap();
    assert!(longest() <= POINT_CHAIN_MAX);
    let compactor = BackgroundCompactor::start(&recorder.folder, NodeDisk::default()).unwrap();
    compactor.wake(false, None);
    compactor.finish().await;
    assert!(longest() <= CHAIN_TARGET && recorder.list().len() == 70);
    recorder.assert_points_unchanged().await;
}

/// A new full point has no tombstone, dropped space or dead chunk, and is found by its old name and by its id.
#[tokio::test]
async fn expired_data_is_dropped() {
    let (_folder, recorder) = record_points("all:1ms", 30).await;
    let old = recorder.list().pop().unwrap();
    recorder.compact(true).await;
    assert!(numbers(&recorder) == [30] && !old.folder.exists());
    let point = StoredBackup::open_backup(&old.folder).unwrap();
    assert_eq!(find_backup_by_id(&recorder.path, &old.id, &Silent).unwrap().path, point.folder);
    let (mut entries, mut pack) =
        (point.read_entries(), PackReader::open(point.folder.join("chunks-00001")).unwrap());
    assert_eq!(std::iter::from_fn(|| entries.next().unwrap()).count(), recorder.keys.len());
    assert_eq!(std::iter::from_fn(|| pack.next_header().unwrap()).count(), recorder.blob_count());
    delete_backup(&BackupPath::from(&old.folder)).unwrap();
    assert!(recorder.list().is_empty());
}

/// A clock that jumps ten years ahead and back removes nothing, and does not change which point is the latest.
#[tokio::test]
async fn a_wrong_clock_keeps_the_history() {
    let (_folder, mut recorder) = record_points("all:1m", 3).await;
    for now_ms in [START_MS + 315_000_000_000, START_MS + 1_000] {
        recorder.now_ms = now_ms;
        recorder.record(1).await;
        recorder.compact(true).await;
    }
    assert_eq!(numbers(&recorder), [1, 2, 3, 4, 5]);
    assert_eq!(
        find_backup_at(&recorder.path, PointTime::Latest, None, &Silent).unwrap().taken_ms,
        START_MS + 1_000
    );
}

/// A point that is being read, a pinned one and the last complete one outlive the rule, with their bases.
#[tokio::test]
async fn protected_points_stay() {
    let (_folder, mut recorder) = record_points("all:1ms", 2).await;
    recorder.template.missing_trees = vec!["etcd".into()];
    recorder.record(4).await;
    let open = |index: usize| StoredBackup::open_backup(&recorder.list()[index].folder).unwrap();
    let (pin, reader) = (open(2).folder.marker(PINNED), open(3).lock_with_ancestors().unwrap());
    pin.write_plain_file("").unwrap();
    recorder.compact(true).await;
    assert_eq!(numbers(&recorder), [1, 2, 3, 4, 6]);
    drop(reader);
    recorder.compact(true).await;
    assert_eq!(numbers(&recorder), [1, 2, 3, 6]);
    pin.remove_plain_file().unwrap();
    recorder.compact(true).await;
    assert_eq!(numbers(&recorder), [1, 2, 6]);
    recorder.assert_points_unchanged().await;
}

/// Damage to any file of a verified point is noticed, leads to a full point, and is refused with the nearest usable points.
#[tokio::test]
async fn damage_leads_to_a_full_point() {
    for file in ["part-00001.gz", "chunks-00001", "manifest.json", "SHA256SUMS"] {
        let (_folder, mut recorder) = record_points("all:1h", 3).await;
        let mut compaction = recorder.folder.new_compaction();
        compaction.run_pass(&|| true).await.unwrap();
        std::fs::write(recorder.list()[1].folder.join(file), "damaged").unwrap();
        for _ in 0..*SCRUB_PASSES.start() {
            compaction.run_pass(&|| true).await.unwrap();
        }
        assert!(recorder.folder.latest_chain().await.unwrap().is_none(), "{file}");
        recorder.record(1).await;
        let points = recorder.list();
        assert!(points[2].problem.is_some() && points[3].is_full, "{file}");
        for reason in ["broken chain", points[0].taken.as_str(), points[3].taken.as_str()] {
            assert_refused(&recorder.path, PointTime::At(points[2].taken_ms), reason);
        }
    }
}

/// Damage is also found in a point on which the latest does not build.
#[tokio::test]
async fn older_points_are_scrubbed_in_turn() {
    let (_folder, mut recorder) = record_points("all:1h", 4).await;
    std::fs::write(recorder.list()[3].folder.join("part-00001.gz"), "damaged").unwrap();
    assert!(recorder.folder.latest_chain().await.unwrap().is_none());
    recorder.record(1).await;
    assert!(recorder.list()[4].is_full);
    std::fs::write(recorder.list()[2].folder.join("part-00001.gz"), "damaged").unwrap();
    assert!(recorder.list()[2].problem.is_none());
    let mut compaction = recorder.folder.new_compaction();
    for _ in 0..3 {
        compaction.run_pass(&|| false).await.unwrap();
    }
    let is_damaged = recorder.list().into_iter().map(|point| point.problem.is_some());
    assert_eq!(Vec::from_iter(is_damaged), [false, false, true, true, false]);
}

/// What a killed process has left is removed, but not the draft of a live one.
#[tokio::test]
async fn only_abandoned_drafts_are_removed() {
    let (folder, mut recorder) = record_points("all:1h", 1).await;
    let live = recorder.folder.begin_point(START_MS, None).await.unwrap().unwrap();
    let leftover = |suffix: &str| folder.path().join(format!(".{}{suffix}", PointName::new(1, 0).unwrap()));
    let paths = [leftover(".abcdef.partial"), leftover(".removed"), live.draft.folder().address.clone()];
    for path in &paths {
        std::fs::create_dir_all(path).unwrap();
        std::fs::write(path.join("part-00001.gz"), "").unwrap();
    }
    recorder.compact(true).await;
    assert_eq!(paths.map(|path| path.exists()), [false, false, true]);
}

/// Points and dated backups share a folder: a search finds both, and neither's pruning touches the other's.
#[tokio::test]
async fn dated_backups_share_the_folder() {
    let (_folder, recorder) = record_points("all:1ms", 3).await;
    let nightly = recorder.path.join("2020-09-12T23-59-50Z");
    let manifest = BackupManifest { format: FORMAT, taken_ms: START_MS - 9_500, ..recorder.template.clone() };
    PartialBackupGuard::new(&nightly).unwrap().commit_backup(&manifest, Vec::new()).unwrap();
    DatedBackupsFolder::new(&recorder.path, "1".parse().ok(), &Silent)
        .prune_old_backups(&nightly)
        .await
        .unwrap();
    assert_eq!(numbers(&recorder), [1, 2, 3]);
    recorder.compact(true).await;
    for at_ms in [START_MS - 10_000, START_MS] {
        assert_eq!(
            find_backup_at(&recorder.path, PointTime::At(at_ms), None, &Silent).unwrap().path,
            nightly
        );
    }
}

/// A search takes the last point at or before the time in the cluster's subfolder, or says why it cannot.
#[tokio::test]
async fn a_search_finds_or_refuses_by_name() {
    let folder = tempfile::tempdir().unwrap();
    let path = BackupPath::from(folder.path()).with_passphrase(Some("secret".into()));
    let mistyped = path.clone().with_passphrase(Some("secert".into()));
    assert_refused(&path, PointTime::Latest, "holds no restore point");
    ModelRecorder::new(&path.join("a".repeat(32)), "all:1h", 1).record(3).await;
    assert_refused(&path, PointTime::At(START_MS - 1), "before the first");
    assert_refused(&path, PointTime::At(START_MS * 100), "in the future");
    assert_refused(&mistyped, PointTime::Latest, "another passphrase");
    for (path, cluster) in [(&mistyped, "a"), (&path, "b")] {
        let path = path.join("a".repeat(32));
        assert!(PointFolder::open(&path, Some(cluster), None, Duration::ZERO, Arc::new(Silent)).is_err());
    }
    let mut other = ModelRecorder::new(&path.join("b".repeat(32)), "all:1h", 2);
    (other.template.cluster_id, other.now_ms) = (Some("b".into()), START_MS + 300);
    other.record(1).await;
    assert_refused(&path, PointTime::Latest, "several clusters");
    for (at_ms, taken_ms) in [(0, 0), (200, 200), (399, 200), (9_000, 400)] {
        let found = find_backup_at(&path, PointTime::At(START_MS + at_ms), Some("a"), &Silent).unwrap();
        assert_eq!(found.taken_ms, START_MS + taken_ms);
    }
}

/// Without room on the node's disk, compaction writes nothing and tries ever less often. With room, it catches up.
#[tokio::test]
async fn compaction_leaves_the_node_its_room() {
    let (folder, recorder) = record_points("all:1ms", 3).await;
    let mut compaction = recorder.folder.new_compaction();
    compaction.node_disk = NodeDisk {
        node_data: Some(folder.path().into()),
        node_free_bytes_min: u64::MAX,
        expect_folder: true,
    };
    for pass in 1..16_u32 {
        assert_eq!(compaction.run_pass(&|| true).await.is_err(), pass.is_power_of_two(), "{pass}");
        assert_eq!(recorder.path.list().unwrap().len(), 3);
    }
    compaction.node_disk.node_free_bytes_min = 0;
    compaction.run_pass(&|| true).await.unwrap();
    assert_eq!(numbers(&recorder), [3]);
}

/// Thinning goes on while the new full point cannot be written.
#[tokio::test]
async fn a_failed_rewrite_does_not_stop_thinning() {
    let (_folder, mut recorder) = record_points("1s:2s", 1).await;
    let mut compaction = recorder.folder.new_compaction();
    compaction.run_pass(&|| true).await.unwrap();
    recorder.record(25).await;
    // Unreadable, but not known to be damaged.
    let part = recorder.list()[0].folder.join("part-00001.gz");
    std::fs::remove_file(&part).unwrap();
    std::fs::create_dir(&part).unwrap();
    compaction.run_pass(&|| true).await.unwrap_err();
    assert!(numbers(&recorder).ends_with(&[11, 16, 21, 26]));
}
