//! Reads a tree's leases and their keys in pages, for monitors. These records have no history, so pages are not of one moment.

use super::error::TreeError;
use super::handle::Tree;
use crate::{Range, Scan};
use bytes::Bytes;
use std::collections::BTreeSet;

/// Finds the prefix of a lock's keys in a key with this lease.
type LockPrefixParser = fn(i64, &[u8]) -> Option<&[u8]>;

/// A scan of all keys that have a lease, in the order of the leases' unsigned ids.
#[doc(hidden)]
#[derive(Debug)]
pub struct LeasedKeyScan {
    scan: Scan,
    prefix_bytes: usize,
}

impl LeasedKeyScan {
    /// Leases with one key each; `None` after the last page.
    pub async fn next_page(&mut self) -> Result<Option<Vec<(i64, Bytes)>>, TreeError> {
        let Some(page) = self.scan.next_page().await? else { return Ok(None) };
        let keys = page.records.iter().filter_map(|record| {
            let (lease, key) = record.key.get(self.prefix_bytes..)?.split_first_chunk()?;
            Some((i64::from_be_bytes(*lease), record.key.slice_ref(key)))
        });
        Ok(Some(keys.collect()))
    }
}

impl Tree {
    /// Up to `limit` leases from `first` on, each with its TTL in ms.
    #[doc(hidden)]
    pub async fn leases_from(&self, first: i64, limit: usize) -> Result<Vec<(i64, u64)>, TreeError> {
        let root = self.root();
        let range = Range { start: root.lease_key(first).into(), ..Range::prefix(root.lease_prefix()) };
        let records = self.client.scan(range).collect(limit).await?;
        Ok(records.iter().filter_map(|it| root.parse_lease(&it.key, &it.value)).collect())
    }

    /// Up to `limit` keys of a lease, from `first` on.
    #[doc(hidden)]
    pub async fn lease_keys_from(
        &self,
        lease: i64,
        first: &[u8],
        limit: usize,
    ) -> Result<Vec<Bytes>, TreeError> {
        let prefix = self.root().attachment_key(lease, &[]);
        let range =
            Range { start: self.root().attachment_key(lease, first).into(), ..Range::prefix(&prefix) };
        let records = self.client.scan(range).collect(limit).await?;
        Ok(records.iter().map(|record| record.key.slice(prefix.len()..)).collect())
    }

    #[doc(hidden)]
    pub fn scan_leased_keys(&self) -> LeasedKeyScan {
        let first = self.root().attachment_key(0, &[]);
        let prefix_bytes = first.len() - size_of::<i64>();
        LeasedKeyScan { scan: self.client.scan(Range::prefix(&first[..prefix_bytes])), prefix_bytes }
    }

    /// Up to `limit` of the prefixes that `parse` finds, in order from `first` on. It passes all keys that have a lease.
    #[doc(hidden)]
    pub async fn lock_prefixes(
        &self,
        parse: LockPrefixParser,
        first: &[u8],
        limit: usize,
    ) -> Result<Vec<Vec<u8>>, TreeError> {
        let (mut scan, mut prefixes) = (self.scan_leased_keys(), BTreeSet::new());
        while let Some(page) = scan.next_page().await? {
            for (lease, key) in page {
                prefixes.extend(parse(lease, &key).filter(|prefix| *prefix >= first).map(<[u8]>::to_vec));
                if prefixes.len() > limit {
                    prefixes.pop_last();
                }
            }
        }
        Ok(Vec::from_iter(prefixes))
    }
}
