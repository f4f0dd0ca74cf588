//! Restore points in a bucket, which has neither renames nor file locks.

use super::model::{ModelRecorder, START_MS};
use crate::format::manifest::StoredBackup;
use crate::observer::Silent;
use crate::points::lookup::find_backup_at;
use crate::points::time::PointTime;
use crate::retention::removal::remove_if;
use crate::store::path::BackupPath;
use crate::store::s3::memory_store::MemoryS3Store;
use std::sync::{Arc, Mutex};
use std::time::Duration;

/// Longer than a lock lasts.
const HOUR: Duration = Duration::from_secs(3_600);

async fn record_in_bucket(rule: &str, count: usize) -> (Arc<Mutex<MemoryS3Store>>, ModelRecorder) {
    let (store, bucket) = MemoryS3Store::start().await;
    let path = BackupPath { bucket: Some(bucket), ..BackupPath::from("s3://b/points") };
    let mut recorder = ModelRecorder::new(&path, rule, 1);
    recorder.record(count).await;
    (store, recorder)
}

fn open_first(recorder: &ModelRecorder) -> StoredBackup {
    StoredBackup::open_backup(recorder.path.with_address(&recorder.list()[0].folder)).unwrap()
}

/// A compactor that dies after any write leaves every listed point whole, and the next one removes what it has left.
#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn a_compactor_may_die_after_any_write() {
    let (store, recorder) = record_in_bucket("all:1ms", 2).await;
    let recorded = store.lock().unwrap().clone();
    for writes in 1..200 {
        println!("{writes} writes");
        store.lock().unwrap().clone_from(&recorded);
        store.lock().unwrap().writes_left = Some(writes);
        let outcome = recorder.folder.new_compaction().run_pass(&|| true).await;
        if store.lock().unwrap().writes_left.take() != Some(0) {
            outcome.unwrap();
            return;
        }
        recorder.path.resume_after_outage();
        let latest = find_backup_at(&recorder.path, PointTime::Latest, None, &Silent).unwrap();
        assert!(latest.taken_ms > START_MS);
        StoredBackup::open_backup(latest.path).unwrap().lock_with_ancestors().unwrap();
        store.lock().unwrap().now += HOUR;
        recorder.assert_points_unchanged().await;
        ModelRecorder::new(&recorder.path, "all:1ms", 2).compact(true).await;
        assert_eq!(recorder.path.list().unwrap().len(), 1);
        recorder.assert_points_unchanged().await;
    }
    panic!("a pass writes without end");
}

/// Whichever of a reader and a remover comes second gives way.
#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn readers_and_removers_exclude_each_other() {
    let (_store, recorder) = record_in_bucket("all:1h", 1).await;
    let point = open_first(&recorder);
    let reader = point.clone().lock_shared().unwrap();
    assert!(!remove_if(&point, || Ok(true)).unwrap());
    drop(reader);
    assert!(remove_if(&point, || Ok(point.clone().lock_shared().is_err())).unwrap());
    assert!(point.lock_shared().is_err() && recorder.path.list().unwrap().is_empty());
}

/// A remover that has slept past its lock, or may not delete, leaves the point readable.
#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn a_failed_removal_leaves_the_point() {
    let (store, recorder) = record_in_bucket("all:1h", 1).await;
    let point = open_first(&recorder);
    let oversleep = || {
        store.lock().unwrap().now += HOUR;
        Ok(true)
    };
    remove_if(&point, oversleep).unwrap_err();
    store.lock().unwrap().refuses_deletes = true;
    remove_if(&point, || Ok(true)).unwrap_err();
    point.lock_shared().unwrap();
}

/// A point that is being written is neither listed, nor chosen, nor cleaned up.
#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn a_draft_is_not_a_point() {
    let (_store, mut recorder) = record_in_bucket("all:1h", 1).await;
    let _draft = recorder.folder.begin_point(recorder.now_ms, None).await.unwrap();
    recorder.compact(true).await;
    assert_eq!((recorder.list().len(), recorder.path.list().unwrap().len()), (1, 2));
    assert_eq!(find_backup_at(&recorder.path, PointTime::Latest, None, &Silent).unwrap().taken_ms, START_MS);
}

/// A point costs a bounded number of requests, with its share of scrubbing, merging and thinning. A listing costs one a point.
#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn requests_per_point_are_bounded() {
    let (store, mut recorder) = record_in_bucket("all:8s,4s:1h", 0).await;
    let take_requests = || std::mem::take(&mut store.lock().unwrap().requests);
    let mut compaction = recorder.folder.new_compaction();
    for _ in 0..3 {
        for _ in 0..40 {
            recorder.record(1).await;
            compaction.run_pass(&|| true).await.unwrap();
        }
        let requests = take_requests() / 40;
        println!("{requests} requests a point");
        assert!(requests <= 120);
    }
    let points = recorder.list().len();
    assert!(points < 70 && take_requests() <= points + 2);
}
