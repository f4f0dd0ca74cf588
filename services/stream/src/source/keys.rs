//! A source whose records are the values of keys with a prefix. Keys are treated as events: a key that is written once
//! counts once.
//!
//! The position holds, for each shard, the revision up to which changes were processed. At the start, and after a watch was
//! compacted, the keys are listed twice: first to learn each shard's revision, so that the second listing has everything
//! written up to it, and then to read the new keys. A watch that started earlier delivers concurrent changes.
//!
//! Shards have no common order, and key order says nothing about time, so the watermark is held until a whole set of changes
//! is processed. A listing visits the shards one by one while they change; it is complete only once the watch has delivered
//! what it missed.

use super::record::{READ_BYTES_MAX, READ_RECORDS_MAX, SourceItem, SourceReadResult, SourceRecord};
use crate::position::{KeyListingProgress, KeySourcePosition, PositionUpdate};
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use client::{Change, ChangeKind, Client, Error, Range, Watch, WatchTarget};
use service_work_engine::AttemptError;
use std::collections::BTreeMap;
use std::time::Duration;
use tokio::time::timeout;

/// A split without records, which holds the watermark while records arrive out of time order.
const HOLD_SPLIT: u32 = 1;

/// A watch reply with this many changes means that more are pending.
const BACKLOG_CHANGES_MIN: usize = 256;

/// The timeout for opening a watch that tests whether the node responds.
const PROBE_TIMEOUT: Duration = Duration::from_millis(500);

/// A source that lists and then watches the keys with a prefix.
#[derive(Debug)]
pub(crate) struct KeySourceReader {
    client: Client,
    prefix: String,
    seen: BTreeMap<u32, u64>,
    stage: KeySourcePhase,
    /// Whether the input ends with the listing.
    is_batch: bool,
}

#[derive(Debug)]
enum KeySourcePhase {
    Begin,
    Listing(KeyListingProgress),
    Following(Watch),
}

impl KeySourceReader {
    pub(super) fn new(client: Client, prefix: &str, at: &KeySourcePosition, is_batch: bool) -> Self {
        let stage = match at.clone() {
            KeySourcePosition { listing: Some(listing), .. } => KeySourcePhase::Listing(listing),
            KeySourcePosition { token: Some(token), .. } => {
                KeySourcePhase::Following(client.watch_from(prefix_watch_spec(prefix), token))
            }
            _ => KeySourcePhase::Begin,
        };
        Self { client, prefix: prefix.to_owned(), seen: at.seen.clone(), stage, is_batch }
    }

    pub(super) async fn next(&mut self, max_wait: Duration) -> Result<SourceReadResult, AttemptError> {
        match &mut self.stage {
            KeySourcePhase::Begin => {
                let listing = self.start_listing().await?;
                self.stage = KeySourcePhase::Listing(listing.clone());
                let items = vec![
                    SourceItem::Position(PositionUpdate::Listing(listing)),
                    SourceItem::HasMore(HOLD_SPLIT, true),
                ];
                Ok(SourceReadResult { items, is_last: false })
            }
            KeySourcePhase::Listing(listing) => {
                let listing = listing.clone();
                self.read_listing_page(listing).await
            }
            KeySourcePhase::Following(_) if self.is_batch => {
                Ok(SourceReadResult { items: Vec::new(), is_last: true })
            }
            KeySourcePhase::Following(watch) => {
                let Ok(response) = timeout(max_wait, watch.next()).await else {
                    // The source is drained.
                    return Ok(SourceReadResult {
                        items: vec![SourceItem::HasMore(HOLD_SPLIT, false)],
                        is_last: false,
                    });
                };
                let response = response?;
                if response.compacted {
                    self.stage = KeySourcePhase::Begin;
                    return Ok(SourceReadResult::default());
                }
                let token = watch.token().to_owned();
                Ok(self.convert_changes(response.changes, token))
            }
        }
    }

    /// Whether the source follows its watch, and a node answers a new watch at once. A paused node does not.
    pub(super) async fn is_drained(&self) -> bool {
        let probe = timeout(PROBE_TIMEOUT, self.client.watch(prefix_watch_spec(&self.prefix)));
        matches!(self.stage, KeySourcePhase::Following(_)) && matches!(probe.await, Ok(Ok(_)))
    }

