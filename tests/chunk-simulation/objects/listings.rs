//! Listings against a model: a sorted set of names.

use super::{create, for_seeds, put};
use crate::{SimulatedCluster, seeds};
use common::btree::CollectBTree;
use common::sort::SortIndirect;
use futures_util::future::try_join_all;
use service_objects::{Condition, ListRequest, UploadKind};
use std::collections::BTreeSet;

/// Text of up to `length` letters, among them those that are escaped in keys.
fn random_text(cluster: &SimulatedCluster, length: usize) -> String {
    let letters = ['/', '/', '1', '{', '|', '}', 'é'];
    (0..cluster.below(length + 1)).map(|_| letters[cluster.below(letters.len())]).collect()
}

/// The keys and common prefixes that all pages of `request` must have together; `true` marks a prefix.
fn expected(names: &BTreeSet<String>, request: &ListRequest<'_>) -> Vec<(String, bool)> {
    let entry =
        |rest: &str| match rest.split_once(request.delimiter).filter(|_| !request.delimiter.is_empty()) {
            Some((folder, _)) => (format!("{}{folder}{}", request.prefix, request.delimiter), true),
            None => (format!("{}{rest}", request.prefix), false),
        };
    let entries = names.iter().filter_map(|name| name.strip_prefix(request.prefix)).map(entry);
    entries.collect_set().into_iter().filter(|(name, _)| name.as_str() > request.after).collect()
}

/// For any prefix, delimiter, start and page size, the pages are full and together list what the model does.
#[test]
fn pages_match_the_model() {
    for_seeds(seeds(1, 1), async |cluster| {
        let objects = cluster.objects(1);
        let names = (0..400).map(|_| random_text(cluster, 5)).filter(|name| !name.is_empty()).collect_set();
        try_join_all(names.iter().map(|name| put(&objects, name, b"", &Condition::NONE))).await.unwrap();
        for _ in 0..150 {
            let [prefix, delimiter, start] = [1, 2, 3].map(|length| random_text(cluster, length));
            let request = ListRequest {
                prefix: &prefix,
                delimiter: &delimiter,
                after: &start,
                limit: 1 + cluster.below(30),
            };
            let (mut listed, mut next) = (Vec::new(), Some(start.clone()));
            while let Some(after) = next {
                let page = objects.list("bucket", &ListRequest { after: &after, ..request }).await.unwrap();
                let count = page.entries.len() + page.prefixes.len();
                assert!(if page.next.is_some() { count == request.limit } else { count <= request.limit });
                assert!(count > 0 || listed.is_empty(), "a page promised more than there was");
                let keys = page.entries.into_iter().map(|entry| (entry.key, false));
                listed
                    .extend(keys.chain(page.prefixes.into_iter().map(|prefix| (prefix, true))).collect_set());
                next = page.next;
            }
            assert_eq!(listed, expected(&names, &request), "{request:?}");
        }
    });
}

/// Open uploads are listed by key and then by age, and a page can end between two uploads of one key.
#[test]
fn uploads_are_listed_in_order() {
    for_seeds(seeds(1, 1), async |cluster| {
        let objects = cluster.objects(1);
        let mut open = Vec::new();
        for name in ["a{", "a/b", "a", "b", "a", "a"] {
            open.push((name.to_owned(), create(&objects, name, UploadKind::Numbered).await.id));
            tokio::time::sleep(std::time::Duration::from_millis(1)).await;
        }
        let aborted = objects.upload(open.remove(3).1).await.unwrap();
        objects.abort_upload(&aborted).await.unwrap();
        open.sort_indirect_by(|one, other| one.0.cmp(&other.0));
        let mut listed = Vec::<(String, _)>::new();
        loop {
            let after = listed.last().map_or("", |(key, _)| key);
            let request = ListRequest { after, limit: 2, ..ListRequest::default() };
            let page =
                objects.list_uploads("bucket", &request, listed.last().map(|last| last.1)).await.unwrap();
            listed.extend(page.entries.into_iter().map(|entry| (entry.key, entry.id)));
            if page.next.is_none() {
                break;
            }
        }
        assert_eq!(listed, open);
        let request = ListRequest { delimiter: "/", after: "a", ..ListRequest::default() };
        let page = objects.list_uploads("bucket", &request, None).await.unwrap();
        assert_eq!((page.prefixes, page.entries.len()), (vec!["a/".to_owned()], 1));
    });
}

/// Deleting a bucket aborts its uploads beyond the first page, too.
#[test]
fn bucket_deletion_aborts_every_upload() {
    for_seeds(seeds(1, 1), async |cluster| {
        let objects = cluster.objects(1);
        for _ in 0..=ListRequest::default().limit {
            create(&objects, "a", UploadKind::Numbered).await;
        }
        objects.delete_bucket("bucket").await.unwrap();
        objects.create_bucket("bucket").await.unwrap();
        let page = objects.list_uploads("bucket", &ListRequest::default(), None).await.unwrap();
        assert!(page.entries.is_empty(), "{:?}", page.entries);
    });
}
