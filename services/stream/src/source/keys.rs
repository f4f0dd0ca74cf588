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

use super::{Item, PORTION_BYTES, PORTION_RECORDS, Portion, Record};
use crate::position::{KeysAt, Listing, Mark};
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use client::{Change, ChangeKind, Client, Error, Range, Watch, WatchTarget};
use service_work::Trouble;
use std::collections::BTreeMap;
use std::time::Duration;
use tokio::time::timeout;

/// A split without records, which holds the watermark while records arrive out of time order.
const HOLD: u32 = 1;

/// A watch reply with this many changes means that more are pending.
const MANY: usize = 256;

/// How long a node may take to show that it serves watches.
const PROBE_TIMEOUT: Duration = Duration::from_millis(500);

/// See the module.
#[derive(Debug)]
pub(crate) struct Keys {
    client: Client,
    prefix: String,
    seen: BTreeMap<u32, u64>,
    stage: Stage,
    /// Whether the input ends with the listing.
    is_batch: bool,
}

#[derive(Debug)]
enum Stage {
    Begin,
    Listing(Listing),
    Following(Watch),
}

impl Keys {
    pub(super) fn new(client: Client, prefix: &str, at: &KeysAt, is_batch: bool) -> Self {
        let stage = match at.clone() {
            KeysAt { listing: Some(listing), .. } => Stage::Listing(listing),
            KeysAt { token: Some(token), .. } => Stage::Following(client.watch_from(watched(prefix), token)),
            _ => Stage::Begin,
        };
        Self { client, prefix: prefix.to_owned(), seen: at.seen.clone(), stage, is_batch }
    }

    pub(super) async fn next(&mut self, patience: Duration) -> Result<Portion, Trouble> {
        match &mut self.stage {
            Stage::Begin => {
                let listing = self.look().await?;
                self.stage = Stage::Listing(listing.clone());
                let items = vec![Item::Passed(Mark::Listing(listing)), Item::HasMore(HOLD, true)];
                Ok(Portion { items, is_last: false })
            }
            Stage::Listing(listing) => {
                let listing = listing.clone();
                self.list(listing).await
            }
            Stage::Following(_) if self.is_batch => Ok(Portion { items: Vec::new(), is_last: true }),
            Stage::Following(watch) => {
                let Ok(told) = timeout(patience, watch.next()).await else {
                    // The source is drained.
                    return Ok(Portion { items: vec![Item::HasMore(HOLD, false)], is_last: false });
                };
                let told = told?;
                if told.compacted {
                    self.stage = Stage::Begin;
                    return Ok(Portion::default());
                }
                let token = watch.token().to_owned();
                Ok(self.follow(told.changes, token))
            }
        }
    }

    /// Whether the source follows its watch, and a node answers a new watch at once. A paused node does not.
    pub(super) async fn is_drained(&self) -> bool {
        let probe = timeout(PROBE_TIMEOUT, self.client.watch(watched(&self.prefix)));
        matches!(self.stage, Stage::Following(_)) && matches!(probe.await, Ok(Ok(_)))
    }

    /// Starts a listing: gets a watch token and each shard's latest revision.
    async fn look(&self) -> Result<Listing, Error> {
        let token = self.client.watch(watched(&self.prefix)).await?.token().to_owned();
        let cluster = self.client.cluster().await?;
        let (mut until, mut scan) = (self.seen.clone(), self.client.scan(Range::prefix(&self.prefix)));
        while let Some(page) = scan.next_page().await? {
            for record in page.records {
                let last = until.entry(cluster.shard_of(&record.key).0).or_default();
                *last = record.revision.0.max(*last);
            }
        }
        Ok(Listing { until, after: None, token })
    }

    async fn list(&mut self, mut listing: Listing) -> Result<Portion, Trouble> {
        let after = listing.after.as_ref().map(|key| STANDARD.decode(key));
        let after =
            after.transpose().map_err(|error| Trouble::Never(format!("invalid stored position: {error}")))?;
        let range = Range {
            after: after.map(Bytes::from),
            page_records: PORTION_RECORDS as u32,
            page_bytes: PORTION_BYTES as u32,
            ..Range::prefix(&self.prefix)
        };
        let cluster = self.client.cluster().await?;
        let page = self.client.scan(range).next_page().await?;
        let (records, cursor) = page.map_or((Vec::new(), None), |page| (page.records, page.cursor));
        let mut portion = Portion::default();
        for record in records {
            let (shard, revision) = (cluster.shard_of(&record.key).0, record.revision.0);
            let of = |revisions: &BTreeMap<u32, u64>| revisions.get(&shard).copied().unwrap_or_default();
            if revision <= of(&self.seen) || revision > of(&listing.until) {
                continue;
            }
            let key = STANDARD.encode(&record.key);
            portion.push(value(&record.key, record.value, revision), Mark::Listed { key });
        }
        match cursor {
            Some(cursor) => {
                let key = STANDARD.encode(cursor);
                portion.items.push(Item::Passed(Mark::Listed { key: key.clone() }));
                listing.after = Some(key);
                self.stage = Stage::Listing(listing);
            }
            None => {
                portion.items.push(Item::Passed(Mark::AllListed));
                portion.is_last = self.is_batch;
                self.seen = listing.until;
                self.stage = Stage::Following(self.client.watch_from(watched(&self.prefix), listing.token));
            }
        }
        Ok(portion)
    }

    fn follow(&mut self, changes: Vec<Change>, token: String) -> Portion {
        let has_more = changes.len() >= MANY;
        let mut portion = Portion { items: vec![Item::HasMore(HOLD, true)], is_last: false };
        for Change { kind, key, shard, revision, value: told, .. } in changes {
            let seen = self.seen.entry(shard.0).or_default();
            if revision.0 <= *seen {
                continue;
            }
            *seen = revision.0;
            let mark = Mark::Changed { shard: shard.0, revision: revision.0 };
            match told {
                // The watch omits a value that was replaced at once; it delivers the replacement.
                Some(told) if kind == ChangeKind::Put => {
                    portion.push(value(&key, told, revision.0), mark);
                }
                _ => portion.items.push(Item::Passed(mark)),
            }
        }
        portion.items.push(Item::Passed(Mark::Token(token)));
        portion.items.push(Item::HasMore(HOLD, has_more));
        portion
    }
}

fn watched(prefix: &str) -> WatchTarget {
    WatchTarget::prefix(prefix).with_values()
}

fn value(key: &[u8], bytes: Bytes, revision: u64) -> Record {
    let order = i64::try_from(revision).unwrap_or(i64::MAX);
    Record { bytes, key: Some(String::from_utf8_lossy(key).into_owned()), split: 0, order }
}
