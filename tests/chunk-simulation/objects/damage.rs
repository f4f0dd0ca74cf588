//! Which keys own blobs, and how a file or an upload is given up after the loss of a chunk.

use super::{BLOB_BYTES, create, for_seeds, put, put_at, put_part, read_after_collection};
use crate::model::path;
use crate::{SimulatedCluster, seeds, wait};
use client::{Range, Record};
use common::btree::CollectBTree;
use futures_util::FutureExt;
use service_host::DataKind;
use service_objects::{CompleteUploadRequest, Condition, Error, FileData, NewUpload, SPACE, UploadKind};

const BYTES: [u8; BLOB_BYTES] = [7; BLOB_BYTES];

/// The keys that own blobs, with their descriptions.
pub(super) async fn owners(cluster: &SimulatedCluster) -> Vec<(String, Record)> {
    let (kind, client) = (FileData::default(), cluster.client(1).space(SPACE));
    let records = client.scan(Range::default()).collect(usize::MAX).await.unwrap().into_iter();
    let owners = records.filter(|it| !kind.blobs_of(&it.key, &it.value).unwrap().is_empty());
    owners.map(|it| (kind.describe(&it.key, &it.value), it)).collect()
}

/// Each committed blob has exactly one owner, however it was written, and the owner has a name that its user knows.
#[test]
fn every_blob_has_one_owner() {
    for_seeds(seeds(1, 1), async |cluster| {
        let objects = cluster.objects(1);
        put(&objects, "small", b"inline", &Condition::NONE).await.unwrap();
        let object = put(&objects, "a{b}", &BYTES, &Condition::NONE).await.unwrap();
        objects.copy(&object, &path("copy"), Default::default(), &Condition::NONE).await.unwrap();
        let numbered = create(&objects, "numbered", UploadKind::Numbered).await;
        put_part(&objects, &numbered, 3, b"abc").await.unwrap();
        let source = create(&objects, "source", UploadKind::Sequential).await;
        put_at(&objects, &source, 0, b"abcd").await.unwrap();
        let source = objects.set_upload_size(&source, 4).await.unwrap();
        let joined = NewUpload::new(path("joined"), UploadKind::Offset);
        objects.concatenate(joined, &[source.clone(), source.clone()], &Condition::NONE).await.unwrap();

        let owners = owners(cluster).await;
        let parts =
            [format!("upload {}, part 3", numbered.id), format!("upload {}, 4 bytes at offset 0", source.id)];
        let files = ["bucket/a{b}", "bucket/copy", "bucket/joined"].map(str::to_owned);
        assert_eq!(owners.iter().map(|(name, _)| name).collect_set(), parts.iter().chain(&files).collect());
        let blobs =
            owners.iter().flat_map(|(_, it)| FileData::default().blobs_of(&it.key, &it.value).unwrap());
        assert_eq!((blobs.collect_set().len(), cluster.settle().await), (5, 5));
        assert!(FileData::default().blobs_of(b"o/bucket/later", b"\x09").is_err());
        for upload in [numbered, source] {
            objects.abort_upload(&upload).await.unwrap();
        }
    });
}

/// A file that was written again since it was found damaged stays, and giving up twice releases once.
#[test]
fn only_an_unchanged_file_is_given_up() {
    for_seeds(seeds(1, 1), async |cluster| {
        let objects = cluster.objects(1);
        put(&objects, "a", &[0; BLOB_BYTES], &Condition::NONE).await.unwrap();
        let (_, replaced) = owners(cluster).await.remove(0);
        put(&objects, "a", &BYTES, &Condition::NONE).await.unwrap();
        objects.give_up(&replaced).await.unwrap();
        assert_eq!(read_after_collection(cluster, "a").await.unwrap(), BYTES[..]);

        let (_, current) = owners(cluster).await.remove(0);
        for _ in 0..2 {
            objects.give_up(&current).await.unwrap();
        }
        assert_eq!(objects.get(&path("a")).await.err(), Some(Error::NoSuchKey));
    });
}

/// Giving up a part ends its upload, unless the part was sent again. If completion is faster, the object keeps all its blobs.
#[test]
fn an_upload_never_completes_without_a_part() {
    let outcomes = std::cell::RefCell::new(std::collections::BTreeSet::new());
    // Each side is late once, so both outcomes occur whatever the seeds.
    let delays_s = std::cell::RefCell::new(vec![(0, 2), (2, 0)]);
    for_seeds((0..2).chain(seeds(12, 6)), async |cluster| {
        let (completion_s, give_up_s) = delays_s.borrow_mut().pop().unwrap_or_default();
        let (objects, other) = (cluster.objects(1), cluster.objects(2));
        let upload = create(&objects, "a", UploadKind::Numbered).await;
        put_part(&objects, &upload, 1, b"old").await.unwrap();
        let (_, replaced) = owners(cluster).await.remove(0);
        let mut parts = Vec::new();
        for (number, bytes) in [(1, b"abc"), (2, b"def")] {
            parts.push((number, put_part(&objects, &upload, number, bytes).await.unwrap().md5));
        }
        other.give_up(&replaced).await.unwrap();
        assert_eq!(objects.parts(&upload).await.unwrap().len(), 2);

        let ((_, damaged), request) = (owners(cluster).await.remove(0), CompleteUploadRequest::new(parts));
        assert_eq!(other.is_part_of_object(&damaged).await, Ok(false));
        let (completed, given_up) = tokio::join!(
            wait(completion_s).then(|()| objects.complete_parts(&upload, &request)),
            wait(give_up_s).then(|()| super::within(cluster, 30, other.give_up(&damaged)))
        );
        given_up.unwrap();
        outcomes.borrow_mut().insert(completed.is_ok());
        assert_eq!(other.is_part_of_object(&damaged).await, Ok(completed.is_ok()));
        let expected = completed.inspect_err(|error| assert_eq!(*error, Error::NoSuchUpload)).ok();
        assert_eq!(read_after_collection(cluster, "a").await, expected.map(|_| "abcdef".into()));

        let abandoned = create(&objects, "b", UploadKind::Offset).await;
        put_at(&objects, &abandoned, 0, b"abc").await.unwrap();
        other.give_up(&owners(cluster).await.remove(0).1).await.unwrap();
        assert_eq!(objects.complete(&abandoned, None, &Condition::NONE).await, Err(Error::NoSuchUpload));
    });
    assert_eq!(outcomes.borrow().len(), 2, "each side wins the race with some seed");
}
