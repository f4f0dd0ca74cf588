//! Listings of buckets. Restores are tested with the simulated chunk storage.

use super::BucketKind;
use crate::record::{BucketRecord, Extent, ObjectContent, ObjectRecord, VersionRecord};
use crate::version_id::VersionPosition;
use crate::{Attributes, ETag, ObjectInfo, ObjectPath, SPACE, keys};
use bytes::Bytes;
use chunks::{Blob, CHUNK_BYTES};
use dataset_testing::{MemoryChanges, MemoryView, list_sorted};
use futures_util::TryStreamExt;
use service_host::dataset::{DatasetKind, Item, ItemFilter, Selection};

fn path(name: &str) -> ObjectPath {
    ObjectPath::new("abc", name).unwrap()
}

fn insert_file(view: &mut MemoryView, name: &str, extents: Vec<Extent>) {
    let (size, etag) = (extents.iter().map(Extent::length).sum(), ETag { md5: [1; 16], parts: 0 });
    let info =
        ObjectInfo { size, modified_ms: 2, version: 3, etag, sha256: None, checksum: None, position: None };
    let object =
        ObjectRecord { info, attributes: Attributes::default(), content: ObjectContent::Extents(extents) };
    view.insert(SPACE, keys::object(&path(name)), proto::encode(&object));
}

async fn list(view: &MemoryView, bucket: &str, items: ItemFilter) -> Vec<Item> {
    let (mut view, selection) = (view.clone(), Selection { dataset: bucket.to_owned(), items });
    view.retain_needed(&BucketKind::default(), Some(&selection));
    list_sorted(&BucketKind::default(), &view, &selection).await
}

/// A file is one item, whether it has an object, a history or both, and a filter selects no neighbour.
#[tokio::test]
async fn each_file_is_listed_once() {
    let (mut view, position) = (MemoryView::default(), VersionPosition { sequence: 1, is_null: false });
    for name in ["a", "a{", "b"] {
        insert_file(&mut view, name, Vec::new());
    }
    for name in ["a/x", "a{", "a{b"] {
        let marker = VersionRecord::DeleteMarker { position, modified_ms: 1 };
        view.insert(SPACE, keys::version(&path(name), 1), proto::encode(&marker));
    }
    for (filter, expected) in [
        (ItemFilter::All, "a a/x a{ a{b b"),
        (ItemFilter::Prefix(b"a{".to_vec()), "a{ a{b"),
        (ItemFilter::Exact(b"a{".to_vec()), "a{"),
    ] {
        let names =
            list(&view, "abc", filter).await.into_iter().map(|item| String::from_utf8(item.name).unwrap());
        assert_eq!(Vec::from_iter(names).join(" "), expected);
    }
    assert!(list(&view, "abc/a", ItemFilter::All).await.is_empty());
}

/// A read skips the overlap of parts, also beyond a chunk, and the digest ignores the ids of blobs.
#[tokio::test]
async fn copies_read_and_compare_alike() {
    let (mut view, kind) = (MemoryView::default(), BucketKind::default());
    for name in ["01", "02"] {
        let blob = Blob { id: name.repeat(16).parse().unwrap(), length: CHUNK_BYTES as u64 + 4 };
        view.insert_blob(blob, [vec![0; CHUNK_BYTES + 1], b"end".to_vec()].concat());
        insert_file(
            &mut view,
            name,
            vec![Extent { blob: Some(blob), skip: blob.length - 3, checksum: None }],
        );
    }
    let items = list(&view, "abc", ItemFilter::All).await;
    assert_eq!(items[0].digest, items[1].digest);
    let pieces: Vec<Bytes> = kind.read_item(&view, "abc", &items[0]).try_collect().await.unwrap();
    assert_eq!(pieces.concat(), b"end");
}

/// A listing shows a bucket's access rules, but a restore finds no change in them.
#[tokio::test]
async fn access_rules_are_listed_but_left_alone() {
    let [backup, cluster] = ["policy", "quota"].map(|attribute| {
        let attributes = [(attribute.to_owned(), vec![1])].into();
        let mut view = MemoryView::default();
        view.insert(
            SPACE,
            keys::bucket("abc"),
            proto::encode(&BucketRecord { created_ms: 1, is_deleting: false, attributes }),
        );
        view
    });
    let items = list(&backup, "abc", ItemFilter::All).await;
    assert_eq!(Vec::from_iter(items.iter().map(|item| item.summary.as_str())), ["policy", ""]);
    let all = Selection { dataset: "abc".to_owned(), items: ItemFilter::All };
    let changes =
        MemoryChanges::compare(&BucketKind::default(), (&backup, &all), (&cluster, &all), true).await;
    assert_eq!(changes.0, []);
}
