//! The rules of each kind of upload, and of copies, with one client at a time.

use super::{BLOB_BYTES, create, for_seeds, put, put_at, put_part, read_after_collection};
use crate::model::path;
use crate::seeds;
use client::{Client, ClusterTime, ClusterTimeSource};
use futures_util::TryStreamExt;
use futures_util::future::{BoxFuture, try_join_all};
use service_objects::{Attributes, CompleteUploadRequest, Condition, Error, NewUpload, Objects, UploadKind};
use sha2::{Digest, Sha256};
use std::sync::Arc;
use std::time::Duration;
use tokio::time::sleep;

fn sha256(bytes: &[u8]) -> Option<[u8; 32]> {
    Some(Sha256::digest(bytes).into())
}

/// A completion checks its list of parts, yields S3's ETag, and reads back in any range.
#[test]
fn numbered_parts_become_an_object() {
    for_seeds(seeds(1, 1), async |cluster| {
        let objects = cluster.objects(1);
        let upload = create(&objects, "a", UploadKind::Numbered).await;
        let mut parts = Vec::new();
        for (number, bytes) in [(2, "abc"), (5, "defg"), (10_000, "")] {
            parts.push((number, put_part(&objects, &upload, number, bytes.as_bytes()).await.unwrap().md5));
        }
        assert_eq!(put_part(&objects, &upload, 10_001, b"x").await, Err(Error::TooManyParts));
        let complete = async |parts: &[_], part_bytes_min| {
            let mut completion = CompleteUploadRequest::new(parts.to_vec());
            completion.part_bytes_min = part_bytes_min;
            objects.complete_parts(&upload, &completion).await
        };
        assert_eq!(complete(&[parts[1], parts[0]], 0).await, Err(Error::InvalidPartOrder));
        assert_eq!(complete(&[(2, parts[1].1)], 0).await, Err(Error::InvalidPart { number: 2 }));
        assert_eq!(complete(&parts, 4).await, Err(Error::PartTooSmall { number: 2 }));
        let info = complete(&parts, 3).await.unwrap();
        assert_eq!(info.etag.to_string(), "a8b013da68ba84456f11be550c246203-3");
        assert_eq!(
            (complete(&parts, 3).await, complete(&parts[..1], 3).await),
            (Ok(info), Err(Error::UploadCompleted))
        );

        let object = objects.get(&path("a")).await.unwrap();
        assert_eq!(object.parts().into_iter().map(|part| part.range).collect::<Vec<_>>(), [0..3, 3..7, 7..7]);
        for (start, end) in (0..=7).flat_map(|start| (start..=8).map(move |end| (start, end))) {
            let pieces: Vec<_> = objects.read(&object, start..end).try_collect().await.unwrap();
            assert_eq!(pieces.concat(), b"abcdefg"[start as usize..end.min(7) as usize]);
        }
    });
}

/// More parts than one transaction can remove, written all at once, are cleaned up in batches.
#[test]
fn many_parts_are_cleaned_in_batches() {
    for_seeds(seeds(1, 1), async |cluster| {
        let objects = cluster.objects(1);
        let upload = create(&objects, "a", UploadKind::Numbered).await;
        // Most parts are empty, because blobs are slow to simulate.
        let bytes = |number| if number % 100 == 0 { &b"x"[..] } else { b"" };
        let parts =
            try_join_all((1..=1_100).map(|number| put_part(&objects, &upload, number, bytes(number))));
        let used = parts.await.unwrap().into_iter().filter(|part| part.number % 200 == 0);
        let completion = CompleteUploadRequest::new(used.map(|part| (part.number, part.md5)).collect());
        objects.complete_parts(&upload, &completion).await.unwrap();
        assert_eq!(cluster.keys(service_objects::SPACE).len(), 3, "the bucket, the object and the upload");
        assert_eq!(read_after_collection(cluster, "a").await.unwrap(), "xxxxx");
    });
}

/// A file gets its name only without gaps and with its SHA-256, and a named upload resumes until its object is gone.
#[test]
fn named_uploads_resume_and_are_verified() {
    for_seeds(seeds(1, 1), async |cluster| {
        let objects = cluster.objects(1);
        let mut request = NewUpload::new(path("a"), UploadKind::Offset);
        (request.name, request.size, request.sha256) = (Some("n".into()), Some(6), sha256(b"abcdef"));
        let open = async || objects.create_upload(request.clone()).await.unwrap();
        let spoiled = open().await;
        put_at(&objects, &spoiled, 3, b"dex").await.unwrap();
        assert_eq!(put_at(&objects, &spoiled, 6, b"g").await, Err(Error::TooLarge { limit: 6 }));
        assert_eq!(
            objects.complete(&spoiled, None, &Condition::NONE).await,
            Err(Error::Incomplete { offset: 0 })
        );
        assert_eq!(objects.parts(&open().await).await.unwrap().len(), 1);
        let mut other = request.clone();
        other.size = Some(7);
        assert_eq!(objects.create_upload(other).await, Err(Error::UploadMismatch));
        put_at(&objects, &spoiled, 0, b"abc").await.unwrap();
        assert_eq!(objects.complete(&spoiled, None, &Condition::NONE).await, Err(Error::DigestMismatch));
        assert_eq!(read_after_collection(cluster, "a").await, None);

        let upload = open().await;
        assert_eq!(put_at(&objects, &spoiled, 0, b"x").await, Err(Error::NoSuchUpload));
        put_at(&objects, &upload, 0, b"abcd").await.unwrap();
        put_at(&objects, &upload, 2, b"cdef").await.unwrap();
        let info = objects.complete(&upload, None, &Condition::NONE).await.unwrap();
        assert_eq!((info.sha256, open().await.completed), (sha256(b"abcdef"), Some(info)));
        assert_eq!(read_after_collection(cluster, "a").await.unwrap(), "abcdef");
        objects.delete(&path("a"), &Condition::NONE).await.unwrap();
        assert_eq!(open().await.completed, None);
    });
}

