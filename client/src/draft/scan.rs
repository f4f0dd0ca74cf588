//! Scans in a transaction: the stored keys of a range, merged with the draft's own writes. The draft records the bounds that the
//! result depends on and a digest of the stored keys within them, so that the commit detects phantoms, too.

use super::Draft;
use super::state::BufferedWrite;
use crate::Error;
use crate::scan::Range;
use crate::sync::lock_ignoring_poison;
use crate::transaction::Key;
use bytes::Bytes;
use common::btree::CollectBTree;
use proto::request::ScannedRangeCondition;
use proto::request::item::Record;
use proto::{Code, RangeDigest, SCANNED_KEYS_MAX, ShardId};
use std::collections::BTreeMap;

/// A scan that is part of a transaction: made by [`Draft::scan`].
#[derive(Debug)]
#[must_use = "a scan reads nothing until it is collected"]
pub struct DraftScanBuilder {
    draft: Draft,
    range: Range,
}

/// A key and its value as a transaction sees them.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct KeyValue {
    /// The key.
    pub key: Bytes,
    /// The value.
    pub value: Bytes,
}

impl Draft {
    /// Lists the keys of `range` in byte order, with the transaction's own writes. The transaction commits only if no other has
    /// created, changed or deleted a key in the part of the range that was listed.
    pub fn scan(&self, range: Range) -> DraftScanBuilder {
        DraftScanBuilder { draft: self.clone(), range }
    }
}

impl DraftScanBuilder {
    /// The first `limit` keys with their values. Keys after the last of `limit` are not part of the transaction.
    ///
    /// # Errors
    /// As any read, and [`Code::BatchTooLarge`] if the transaction's scans cover more than [`SCANNED_KEYS_MAX`] keys.
    pub async fn collect(self, limit: usize) -> Result<Vec<KeyValue>, Error> {
        if limit == 0 {
            return Ok(Vec::new());
        }
        self.read_key_values(limit).await.inspect_err(|_| self.draft.note_failed_read())
    }

    async fn read_key_values(&self, limit: usize) -> Result<Vec<KeyValue>, Error> {
        let Self { draft, range } = self;
        let (prefix, start) = (draft.qualify_key(&range.prefix), lower_bound(range));
        let writes = self.own_writes(&start);
        // Each buffered delete may hide one stored key.
        let deletes = writes.iter().filter(|(_, write)| matches!(write, BufferedWrite::Delete)).count();
        let wanted = limit.saturating_add(deletes).min(SCANNED_KEYS_MAX as usize + 1);
        let stored = draft
            .client
            .linearizable_in_space(prefix.space.clone())
            .scan(range.clone())
            .collect(wanted)
            .await?;
        let merged = merge_writes(&stored, &writes, limit);
        let last = merged.last().filter(|_| merged.len() == limit).map(|found| found.key.clone());
        let mut digests = BTreeMap::<ShardId, RangeDigest>::new();
        for record in stored.iter().take_while(|record| last.as_ref().is_none_or(|last| record.key <= last)) {
            digests
                .entry(draft.client.core.shard_of(&record.key))
                .or_default()
                .add_key(&record.key, record.revision);
        }
        let keys: u64 = digests.values().map(|digest| digest.keys).sum();
        let mut state = lock_ignoring_poison(&draft.state);
        if state.scanned_key_count() + keys > SCANNED_KEYS_MAX {
            let why = format!("the scans of a transaction may cover at most {SCANNED_KEYS_MAX} keys");
            return Err(Error::rejected(Code::BatchTooLarge, why));
        }
        state.ranges.push(ScannedRangeCondition {
            prefix,
            start,
            last,
            digests: digests.into_iter().collect(),
        });
        Ok(merged)
    }

    /// The draft's writes under the prefix, from `start` on.
    fn own_writes(&self, start: &Bytes) -> Vec<(Bytes, BufferedWrite)> {
        let (space, prefix) = (&self.draft.client.options.space, &self.range.prefix);
        let state = lock_ignoring_poison(&self.draft.state);
        let writes = state.writes.range(Key { space: space.clone(), key: start.max(prefix).clone() }..);
        let writes = writes.take_while(|(key, _)| key.space == *space && key.key.starts_with(prefix));
        writes.map(|(key, write)| (key.key.clone(), write.clone())).collect()
    }
}

/// The inclusive lower bound that `start` and `after` set.
fn lower_bound(range: &Range) -> Bytes {
    let successor = range.after.as_ref().map(|after| Bytes::from([after, &[0][..]].concat()));
    successor.unwrap_or_default().max(range.start.clone())
}

/// The first `limit` keys after `writes` are applied to `stored`.
fn merge_writes(stored: &[Record], writes: &[(Bytes, BufferedWrite)], limit: usize) -> Vec<KeyValue> {
    let mut merged: BTreeMap<&Bytes, Bytes> =
        stored.iter().map(|record| (&record.key, record.value.clone())).collect_map();
    for (key, write) in writes {
        if let Some(value) = write.apply_to_value(merged.remove(key)) {
            merged.insert(key, value);
        }
    }
    merged.into_iter().take(limit).map(|(key, value)| KeyValue { key: key.clone(), value }).collect()
}
