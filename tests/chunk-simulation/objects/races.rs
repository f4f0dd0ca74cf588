//! Writers, completions, aborts and deletions that overlap in time.

use super::{
    BLOB_BYTES, any_node, check_nothing_remains, create, for_seeds, put, put_at, put_part,
    read_after_collection, stage, start, within,
};
use crate::model::{path, read};
use crate::{run, seeds};
use futures_util::future::join_all;
use service_objects::{Attributes, CompleteUploadRequest, Condition, Error, UploadKind};
use std::collections::BTreeSet;
use std::time::Duration;
use test_support::rounds;
use tokio::join;

/// Fifty unconditional writers of one key all succeed, and only the last one's blob stays.
#[test]
fn concurrent_puts_all_succeed() {
    for_seeds(seeds(2, 2), async |cluster| {
        let contents: Vec<_> = (0..50).map(|writer| cluster.random_bytes(4_080 + writer)).collect();
        let write =
            async |bytes: &bytes::Bytes| put(&any_node(cluster), "a", bytes, &Condition::NONE).await.unwrap();
        join_all(contents.iter().map(write)).await;
        assert!(contents.contains(&read_after_collection(cluster, "a").await.unwrap()));
    });
}

/// Of several writers with the same condition exactly one succeeds.
#[test]
fn one_conditional_writer_wins() {
    for_seeds(seeds(3, 3), async |cluster| {
        let mut condition = Condition::ABSENT;
        for _ in 0..2 {
            let write =
                async |_| put(&any_node(cluster), "a", &cluster.random_bytes(BLOB_BYTES), &condition).await;
            let (won, lost): (Vec<_>, Vec<_>) =
                join_all((0..6).map(write)).await.into_iter().partition(Result::is_ok);
            assert!(lost.iter().all(|lost| matches!(lost, Err(Error::PreconditionFailed))));
            let [Ok(winner)] = &won[..] else { panic!("{} writers won", won.len()) };
            assert_eq!(any_node(cluster).get(&path("a")).await.unwrap().info, winner.info);
            condition = Condition::from_headers(Some(&format!("\"{}\"", winner.info.etag)), None);
        }
    });
}

/// A completion uses the parts that it names even while they are being replaced and others added.
#[test]
fn parts_race_with_completion() {
    for_seeds(seeds(25, 8), async |cluster| {
        let objects = cluster.objects(1);
        let upload = create(&objects, "a", UploadKind::Numbered).await;
        let bytes = cluster.random_bytes(100);
        let part = put_part(&objects, &upload, 1, &bytes).await.unwrap();
        let write = async |number| {
            let objects = any_node(cluster);
            let written = within(cluster, 30, put_part(&objects, &upload, number, &bytes)).await;
            assert!(matches!(written, Ok(_) | Err(Error::UploadCompleted)), "{written:?}");
        };
        let completion = CompleteUploadRequest::new(vec![(1, part.md5)]);
        let complete =
            async || within(cluster, 50, any_node(cluster).complete_parts(&upload, &completion)).await;
        let (_, first, second) = join!(join_all([1, 1, 1, 2, 3].map(write)), complete(), complete());
        assert_eq!(first.unwrap(), second.unwrap());
        assert_eq!(read_after_collection(cluster, "a").await, Some(bytes));
    });
}

/// An upload is either completed or aborted, and a part that arrives meanwhile is not leaked.
#[test]
fn abort_races_with_completion() {
    for_seeds(seeds(15, 8), async |cluster| {
        let nodes = [1, 2, 3].map(|node| cluster.objects(node));
        let upload = create(&nodes[0], "a", UploadKind::Numbered).await;
        let bytes = cluster.random_bytes(100);
        let completion =
            CompleteUploadRequest::new(vec![(1, put_part(&nodes[0], &upload, 1, &bytes).await.unwrap().md5)]);
        let (completed, aborted, _) = join!(
            within(cluster, 30, nodes[0].complete_parts(&upload, &completion)),
            within(cluster, 40, nodes[1].abort_upload(&upload)),
            put_part(&nodes[2], &upload, 2, &bytes),
        );
        let outcome = (completed.map(drop), aborted, read_after_collection(cluster, "a").await);
        let allowed =
            [(Ok(()), Err(Error::UploadCompleted), Some(bytes)), (Err(Error::NoSuchUpload), Ok(()), None)];
        assert!(allowed.contains(&outcome), "{outcome:?}");
    });
}

