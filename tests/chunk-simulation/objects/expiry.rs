//! Lifecycle rules under pauses, kills and lost replies.

use super::crashes::{for_each_step, interrupt};
use super::{
    BLOB_BYTES, any_node, check_nothing_remains, create, put, put_part, read_after_collection, start, within,
};
use crate::model::path;
use crate::{SimulatedCluster, run, wait};
use client::{Client, ClusterTime, ClusterTimeSource};
use futures_util::future::BoxFuture;
use service_objects::{
    Condition, CountUrgency, Error, Expiration, ExpiryProgress, LifecycleRule, NewUpload, Objects,
    UploadKind, Versioning,
};
use std::num::NonZeroU64;
use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::time::Duration;

const DAY_S: u64 = 20;

/// Everything below `tmp/` expires after a day, unless `change` says otherwise.
async fn set_rule(objects: &Objects, change: impl FnOnce(&mut LifecycleRule)) {
    let mut rule = LifecycleRule::default();
    (rule.is_enabled, rule.filter.prefix) = (true, Some("tmp/".to_owned()));
    (rule.expiration, rule.noncurrent_days, rule.upload_days) = (Some(Expiration::Days(1)), Some(1), Some(1));
    change(&mut rule);
    objects.set_lifecycle("bucket", vec![rule], NonZeroU64::new(DAY_S * 1_000).unwrap()).await.unwrap();
}

/// A whole pass, in one turn.
async fn expire(objects: &Objects) -> Result<u64, Error> {
    let (expired, turn) = (AtomicU64::new(0), Duration::from_secs(3_600));
    assert!(objects.apply_lifecycle("bucket", ExpiryProgress::default(), turn, &expired).await?.is_none());
    Ok(expired.into_inner())
}

/// The shortest turn; returns how much it has expired.
async fn take_turn(objects: &Objects, progress: &mut Option<ExpiryProgress>) -> u64 {
    let (expired, earlier) = (AtomicU64::new(0), progress.take().unwrap());
    *progress = objects.apply_lifecycle("bucket", earlier, Duration::ZERO, &expired).await.unwrap();
    expired.into_inner()
}

/// Stores a file that stays, and a file and an upload that are due.
async fn fill(cluster: &SimulatedCluster) -> Objects {
    let objects = cluster.objects(1);
    set_rule(&objects, |_| {}).await;
    for name in ["kept", "tmp/a"] {
        put(&objects, name, &cluster.random_bytes(BLOB_BYTES), &Condition::NONE).await.unwrap();
    }
    put_part(&objects, &create(&objects, "tmp/b", UploadKind::Numbered).await, 1, b"part").await.unwrap();
    assert_eq!(expire(&objects).await, Ok(0));
    wait(DAY_S + 1).await;
    objects
}

#[test]
fn expiry_survives_a_kill_at_each_step() {
    for_each_step(async |cluster, step| {
        let objects = fill(cluster).await;
        let has_ended = interrupt(cluster, step, expire(&objects)).await;
        expire(&any_node(cluster)).await.unwrap();
        assert!(read_after_collection(cluster, "kept").await.is_some());
        assert_eq!(cluster.settle().await, 1);
        has_ended
    });
}

#[test]
fn concurrent_passes_never_delete_a_new_write() {
    for seed in 0..12 {
        run(async {
            let cluster = &start(seed).await;
            let (objects, others) = (fill(cluster).await, [cluster.objects(2), cluster.objects(3)]);
            set_rule(&objects, |rule| rule.upload_days = None).await;
            cluster.lose_replies(30);
            cluster.apply_lost_transactions_late();
            let pass = async |objects| while expire(objects).await.is_err() {};
            let write = async { while put(&objects, "tmp/a", b"new", &Condition::NONE).await.is_err() {} };
            tokio::join!(pass(&others[0]), within(cluster, 10, pass(&others[1])), within(cluster, 15, write));
            cluster.lose_replies(0);
            assert_eq!(read_after_collection(cluster, "tmp/a").await.unwrap(), "new", "seed {seed}");
            check_nothing_remains(cluster).await;
        });
    }
}

