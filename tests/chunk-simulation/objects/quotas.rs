//! The sizes and quotas of buckets.

use super::{create, for_seeds, put, put_at, put_part, start, within};
use crate::model::path;
use futures_util::future::join_all;
use proto::Code;
use service_objects::{Attributes, CompleteUploadRequest, Condition, CountUrgency, Error, UploadKind};
use std::time::Duration;

fn is_refused<T>(result: Result<T, Error>) -> bool {
    matches!(result, Err(Error::Store(proto::Error { code: Code::InsufficientStorage, .. })))
}

#[test]
fn a_full_bucket_refuses_every_write_that_adds_bytes() {
    for_seeds(0..1, async |cluster| {
        let (one, two) = (cluster.objects(1), cluster.objects(2));
        one.set_quota("bucket", Some(10_000)).await.unwrap();
        let object = put(&one, "a", &[1; 6_000], &Condition::NONE).await.unwrap();
        let upload = create(&one, "b", UploadKind::Numbered).await;
        put_part(&one, &upload, 1, &[1; 4_000]).await.unwrap();
        assert!(is_refused(put(&two, "c", b"x", &Condition::NONE).await));
        assert!(is_refused(two.copy(&object, &path("c"), Attributes::default(), &Condition::NONE).await));
        assert!(is_refused(put_part(&two, &upload, 2, b"x").await));
        assert!(is_refused(put_at(&two, &create(&two, "c", UploadKind::Sequential).await, 0, b"x").await));
        assert!(is_refused(two.check_destination(&path("c"), Some(1 << 30), &Condition::NONE).await));

        let part = put_part(&two, &upload, 1, &[2; 4_000]).await.unwrap();
        two.complete_parts(&upload, &CompleteUploadRequest::new(vec![(1, part.md5)])).await.unwrap();
        put(&two, "a", &[2; 6_000], &Condition::NONE).await.unwrap();
        one.delete(&path("b"), &Condition::NONE).await.unwrap();
        put(&two, "c", &[3; 4_000], &Condition::NONE).await.unwrap();
    });
}

#[test]
fn concurrent_writers_at_one_node_do_not_overshoot() {
    for_seeds(0..5, async |cluster| {
        let objects = cluster.objects(1);
        objects.set_quota("bucket", Some(1_000)).await.unwrap();
        let names = Vec::from_iter((0..40).map(|number| number.to_string()));
        let writes =
            names.iter().map(|name| within(cluster, 100, put(&objects, name, &[0; 100], &Condition::NONE)));
        let written = join_all(writes).await.iter().flatten().count();
        assert!((5..=10).contains(&written), "{written}");
    });
}

/// A count ends even if the parts of one page of uploads take longer than a call may.
#[tokio::test(start_paused = true)]
async fn a_count_resumes_among_slow_uploads() {
    let cluster = start(1).await;
    let objects = cluster.objects(1);
    for _ in 0..16 {
        put_part(&objects, &create(&objects, "a", UploadKind::Numbered).await, 1, b"abc").await.unwrap();
    }
    let stall = async {
        for _ in 0..300 {
            cluster.stall_next_read("d/{", Duration::from_millis(200));
            tokio::time::sleep(Duration::from_millis(100)).await;
        }
    };
    let count = async { while objects.count_bucket("bucket", 0, CountUrgency::Normal).await != Ok(true) {} };
    tokio::select! {
        biased;
        () = stall => panic!("the count does not advance"),
        () = count => assert_eq!(objects.bucket_usage("bucket", 0).upload_bytes, 48),
    }
}

#[tokio::test(start_paused = true)]
async fn a_stuck_count_blocks_neither_views_nor_writes() {
    let cluster = start(1).await;
    let objects = cluster.objects(1);
    cluster.stall_next_read("i/bucket/", Duration::from_secs(3_600));
    let error = objects.count_bucket("bucket", 0, CountUrgency::Normal).await.unwrap_err();
    assert!(error.to_string().contains("listing the files took over 3 s"), "{error}");
    objects.set_quota("bucket", Some(5)).await.unwrap();
    cluster.make_unavailable(Some("i/"));
    put(&objects, "a", b"abc", &Condition::NONE).await.unwrap();
    assert!(is_refused(put(&objects, "b", b"abc", &Condition::NONE).await));
}
