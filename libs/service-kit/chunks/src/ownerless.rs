//! Releases the blobs that no key owns. An owner releases its blobs when it goes, unless its whole space is removed, or the restore
//! that should have brought it is abandoned, which removes a space too. So one node searches after every removal of a space.
//!
//! To release a blob that is in use would destroy data, so a blob must fail every test:
//! 1. Its record is read before its owners, because both are written in one transaction.
//! 2. No restore is unfinished after that, because a restore writes records first.
//! 3. Two scans find no owner. One can miss a blob that passes to another key, which happens at most once.
//! 4. No key of an undeclared space or of an owners' space mentions it, because a service may keep blobs without declaring them.
//! 5. Its record is unchanged when it is released, so it is not the same blob restored anew.

use crate::aligned_sleep::sleep_aligned;
use crate::blob::{Blob, BlobId};
use crate::cluster::RESTORE_SPACE;
use crate::node::ChunkNode;
use crate::pacing::DutyCycle;
use crate::records::{COMMITTED, SPACE, parse_blob_record, unchanged};
use client::{Client, Consistency, Error, Range, WritePrecondition};
use proto::request::item::Record;
use proto::{Code, DEFAULT_SPACE, Spaces};
use std::collections::{BTreeMap, BTreeSet};
use std::convert::Infallible;
use std::ops::ControlFlow;
use std::time::Duration;

/// The value is the number of spaces that had been removed when the last search began.
const KEY: &str = "nodes/ownerless";

const POLL_INTERVAL: Duration = Duration::from_secs(1);

/// How long a search that has failed waits.
const RETRY_INTERVAL: Duration = Duration::from_secs(10);

/// A search works half of the time.
const PAUSE_FACTOR: u32 = 1;

/// The most blobs that are suspected together, and that one transaction releases.
const SUSPECTS_MAX: usize = 200_000;
const RELEASE_BLOBS_MAX: usize = 256;

/// The size of the filter of owned blobs: 16 MiB.
const FILTER_WORDS: usize = 1 << 21;

/// Which keys own blobs.
pub trait BlobOwners: Send + Sync {
    /// The spaces whose keys own blobs.
    fn owner_spaces(&self) -> Vec<&'static str>;

    /// Whether it is known if the keys of `space` own blobs.
    fn is_declared(&self, space: &str) -> bool;

    /// The blobs that a key of one of the [`owner_spaces`](Self::owner_spaces) owns.
    ///
    /// # Errors
    /// If that cannot be told.
    fn blobs_of(&self, space: &str, key: &[u8], value: &[u8]) -> Result<Vec<Blob>, proto::Error>;
}

/// `client` must create no space.
pub(crate) async fn run(node: &ChunkNode, client: &Client, owners: &dyn BlobOwners) -> Infallible {
    let (client, mut searched) = (client.with_consistency(Consistency::Linearizable), None);
    node.wait_until_active().await;
    loop {
        sleep_aligned(POLL_INTERVAL).await;
        let Some(spaces) = node.cluster.spaces() else { continue };
        let removed = u64::from(spaces.last.0).saturating_sub(spaces.live.len() as u64);
        if searched == Some(removed) || node.is_restoring() || !node.is_first_responsive_member() {
            continue;
        }
        let search = OwnerSearch { node, client: &client, owners, pace: DutyCycle::new(PAUSE_FACTOR) };
        match search.run(removed).await {
            Ok(is_done) => searched = is_done.then_some(removed),
            Err(error) => {
                node.warn_rarely(format!(
                    "cannot look for blobs that have lost their owner, and keeps trying: {error}"
                ));
                tokio::time::sleep(RETRY_INTERVAL).await;
            }
        }
    }
}

/// Committed blobs, each with the condition that its record is unchanged.
type Suspects = BTreeMap<BlobId, (Blob, WritePrecondition)>;

struct OwnerSearch<'a> {
    node: &'a ChunkNode,
    client: &'a Client,
    owners: &'a dyn BlobOwners,
    pace: DutyCycle,
}