#[tokio::test(start_paused = true)]
async fn a_paused_pass_does_not_apply_a_withdrawn_rule() {
    let cluster = &start(1).await;
    let objects = fill(cluster).await;
    for (table, blobs) in [("i/bucket/tmp/", 3), ("o/bucket/tmp/", 2)] {
        set_rule(&objects, |_| {}).await;
        cluster.stall_next_read(table, Duration::from_secs(20));
        let withdraw = async {
            // Before the client repeats its read.
            tokio::time::sleep(Duration::from_millis(200)).await;
            set_rule(&objects, |rule| rule.is_enabled = false).await;
        };
        assert!(tokio::join!(expire(&objects), withdraw).0.is_err());
        assert_eq!((expire(&objects).await, cluster.settle().await), (Ok(0), blobs));
    }
}

#[tokio::test(start_paused = true)]
async fn nothing_expires_during_a_restore() {
    let cluster = &start(1).await;
    let objects = fill(cluster).await;
    cluster.track_spaces(&[service_objects::SPACE, chunks::SPACE, chunks::RESTORE_SPACE]);
    assert!(expire(&objects).await.is_err());
    cluster.remove_space(chunks::RESTORE_SPACE);
    assert_eq!(expire(&objects).await, Ok(2));
}

/// A readable file keeps its blobs, even if its history has a delete marker above it.
#[tokio::test(start_paused = true)]
async fn a_readable_file_does_not_expire_as_noncurrent() {
    let cluster = &start(1).await;
    let (objects, client) = (cluster.objects(1), cluster.client(1).space(service_objects::SPACE));
    objects.set_versioning("bucket", Versioning::Enabled).await.unwrap();
    set_rule(&objects, |rule| rule.expiration = None).await;
    put(&objects, "tmp/a", &cluster.random_bytes(BLOB_BYTES), &Condition::NONE).await.unwrap();
    let copy = client.get("o/bucket/tmp/a").await.unwrap().unwrap().bytes;
    objects.delete(&path("tmp/a"), &Condition::NONE).await.unwrap();
    client.put("o/bucket/tmp/a", copy).await.unwrap();
    wait(DAY_S + 1).await;
    assert_eq!(expire(&objects).await, Ok(0));
    assert!(read_after_collection(cluster, "tmp/a").await.is_some());
}

/// A clock whose time of day is an hour later than that of the other handles.
#[derive(Debug)]
struct LaterClock(Client);

impl ClusterTimeSource for LaterClock {
    fn time_if_known(&self) -> Option<ClusterTime> {
        None
    }

    fn fetch_time(&self) -> BoxFuture<'_, Result<ClusterTime, client::Error>> {
        Box::pin(async {
            let time = self.0.time().await?;
            Ok(ClusterTime::new(time.earliest_ms(), time.latest_ms(), 3_600_000))
        })
    }
}

fn with_later_clock(cluster: &SimulatedCluster) -> Objects {
    let client = cluster.client(2);
    Objects::new(client.with_time_source(Arc::new(LaterClock(client.clone()))), cluster.chunks(2))
}

#[tokio::test(start_paused = true)]
async fn a_clock_that_is_behind_between_two_passes_ages_nothing() {
    for deletes in [false, true] {
        let cluster = &start(1).await;
        let (behind, objects) = (cluster.objects(1), with_later_clock(cluster));
        objects.set_versioning("bucket", Versioning::Enabled).await.unwrap();
        set_rule(&objects, |_| {}).await;
        put(&objects, "tmp/a", b"old", &Condition::NONE).await.unwrap();
        if deletes {
            behind.delete(&path("tmp/a"), &Condition::NONE).await.unwrap();
        } else {
            put(&behind, "tmp/a", b"new", &Condition::NONE).await.unwrap();
        }
        assert_eq!(expire(&objects).await, Ok(0));
        wait(DAY_S + 1).await;
        assert_eq!(expire(&objects).await, Ok(2));
    }
}

