//! A page of the keys with a prefix, for the API and the console.

use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use client::tree::{KeyRange, RangeOptions, Tree, TreeEntry, TreeError};

/// The size of a page's values, unless it has one key.
const PAGE_BYTES_MAX: usize = 1 << 20;

/// Where a listing starts or continues.
pub(crate) struct ListPosition {
    /// `None` for the current one.
    pub(crate) revision: Option<u64>,
    pub(crate) key: Vec<u8>,
}

pub(crate) struct KeyPage {
    pub(crate) revision: u64,
    pub(crate) entries: Vec<TreeEntry>,
    /// The next page's position, which is safe in a URL.
    pub(crate) cursor: Option<String>,
}

impl ListPosition {
    /// `None` if the cursor is malformed.
    pub(crate) fn new(revision: Option<u64>, cursor: Option<&str>) -> Option<Self> {
        let Some(cursor) = cursor else { return Some(Self { revision, key: Vec::new() }) };
        let (revision, key) = cursor.split_once('.')?;
        Some(Self { revision: Some(revision.parse().ok()?), key: URL_SAFE_NO_PAD.decode(key).ok()? })
    }
}

/// Reads the keys first, since only they tell where the prefix ends and how many values fit.
pub(crate) async fn list_keys(
    tree: &Tree,
    prefix: &[u8],
    from: ListPosition,
    limit: usize,
    has_values: bool,
) -> Result<KeyPage, TreeError> {
    let options = from.revision.into_iter().fold(RangeOptions::default(), RangeOptions::at_revision);
    let range = KeyRange::From(prefix.max(&from.key));
    let read = tree.range(range, options.limit(limit as u64 + 1).with_values(false)).await?;
    let (revision, mut entries, mut bytes) = (from.revision.unwrap_or(read.state.revision), read.entries, 0);
    entries.retain(|entry| entry.key.starts_with(prefix));
    let fitting = entries.iter().take(limit).take_while(|entry| {
        bytes += entry.value_bytes;
        !has_values || bytes <= PAGE_BYTES_MAX
    });
    let length = fitting.count().max(1).min(entries.len());
    let cursor =
        entries.drain(length..).next().map(|next| format!("{revision}.{}", URL_SAFE_NO_PAD.encode(next.key)));
    if has_values {
        entries = tree.range(range, options.at_revision(revision).limit(length as u64)).await?.entries;
    }
    Ok(KeyPage { revision, entries, cursor })
}
