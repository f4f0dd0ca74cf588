//! Lists the keys below a prefix as folders, split at `/`. Each scan starts behind the last folder, so a folder costs at most one
//! scan, however many keys it has.

use bytes::Bytes;
use client::{Client, Error, Page, Range, Record};
use service_host::html::ROWS_PER_PAGE;

const SCAN_BYTES_MAX: u32 = 64 << 10;

/// The length of a scan after one that found a single folder: the next folder is probably large too.
const SHORT_SCAN_RECORDS: u32 = 4;

/// A listing ends early once it has read this much.
const LISTING_BYTES_MAX: usize = 2 << 20;

/// A row of a listing.
pub(super) enum FolderEntry {
    /// The common prefix of some keys, which ends in `/`.
    Folder(Bytes),
    Key(Record),
}

/// One page of entries, in byte order.
pub(super) struct FolderListing {
    pub(super) entries: Vec<FolderEntry>,
    /// The `after` of the next page.
    pub(super) cursor: Option<Bytes>,
}

impl FolderEntry {
    pub(super) fn name(&self) -> &Bytes {
        match self {
            Self::Folder(prefix) => prefix,
            Self::Key(record) => &record.key,
        }
    }
}

/// The entries below `prefix` that follow the entry `after`.
pub(super) async fn list_folder(
    client: &Client,
    prefix: &[u8],
    after: Option<Bytes>,
) -> Result<FolderListing, Error> {
    list_with(|range| async move { client.scan(range).next_page().await }, prefix, after).await
}

/// The folder that `name` is in; empty at the top.
pub(super) fn parent_folder(name: &[u8]) -> &[u8] {
    &name[..name.iter().rposition(|byte| *byte == b'/').map_or(0, |slash| slash + 1)]
}

async fn list_with<F>(
    scan: impl Fn(Range) -> F,
    prefix: &[u8],
    mut after: Option<Bytes>,
) -> Result<FolderListing, Error>
where
    F: Future<Output = Result<Option<Page>, Error>>,
{
    let (mut entries, mut bytes, mut is_short) = (Vec::new(), 0, false);
    for _ in 0..=ROWS_PER_PAGE {
        let page_records = if is_short { SHORT_SCAN_RECORDS } else { ROWS_PER_PAGE as u32 + 1 };
        let range = Range { page_records, page_bytes: SCAN_BYTES_MAX, ..range_after(prefix, after.as_ref()) };
        let page = scan(range).await?.unwrap_or(Page { records: Vec::new(), cursor: None });
        let count_before = entries.len();
        for record in page.records {
            bytes += record.key.len() + record.value.len();
            let entry = match folder_length(prefix, &record.key) {
                Some(length) => FolderEntry::Folder(record.key.slice(..length)),
                None => FolderEntry::Key(record),
            };
            if after.as_ref() == Some(entry.name()) {
                continue;
            }
            if entries.len() == ROWS_PER_PAGE {
                return Ok(FolderListing { entries, cursor: after });
            }
            after = Some(entry.name().clone());
            entries.push(entry);
        }
        if page.cursor.is_none() {
            return Ok(FolderListing { entries, cursor: None });
        }
        if bytes >= LISTING_BYTES_MAX {
            break;
        }
        is_short = entries.len() == count_before + 1;
    }
    Ok(FolderListing { entries, cursor: after })
}

/// The length of the folder directly below `prefix` that holds `key`.
fn folder_length(prefix: &[u8], key: &[u8]) -> Option<usize> {
    Some(prefix.len() + key.strip_prefix(prefix)?.iter().position(|byte| *byte == b'/')? + 1)
}

fn range_after(prefix: &[u8], after: Option<&Bytes>) -> Range {
    match after.and_then(|after| Some(&after[..folder_length(prefix, after)? - 1])) {
        // `0` is the byte after `/`.
        Some(folder) => Range { start: [folder, b"0"].concat().into(), ..Range::prefix(prefix) },
        None => Range { after: after.cloned(), ..Range::prefix(prefix) },
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use client::{Revision, Version};
    use common::btree::CollectBTree;
    use std::cell::Cell;

    /// The names on all pages, and the number of records read.
    async fn list_all(keys: impl IntoIterator<Item = Bytes>, prefix: &str) -> (Vec<Bytes>, usize) {
        let (keys, read) = (keys.collect_set(), Cell::new(0));
        let scan = |range: Range| {
            let rest = keys.range(range.start.clone()..);
            let mut rest =
                rest.filter(|key| key.starts_with(&range.prefix) && Some(*key) > range.after.as_ref());
            let record = |key: &Bytes| Record {
                key: key.clone(),
                value: Bytes::new(),
                version: Version(1),
                revision: Revision(1),
            };
            let records = Vec::from_iter(rest.by_ref().take(range.page_records as usize).map(record));
            read.set(read.get() + records.len());
            let cursor = rest.next().and(records.last()).map(|last| last.key.clone());
            std::future::ready(Ok(Some(Page { records, cursor })))
        };
        let (mut names, mut after) = (Vec::new(), None);
        loop {
            let listing = list_with(scan, prefix.as_bytes(), after).await.unwrap();
            names.extend(listing.entries.iter().map(|entry| entry.name().clone()));
            after = listing.cursor;
            if after.is_none() {
                return (names, read.get());
            }
        }
    }

    /// A key may be named like a folder, and a folder may have an empty name.
    #[tokio::test]
    async fn keys_and_folders_stay_apart() {
        let keys = || ["/x", "a", "a/", "a//b", "a/b", "a/b/c", "a0"].map(Bytes::from);
        assert_eq!(list_all(keys(), "").await.0, ["/", "a", "a/", "a0"]);
        assert_eq!(list_all(keys(), "a/").await.0, ["a/", "a//", "a/b", "a/b/"]);
    }

    /// The pages show each folder once, and the key right behind one, without reading the folders' keys.
    #[tokio::test]
    async fn large_folders_are_skipped() {
        let keys =
            (100..220).flat_map(|folder| (0..200).map(move |key| Bytes::from(format!("{folder}/{key}"))));
        let (names, read) = list_all(keys.chain([Bytes::from("2190")]), "").await;
        assert_eq!(
            names,
            Vec::from_iter((100..220).map(|folder| format!("{folder}/")).chain(["2190".to_owned()]))
        );
        assert!(read < 1_000, "{read}");
    }
}