#[tokio::test(start_paused = true)]
async fn a_clock_that_is_behind_between_two_passes_aborts_no_upload() {
    for defers_bucket in [false, true] {
        let cluster = &start(1).await;
        let objects = with_later_clock(cluster);
        set_rule(&objects, |_| {}).await;
        let mut request = NewUpload::new(path("tmp/a"), UploadKind::Offset);
        request.defers_bucket = defers_bucket;
        cluster.objects(1).create_upload(request).await.unwrap();
        assert_eq!(expire(&objects).await, Ok(0));
        wait(DAY_S + 1).await;
        assert_eq!(expire(&objects).await, Ok(1));
    }
}

/// A version's days count from its replacement, and a delete marker goes last.
#[tokio::test(start_paused = true)]
async fn a_history_expires_step_by_step() {
    let cluster = &start(1).await;
    let objects = cluster.objects(1);
    objects.set_versioning("bucket", Versioning::Enabled).await.unwrap();
    for size in [1, 20, 300, BLOB_BYTES] {
        put(&objects, "tmp/a", &cluster.random_bytes(size), &Condition::NONE).await.unwrap();
    }
    for (days, kept, expected) in
        [(0, None, (0, 321)), (1, Some(2), (3, 5_300)), (0, None, (1, 5_000)), (1, None, (2, 0))]
    {
        wait(days * (DAY_S + 1)).await;
        set_rule(&objects, |rule| rule.noncurrent_versions_kept = kept).await;
        let expired = expire(&objects).await.unwrap();
        objects.count_bucket("bucket", 0, CountUrgency::Urgent).await.unwrap();
        assert_eq!((expired, objects.bucket_usage("bucket", 0).version_bytes), expected);
    }
    assert_eq!(objects.get(&path("tmp/a")).await.err(), Some(Error::NoSuchKey));
    check_nothing_remains(cluster).await;
}

/// A backlog never holds the node beyond its turn, not even within one history. The turns together do what one pass does.
#[tokio::test(start_paused = true)]
async fn a_pass_continues_where_its_turn_ended() {
    let cluster = &start(1).await;
    let objects = fill(cluster).await;
    objects.set_versioning("bucket", Versioning::Enabled).await.unwrap();
    for name in ["tmp/c"; 6].into_iter().chain(["tmp/d"]) {
        put(&objects, name, b"version", &Condition::NONE).await.unwrap();
    }
    set_rule(&objects, |rule| rule.noncurrent_versions_kept = Some(2)).await;
    wait(DAY_S + 1).await;
    let (mut progress, mut counts) = (Some(ExpiryProgress::default()), Vec::new());
    while progress.is_some() {
        counts.push(take_turn(&objects, &mut progress).await);
        assert!(counts.len() < 30, "the pass does not advance: {counts:?}");
    }
    // An upload, three files, and four of the six versions.
    assert_eq!((counts.iter().max(), counts.iter().sum()), (Some(&1), 8));
    assert_eq!(expire(&objects).await, Ok(0));
}

/// Rules that are replaced between two turns apply from the start.
#[tokio::test(start_paused = true)]
async fn new_rules_begin_a_new_pass() {
    let cluster = &start(1).await;
    let (objects, mut progress) = (fill(cluster).await, Some(ExpiryProgress::default()));
    while take_turn(&objects, &mut progress).await == 0 || objects.get(&path("tmp/a")).await.is_ok() {}
    set_rule(&objects, |rule| rule.filter.prefix = None).await;
    while progress.is_some() {
        take_turn(&objects, &mut progress).await;
    }
    assert_eq!(objects.get(&path("kept")).await.err(), Some(Error::NoSuchKey));
}