impl OwnerSearch<'_> {
    /// Returns false if a restore has begun.
    async fn run(mut self, removed_spaces: u64) -> Result<bool, Error> {
        let records = &self.node.records;
        if records.get::<u64>(KEY).await?.is_some_and(|(_, searched)| searched >= removed_spaces) {
            return Ok(true);
        }
        let mut owned = BlobFilter::new();
        self.scan_owners(None, |blob| owned.insert(blob)).await?;
        let (mut scan, mut suspects) = (records.scan(COMMITTED), Suspects::new());
        loop {
            let page = scan.next_page().await?;
            for record in page.iter().flat_map(|page| &page.records) {
                let blob =
                    parse_blob_record(&record.key, &record.value).filter(|it| !owned.may_contain(it.id));
                suspects.extend(blob.map(|blob| (blob.id, (blob, unchanged(record)))));
            }
            let is_full = page.is_none() || suspects.len() >= SUSPECTS_MAX;
            if is_full && !self.release_if_ownerless(std::mem::take(&mut suspects)).await? {
                return Ok(false);
            }
            if page.is_none() {
                // A restore that has just ended may have brought records without chunks.
                self.node.request_census();
                let value = Some(proto::encode(&removed_spaces));
                return records.write_bookkeeping(KEY, WritePrecondition::Any, value).await;
            }
            self.pace.pause().await;
        }
    }

    /// Returns false if a restore has begun.
    async fn release_if_ownerless(&mut self, mut suspects: Suspects) -> Result<bool, Error> {
        // Unlike this node's map, the answer that a space is unknown is linearizable. It also brings the map up to date.
        match self.client.space(RESTORE_SPACE).get("?").await {
            Err(Error::Rejected { code: Code::UnknownSpace, .. }) => {}
            read => return read.map(|_| false),
        }
        let spaces = self.node.cluster.spaces().unwrap_or_default();
        for _ in 0..2 {
            let live = self.node.records.find_live(suspects.keys().copied().collect()).await?;
            suspects.retain(|blob, _| live.contains(blob));
            if suspects.is_empty() {
                return Ok(true);
            }
            let search = MentionSearch::new(suspects.keys().copied());
            self.scan_owners(Some(&search), |blob| suspects.remove(&blob).map_or((), drop)).await?;
            self.clear_mentioned(&search, &spaces, &mut suspects).await?;
        }
        for batch in Vec::from_iter(suspects.values().copied()).chunks(RELEASE_BLOBS_MAX) {
            self.node.records.release_ownerless(batch).await?;
        }
        if !suspects.is_empty() {
            let bytes: u64 = suspects.values().map(|(blob, _)| blob.length).sum();
            tracing::info!(node = %self.node.id, blobs = suspects.len(), bytes, "released blobs that no key owns");
        }
        Ok(true)
    }

    /// Visits the owned blobs, and those of `search` that are encoded in a value. Their text would also be found in log lines.
    async fn scan_owners(
        &mut self,
        search: Option<&MentionSearch>,
        mut visit: impl FnMut(BlobId),
    ) -> Result<(), Error> {
        let owners = self.owners;
        for space in owners.owner_spaces() {
            self.scan_space(space, |record| {
                let blobs = owners.blobs_of(space, &record.key, &record.value);
                let blobs =
                    blobs.map_err(|error| Error::Rejected { code: error.code, message: error.message })?;
                blobs.iter().for_each(|blob| visit(blob.id));
                search.iter().flat_map(|search| search.encoded_in(&record.value)).for_each(&mut visit);
                Ok(ControlFlow::Continue(()))
            })
            .await?;
        }
        Ok(())
    }

    async fn clear_mentioned(
        &mut self,
        search: &MentionSearch,
        spaces: &Spaces,
        suspects: &mut Suspects,
    ) -> Result<(), Error> {
        let (owners, names) = (self.owners, spaces.live.values().map(|space| &*space.name));
        let undeclared =
            names.chain([DEFAULT_SPACE]).filter(|name| *name != SPACE && !owners.is_declared(name));
        for space in Vec::from_iter(undeclared) {
            if suspects.is_empty() {
                break;
            }
            self.scan_space(space, |record| {
                for blob in search.mentioned_in(&record.key).chain(search.mentioned_in(&record.value)) {
                    suspects.remove(&blob);
                }
                Ok(if suspects.is_empty() { ControlFlow::Break(()) } else { ControlFlow::Continue(()) })
            })
            .await?;
        }
        Ok(())
    }

    /// A space that does not exist has no keys.
    async fn scan_space(
        &mut self,
        space: &str,
        mut visit: impl FnMut(&Record) -> Result<ControlFlow<()>, Error>,
    ) -> Result<(), Error> {
        let mut scan = self.client.space(space).scan(Range::default());
        loop {
            let page = match scan.next_page().await {
                Ok(None) | Err(Error::Rejected { code: Code::UnknownSpace, .. }) => return Ok(()),
                page => page?,
            };
            for record in page.iter().flat_map(|page| &page.records) {
                if visit(record)?.is_break() {
                    return Ok(());
                }
            }
            self.pace.pause().await;
        }
    }
}