/// Partial uploads, one of deferred length, concatenate into a file that outlives them.
#[test]
fn partial_uploads_concatenate() {
    for_seeds(seeds(1, 1), async |cluster| {
        let objects = cluster.objects(1);
        let mut sources = Vec::new();
        for (name, size) in [("elsewhere/x", Some(3)), ("elsewhere/y", None)] {
            let mut request = NewUpload::new(name.parse().unwrap(), UploadKind::Sequential);
            (request.is_partial, request.size) = (true, size);
            let source = objects.create_upload(request).await.unwrap();
            put_at(&objects, &source, 0, b"ab").await.unwrap();
            sources.push(put_at(&objects, &source, 2, &name.as_bytes()[10..]).await.unwrap());
        }
        let request = || NewUpload::new(path("a"), UploadKind::Offset);
        assert_eq!(
            objects.concatenate(request(), &sources, &Condition::NONE).await,
            Err(Error::Incomplete { offset: 3 })
        );
        assert_eq!(objects.set_upload_size(&sources[1], 2).await, Err(Error::UploadMismatch));
        objects.set_upload_size(&sources[1], 3).await.unwrap();
        objects.concatenate(request(), &sources, &Condition::NONE).await.unwrap();
        try_join_all(sources.iter().map(|source| objects.abort_upload(source))).await.unwrap();
        assert_eq!(read_after_collection(cluster, "a").await.unwrap(), "abxaby");
    });
}

/// Parts keep an upload alive; without them it expires and the sweeper releases what it has.
#[test]
fn idle_uploads_expire() {
    for_seeds(seeds(1, 1), async |cluster| {
        let objects = cluster.objects(1);
        let mut request = NewUpload::new(path("a"), UploadKind::Numbered);
        request.ttl = Duration::from_secs(10);
        let upload = objects.create_upload(request).await.unwrap();
        for number in 1..=3 {
            sleep(Duration::from_secs(7)).await;
            objects.sweep().await.unwrap();
            put_part(&objects, &upload, number, b"x").await.unwrap();
        }
        sleep(Duration::from_secs(11)).await;
        assert_eq!(objects.upload(upload.id).await, Err(Error::NoSuchUpload));
        objects.sweep().await.unwrap();
        assert_eq!((cluster.keys(service_objects::SPACE).len(), cluster.settle().await), (1, 0));
    });
}

/// A clock whose reading takes four seconds.
#[derive(Debug)]
struct SlowClock(Client);

impl ClusterTimeSource for SlowClock {
    fn time_if_known(&self) -> Option<ClusterTime> {
        None
    }

    fn fetch_time(&self) -> BoxFuture<'_, Result<ClusterTime, client::Error>> {
        Box::pin(async {
            sleep(Duration::from_secs(4)).await;
            self.0.time().await
        })
    }
}

/// An upload that is renewed in time never reads as expired, however late the reader learns the time.
#[test]
fn a_renewed_upload_never_reads_as_expired() {
    for_seeds(seeds(1, 1), async |cluster| {
        let (objects, client) = (cluster.objects(1), cluster.client(2));
        let reader =
            Objects::new(client.with_time_source(Arc::new(SlowClock(client.clone()))), cluster.chunks(2));
        let mut request = NewUpload::new(path("a"), UploadKind::Numbered);
        request.ttl = Duration::from_secs(10);
        let upload = objects.create_upload(request).await.unwrap();
        sleep(Duration::from_secs(8)).await;
        let renew = async {
            sleep(Duration::from_secs(1)).await;
            put_part(&objects, &upload, 1, b"x").await.unwrap();
        };
        tokio::join!(reader.upload(upload.id), renew).0.unwrap();
        sleep(Duration::from_secs(11)).await;
        objects.sweep().await.unwrap();
    });
}

/// A copy outlives its source, and a copy onto itself keeps the blob.
#[test]
fn copies_own_their_bytes() {
    for_seeds(seeds(1, 1), async |cluster| {
        let (objects, bytes) = (cluster.objects(1), cluster.random_bytes(BLOB_BYTES));
        let source = put(&objects, "a", &bytes, &Condition::NONE).await.unwrap();
        let copy =
            objects.copy(&source, &path("b"), Attributes::default(), &Condition::ABSENT).await.unwrap();
        let stale = Condition::unchanged(&copy.info);
        assert_eq!(objects.delete(&path("a"), &stale).await, Err(Error::PreconditionFailed));
        assert_eq!(objects.delete(&path("a"), &Condition::unchanged(&source.info)).await, Ok(true));
        objects
            .copy(&copy, &path("b"), Attributes::with_content_type("a/b"), &Condition::NONE)
            .await
            .unwrap();
        let changed = objects.get(&path("b")).await.unwrap();
        assert_eq!((changed.attributes.content_type(), changed.info.etag), (Some("a/b"), source.info.etag));
        assert_eq!(read_after_collection(cluster, "b").await, Some(bytes));
    });
}
