//! A writer that dies at each step, and replies that are lost.

use super::{
    BLOB_BYTES, any_node, check_nothing_remains, create, for_seeds, put, put_at, put_part,
    read_after_collection, stage, start,
};
use crate::model::{path, read};
use crate::{SimulatedCluster, Victims, run, seeds};
use service_objects::{Attributes, CompleteUploadRequest, Condition, Error, UploadKind};
use std::time::Duration;
use tokio::time::{sleep, timeout};

/// Runs `scenario` with a kill at step 0, 1, 2 and so on, until it reports that its work ended before the kill.
pub(super) fn for_each_step(scenario: impl AsyncFn(&SimulatedCluster, u64) -> bool) {
    let run_once = async |step| {
        println!("killing at step {step}");
        let cluster = start(step).await;
        let has_ended = scenario(&cluster, step).await;
        check_nothing_remains(&cluster).await;
        has_ended
    };
    let steps = (0..).find(|step| run(run_once(*step))).unwrap();
    assert!(steps >= 4, "the scenario has only {steps} steps");
}

/// Kills all nodes at `step` of `work` and restarts them; returns whether `work` ended first.
pub(super) async fn interrupt<T>(
    cluster: &SimulatedCluster,
    step: u64,
    work: impl Future<Output = Result<T, Error>>,
) -> bool {
    cluster.settle().await;
    cluster.kill_after_steps(step, Victims::All);
    let result = timeout(Duration::from_secs(1), work).await;
    let was_killed = cluster.cancel_kill().is_none();
    cluster.restart_killed();
    assert!(was_killed || matches!(result, Ok(Ok(_))));
    !was_killed
}

/// An interrupted completion leaves the old object or the new one, can be repeated, and releases the unused part.
#[test]
fn completion_survives_a_kill_at_each_step() {
    for_each_step(async |cluster, step| {
        let objects = cluster.objects(1);
        let [old, new] = [(); 2].map(|()| cluster.random_bytes(BLOB_BYTES));
        put(&objects, "a", &old, &Condition::NONE).await.unwrap();
        let upload = create(&objects, "a", UploadKind::Numbered).await;
        let mut completion = CompleteUploadRequest::default();
        for (number, bytes) in [(1, &new[..100]), (9, &new[100..])] {
            completion.parts.push((number, put_part(&objects, &upload, number, bytes).await.unwrap().md5));
        }
        put_part(&objects, &upload, 8, b"unused").await.unwrap();
        let has_ended = interrupt(cluster, step, objects.complete_parts(&upload, &completion)).await;
        assert!([&old, &new].contains(&&read_after_collection(cluster, "a").await.unwrap()));
        any_node(cluster).complete_parts(&upload, &completion).await.unwrap();
        assert_eq!((read_after_collection(cluster, "a").await, cluster.settle().await), (Some(new), 2));
        has_ended
    });
}

/// The sweeper finishes an interrupted abort.
#[test]
fn abort_survives_a_kill_at_each_step() {
    for_each_step(async |cluster, step| {
        let objects = cluster.objects(1);
        let upload = create(&objects, "a", UploadKind::Offset).await;
        put_at(&objects, &upload, 5, b"part").await.unwrap();
        let has_ended = interrupt(cluster, step, objects.abort_upload(&upload)).await;
        assert_eq!(read_after_collection(cluster, "a").await, None);
        assert_eq!(cluster.settle().await, usize::from(any_node(cluster).upload(upload.id).await.is_ok()));
        has_ended
    });
}

/// A writer that dies after its commit into a deleted bucket leaves an orphan, which belongs to the next bucket of that name.
#[test]
fn an_orphan_joins_the_next_bucket() {
    let leaves_orphan = async |seed| {
        let cluster = start(seed).await;
        let (writer, path) = (cluster.objects(1), path("a"));
        let staged = stage(&writer, &path, &cluster.random_bytes(BLOB_BYTES)).await.unwrap();
        // Until the first census and checkpoints are written, and between two renewals: the kill must meet the commit's steps.
        sleep(Duration::from_secs(24)).await;
        let put = writer.put(&path, staged, Attributes::default(), &Condition::NONE);
        let delete = async {
            sleep(Duration::from_millis(cluster.below(6) as u64)).await;
            cluster.pause(1, Duration::from_secs(1));
            let is_deleted = cluster.objects(2).delete_bucket("bucket").await.is_ok();
            // The paused writer has begun its commit's step, or will begin it.
            cluster.kill_after_steps(1, Victims::Actor);
            is_deleted
        };
        let (_, is_deleted) = tokio::join!(timeout(Duration::from_secs(2), put), delete);
        cluster.cancel_kill();
        cluster.restart_killed();
        let has_orphan = is_deleted && !cluster.keys(service_objects::SPACE).is_empty();
        cluster.objects(2).sweep().await.unwrap();
        cluster.objects(2).ensure_bucket("bucket").await.unwrap();
        assert!(!has_orphan || cluster.objects(2).get(&path).await.is_ok());
        check_nothing_remains(&cluster).await;
        has_orphan
    };
    assert!((0..30).any(|seed| run(leaves_orphan(seed))), "no seed left an orphan");
}

/// With lost replies, a put that reports success or a definite failure is right about it, and no blob is leaked.
#[test]
fn lost_replies_are_resolved_or_reported() {
    for_seeds(seeds(2, 2), async |cluster| {
        cluster.lose_replies(50);
        let (mut stored, mut unknown) = (None, 0);
        for round in 0..30 {
            let bytes = cluster.random_bytes(if round % 3 == 0 { 10 } else { BLOB_BYTES });
            match put(&any_node(cluster), "a", &bytes, &Condition::NONE).await {
                Ok(_) => stored = Some(bytes),
                // A put that took effect finds its own value, so only those that did not are left.
                Err(error) => unknown += usize::from(error.outcome() == proto::FailureOutcome::Unknown),
            }
            assert_eq!(read(cluster, 1, "a").await.unwrap(), stored);
        }
        assert!(unknown > 0);
        cluster.lose_replies(0);
        assert_eq!(read_after_collection(cluster, "a").await, stored);
    });
}

/// A client that repeats every failed call finishes its upload although replies are lost.
#[test]
fn uploads_survive_lost_replies() {
    for_seeds(seeds(4, 4), async |cluster| {
        let objects = cluster.objects(1);
        let (upload, bytes) = (create(&objects, "a", UploadKind::Offset).await, cluster.random_bytes(800));
        cluster.lose_replies(60);
        for offset in (0..800).step_by(100) {
            let write =
                async || put_at(&objects, &upload, offset, &bytes[offset..offset + 100]).await.is_ok();
            cluster.wait_until("the part is stored", write).await;
        }
        let complete = async || objects.complete(&upload, None, &Condition::NONE).await.is_ok();
        cluster.wait_until("the upload is complete", complete).await;
        cluster.lose_replies(0);
        assert_eq!(read_after_collection(cluster, "a").await, Some(bytes));
    });
}