/// A Bloom filter of blobs, whose ids are random already. With five million, it takes fewer than one in a thousand
/// others for a member, and those stay on the disks.
struct BlobFilter(Vec<u64>);

impl BlobFilter {
    fn new() -> Self {
        Self(vec![0; FILTER_WORDS])
    }

    /// A word, and up to eight bits in it.
    fn place(blob: BlobId) -> (usize, u64) {
        let random = u128::from_be_bytes(blob.0);
        (
            (random >> 64) as usize % FILTER_WORDS,
            (0..8).fold(0, |bits, at| bits | 1 << (random >> (8 * at) & 63)),
        )
    }

    fn insert(&mut self, blob: BlobId) {
        let (word, bits) = Self::place(blob);
        self.0[word] |= bits;
    }

    fn may_contain(&self, blob: BlobId) -> bool {
        let (word, bits) = Self::place(blob);
        self.0[word] & bits == bits
    }
}

/// Finds blobs' ids in arbitrary bytes, as they are encoded or displayed.
struct MentionSearch(BTreeSet<BlobId>);

impl MentionSearch {
    fn new(blobs: impl Iterator<Item = BlobId>) -> Self {
        Self(blobs.collect())
    }

    fn encoded_in<'a>(&'a self, bytes: &'a [u8]) -> impl Iterator<Item = BlobId> + 'a {
        // A shard's tag is small, so an id begins with a zero byte.
        let ids = bytes.array_windows().filter(|id: &&[u8; 16]| id[0] == 0).map(|id| BlobId(*id));
        ids.filter(|blob| self.0.contains(blob))
    }

    fn mentioned_in<'a>(&'a self, bytes: &'a [u8]) -> impl Iterator<Item = BlobId> + 'a {
        let displayed = bytes.windows(32).filter(|text| text.starts_with(b"00"));
        let displayed = displayed.filter_map(|text| std::str::from_utf8(text).ok()?.parse().ok());
        self.encoded_in(bytes).chain(displayed.filter(|blob| self.0.contains(blob)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// An id is found in both its forms, with the largest tag that a cluster can have.
    #[test]
    fn mentions_are_found() {
        let tags = proto::keys_of_shards(proto::SHARDS_MAX).into_iter();
        let tag = tags.map(|key| String::from_utf8(key).unwrap().parse().unwrap()).max().unwrap();
        let blob = Blob { id: BlobId::new(tag, u128::MAX / 7), length: 3 };
        let search = MentionSearch::new([blob.id].into_iter());
        for bytes in [proto::encode(&("owner", blob)), format!(r#"{{"blob":"{}"}}"#, blob.id).into_bytes()] {
            assert_eq!(Vec::from_iter(search.mentioned_in(&bytes)), [blob.id]);
        }
        assert_eq!(search.mentioned_in(&[0; 99]).count(), 0);
    }
}