    /// Starts a listing: gets a watch token and each shard's latest revision.
    async fn start_listing(&self) -> Result<KeyListingProgress, Error> {
        let token = self.client.watch(prefix_watch_spec(&self.prefix)).await?.token().to_owned();
        let cluster = self.client.cluster().await?;
        let (mut until, mut scan) = (self.seen.clone(), self.client.scan(Range::prefix(&self.prefix)));
        while let Some(page) = scan.next_page().await? {
            for record in page.records {
                let last = until.entry(cluster.shard_of(&record.key).0).or_default();
                *last = record.revision.0.max(*last);
            }
        }
        Ok(KeyListingProgress { until, after: None, token })
    }

    async fn read_listing_page(
        &mut self,
        mut listing: KeyListingProgress,
    ) -> Result<SourceReadResult, AttemptError> {
        let after = listing.after.as_ref().map(|key| STANDARD.decode(key));
        let after = after
            .transpose()
            .map_err(|error| AttemptError::Never(format!("invalid stored position: {error}")))?;
        let range = Range {
            after: after.map(Bytes::from),
            page_records: READ_RECORDS_MAX as u32,
            page_bytes: READ_BYTES_MAX as u32,
            ..Range::prefix(&self.prefix)
        };
        let cluster = self.client.cluster().await?;
        let page = self.client.scan(range).next_page().await?;
        let (records, cursor) = page.map_or((Vec::new(), None), |page| (page.records, page.cursor));
        let mut portion = SourceReadResult::default();
        for record in records {
            let (shard, revision) = (cluster.shard_of(&record.key).0, record.revision.0);
            let of = |revisions: &BTreeMap<u32, u64>| revisions.get(&shard).copied().unwrap_or_default();
            if revision <= of(&self.seen) || revision > of(&listing.until) {
                continue;
            }
            let key = STANDARD.encode(&record.key);
            portion.push_record_and_position(
                record_from_value(&record.key, record.value, revision),
                PositionUpdate::Listed { key },
            );
        }
        match cursor {
            Some(cursor) => {
                let key = STANDARD.encode(cursor);
                portion.items.push(SourceItem::Position(PositionUpdate::Listed { key: key.clone() }));
                listing.after = Some(key);
                self.stage = KeySourcePhase::Listing(listing);
            }
            None => {
                portion.items.push(SourceItem::Position(PositionUpdate::AllListed));
                portion.is_last = self.is_batch;
                self.seen = listing.until;
                self.stage = KeySourcePhase::Following(
                    self.client.watch_from(prefix_watch_spec(&self.prefix), listing.token),
                );
            }
        }
        Ok(portion)
    }

    fn convert_changes(&mut self, changes: Vec<Change>, token: String) -> SourceReadResult {
        let has_more = changes.len() >= BACKLOG_CHANGES_MIN;
        let mut portion =
            SourceReadResult { items: vec![SourceItem::HasMore(HOLD_SPLIT, true)], is_last: false };
        for Change { kind, key, shard, revision, value: new_value, .. } in changes {
            let seen = self.seen.entry(shard.0).or_default();
            if revision.0 <= *seen {
                continue;
            }
            *seen = revision.0;
            let mark = PositionUpdate::Changed { shard: shard.0, revision: revision.0 };
            match new_value {
                // The watch omits a value that was replaced at once; it delivers the replacement.
                Some(new_value) if kind == ChangeKind::Put => {
                    portion.push_record_and_position(record_from_value(&key, new_value, revision.0), mark);
                }
                _ => portion.items.push(SourceItem::Position(mark)),
            }
        }
        portion.items.push(SourceItem::Position(PositionUpdate::Token(token)));
        portion.items.push(SourceItem::HasMore(HOLD_SPLIT, has_more));
        portion
    }
}

fn prefix_watch_spec(prefix: &str) -> WatchTarget {
    WatchTarget::prefix(prefix).with_values()
}

fn record_from_value(key: &[u8], bytes: Bytes, revision: u64) -> SourceRecord {
    let order = i64::try_from(revision).unwrap_or(i64::MAX);
    SourceRecord { bytes, key: Some(String::from_utf8_lossy(key).into_owned()), split: 0, order }
}