/// Writers of random overlapping ranges of the same bytes all succeed, and the file is intact.
#[test]
fn overlapping_parts_with_equal_bytes_are_accepted() {
    for_seeds(seeds(8, 4), async |cluster| {
        let upload = create(&cluster.objects(1), "a", UploadKind::Offset).await;
        let bytes = cluster.random_bytes(1_000);
        let write = async |tenth: usize| {
            let range = (tenth * 100).saturating_sub(cluster.below(3) * 70)
                ..(tenth + 1 + cluster.below(3)).min(10) * 100;
            within(cluster, 60, put_at(&any_node(cluster), &upload, range.start, &bytes[range]))
                .await
                .unwrap();
        };
        join_all((0..10).chain(0..10).map(write)).await;
        any_node(cluster).complete(&upload, None, &Condition::NONE).await.unwrap();
        assert_eq!(read_after_collection(cluster, "a").await, Some(bytes));
    });
}

/// Of writers whose parts share one byte and differ in it, exactly one succeeds, also across the border of a stripe.
#[test]
fn overlapping_parts_with_other_bytes_are_rejected() {
    for_seeds(seeds(10, 5), async |cluster| {
        const SHARED: usize = 1 << 20;
        let upload = create(&cluster.objects(1), "a", UploadKind::Offset).await;
        let write = async |writer: u8| {
            let before = cluster.below(2) * usize::from(writer);
            put_at(&any_node(cluster), &upload, SHARED - before, &vec![writer; before + 1 + cluster.below(3)])
                .await
        };
        let errors: Vec<_> = join_all((1..=4).map(write)).await.into_iter().filter_map(Result::err).collect();
        assert!(
            errors.len() == 3 && errors.iter().all(|error| matches!(error, Error::Overlap { .. })),
            "{errors:?}"
        );
    });
}

/// Of several appends at the same offset exactly one succeeds.
#[test]
fn one_append_wins() {
    for_seeds(seeds(3, 3), async |cluster| {
        let upload = create(&cluster.objects(1), "a", UploadKind::Sequential).await;
        let append = async |length| {
            put_at(&any_node(cluster), &upload, 0, &vec![7; length]).await.map(|now| now.received)
        };
        let results = join_all((1..=4).map(append)).await;
        let received = any_node(cluster).upload(upload.id).await.unwrap().received;
        let expected = (1..=4).map(|length| {
            if length == received { Ok(length) } else { Err(Error::OffsetMismatch { received }) }
        });
        assert_eq!(results, expected.collect::<Vec<_>>());
    });
}

/// A put and the deletion of its bucket never both succeed, and the loser leaves nothing behind.
#[test]
fn put_races_with_bucket_deletion() {
    let race = async |seed: u64| {
        let cluster = start(seed).await;
        let (writer, deleter, path) = (cluster.objects(1), cluster.objects(2), path("a"));
        let bytes = cluster.random_bytes(BLOB_BYTES);
        let staged = stage(&writer, &path, &bytes).await.unwrap();
        // In half of the runs the deleter stalls somewhere, for longer than the whole put takes.
        let stall = async { cluster.pause(2, Duration::from_millis(seed % 2 * 100)) };
        let (written, deleted, ()) = join!(
            within(&cluster, 20, writer.put(&path, staged, Attributes::default(), &Condition::NONE)),
            deleter.delete_bucket("bucket"),
            within(&cluster, 20, stall),
        );
        let outcome = (written.map(drop), deleted, read(&cluster, 3, "a").await);
        let allowed = [
            (Ok(()), Err(Error::BucketNotEmpty), Ok(Some(bytes))),
            (Err(Error::NoSuchBucket), Ok(()), Err(Error::NoSuchBucket)),
        ];
        assert!(allowed.contains(&outcome), "seed {seed}: {outcome:?}");
        let was_undone = cluster.cross_shard_transactions() > 0;
        check_nothing_remains(&cluster).await;
        (outcome.0.is_ok(), was_undone)
    };
    let (mut outcomes, all) = (BTreeSet::new(), [(true, false), (false, false), (false, true)].into());
    for seed in 0..60 {
        outcomes.insert(run(race(seed)));
        let ends_early = rounds(false, true);
        if ends_early && outcomes == all {
            break;
        }
    }
    assert_eq!(outcomes, all, "the seeds miss an order of events");
}

/// Concurrent first puts create their bucket once, but only through a handle that may.
#[test]
fn puts_race_to_create_their_bucket() {
    for_seeds(0..4, async |cluster| {
        cluster.objects(1).delete_bucket("bucket").await.unwrap();
        let refusal = put(&cluster.objects(1), "a", b"new", &Condition::NONE).await.err();
        assert_eq!(refusal, Some(Error::NoSuchBucket));
        let [one, other] = [1, 2].map(|node| cluster.objects(node).with_bucket_creation());
        let puts = (put(&one, "a", b"new", &Condition::NONE), put(&other, "b", b"new", &Condition::NONE));
        tokio::try_join!(puts.0, puts.1).unwrap();
    });
}
