//! Committed offsets in the store. They are in the open space of [`client::log`], so Rust programs commit them too, and a group
//! may have offsets without a record.

use super::store::{GroupFence, space_client, store_failure};
use crate::broker::Broker;
use crate::error_code::ErrorCode;
use crate::response_memory::ResponseMemory;
use client::log::{CommittedOffset, OFFSETS_PREFIX, OffsetKey, SPACE, group_offsets_prefix, offset_key};
use client::{Bytes, Client, Error, Range, Transaction};
use common::btree::CollectBTree;
use futures_util::future::try_join_all;
use service_host::Host;
use service_partitions::GroupCharge;
use service_recipes::missing_space_as_empty;
use std::collections::{BTreeMap, BTreeSet};

/// The most offsets in one request to the store, which allows 1,024 conditions and as many actions.
const BATCH_OFFSETS_MAX: usize = 1000;

/// The most bytes of keys and values in one transaction, which allows 1.5 MiB.
const BATCH_BYTES_MAX: usize = 512 << 10;

/// An offset as a scan found it.
pub(super) struct StoredOffset {
    pub key: OffsetKey,
    value: Bytes,
}

impl StoredOffset {
    /// `None` if a program has written something else to the key.
    pub(super) fn decode(&self) -> Option<CommittedOffset> {
        CommittedOffset::decode(&self.value).ok()
    }

    pub(super) fn to_deletion(&self) -> OffsetChange {
        OffsetChange::DeleteIfUnchanged(
            offset_key(&self.key.group, &self.key.topic, self.key.partition),
            self.value.clone(),
        )
    }
}

/// A write to an offset's key.
pub(super) enum OffsetChange {
    Put(String, Vec<u8>),
    Delete(String),
    DeleteIfUnchanged(String, Bytes),
}

impl OffsetChange {
    fn bytes(&self) -> usize {
        match self {
            Self::Put(key, value) => key.len() + value.len(),
            Self::Delete(key) => key.len(),
            Self::DeleteIfUnchanged(key, value) => 2 * key.len() + value.len(),
        }
    }

    fn committed_topic(&self) -> Option<String> {
        if matches!(self, Self::Put(..)) { self.topic() } else { None }
    }

    fn topic(&self) -> Option<String> {
        let (Self::Put(key, _) | Self::Delete(key) | Self::DeleteIfUnchanged(key, _)) = self;
        Some(OffsetKey::parse(key.as_bytes())?.topic)
    }

    fn add_to(&self, transaction: Transaction) -> Transaction {
        match self {
            Self::Put(key, value) => transaction.put(key, value),
            Self::Delete(key) => transaction.delete(key),
            Self::DeleteIfUnchanged(key, value) => transaction.when_value(key, value).delete(key),
        }
    }
}

/// Reads and writes committed offsets. Only a write creates their space.
pub(super) struct OffsetStore {
    reader: Client,
    writer: Client,
}

impl OffsetStore {
    pub(super) fn of(host: &Host) -> Self {
        Self { reader: space_client(host.client(), SPACE), writer: space_client(&host.space(), SPACE) }
    }

    /// The group's offsets in these partitions of a topic, in their order.
    pub(super) async fn read(
        &self,
        group_id: &str,
        topic: &str,
        partitions: &[u32],
    ) -> Result<Vec<Option<CommittedOffset>>, Error> {
        let mut offsets = Vec::new();
        for batch in partitions.chunks(BATCH_OFFSETS_MAX) {
            let reads: Vec<_> =
                batch.iter().map(|index| self.read_one(offset_key(group_id, topic, *index))).collect();
            offsets.extend(try_join_all(reads).await?);
        }
        Ok(offsets)
    }

    async fn read_one(&self, key: String) -> Result<Option<CommittedOffset>, Error> {
        let value = missing_space_as_empty(self.reader.get(key).await)?;
        Ok(value.and_then(|value| CommittedOffset::decode(&value.bytes).ok()))
    }

    /// All offsets of a group, also those of topics that have been deleted.
    pub(super) async fn read_all(
        &self,
        group_id: &str,
        memory: &ResponseMemory,
    ) -> Result<Vec<StoredOffset>, ErrorCode> {
        let parse = |record: client::Record| {
            Some(StoredOffset { key: OffsetKey::parse(&record.key)?, value: record.value })
        };
        let (mut scan, mut offsets) =
            (self.reader.scan(Range::prefix(group_offsets_prefix(group_id))), Vec::new());
        while let Some(page) = missing_space_as_empty(scan.next_page().await).map_err(store_failure)? {
            let bytes: usize = page
                .records
                .iter()
                .map(|record| size_of::<StoredOffset>() + 2 * record.key.len() + record.value.len())
                .sum();
            memory.reserve(bytes).await.map_err(|_| ErrorCode::CoordinatorLoadInProgress)?;
            offsets.extend(page.records.into_iter().filter_map(parse));
        }
        Ok(offsets)
    }

    /// The groups that have an offset for which `is_wanted` holds.
    pub(super) async fn group_ids(
        &self,
        is_wanted: impl Fn(&OffsetKey) -> bool,
    ) -> Result<BTreeSet<String>, Error> {
        let (mut scan, mut group_ids) = (self.reader.scan(Range::prefix(OFFSETS_PREFIX)), BTreeSet::new());
        while let Some(page) = missing_space_as_empty(scan.next_page().await)? {
            let keys = page.records.iter().filter_map(|record| OffsetKey::parse(&record.key));
            group_ids.extend(keys.filter(&is_wanted).map(|key| key.group));
        }
        Ok(group_ids)
    }

    /// Applies changes to distinct keys while `fence` holds and the `charges` of the committed topics are unchanged. They are atomic
    /// if they fit one transaction. Returns false if a condition failed, in which case earlier transactions have taken effect.
    pub(super) async fn write_charged(
        &self,
        fence: &GroupFence,
        charges: &BTreeMap<String, GroupCharge>,
        changes: &[OffsetChange],
    ) -> Result<bool, Error> {
        if !fence.is_stored() {
            // A transaction creates only its client's space. This read creates the one of the fence's condition.
            self.writer.space(crate::SPACE).get(OFFSETS_PREFIX).await?;
        }
        for batch in batches(changes) {
            let mut transaction = fence.guard(self.writer.transaction());
            for topic in batch.iter().filter_map(OffsetChange::committed_topic).collect_set() {
                transaction = charges[&topic].guard(transaction);
            }
            let transaction = transaction.space(SPACE);
            let transaction =
                batch.iter().fold(transaction, |transaction, change| change.add_to(transaction));
            if !transaction.commit().await?.held {
                return Ok(false);
            }
        }
        Ok(true)
    }
}

/// Applies `deletions` as [`OffsetStore::write_charged`] does, then releases the group's charge in each topic that they leave empty.
pub(super) async fn delete_offsets(
    broker: &Broker,
    fence: &GroupFence,
    group_id: &str,
    deletions: &[OffsetChange],
) -> Result<bool, ErrorCode> {
    let store = OffsetStore::of(&broker.host);
    if !store.write_charged(fence, &BTreeMap::new(), deletions).await.map_err(store_failure)? {
        return Ok(false);
    }
    let topics = deletions.iter().filter_map(OffsetChange::topic).collect_set();
    for topic in topics {
        broker.log.groups().release_if_empty(&topic, group_id).await;
    }
    Ok(true)
}

fn batches(mut changes: &[OffsetChange]) -> Vec<&[OffsetChange]> {
    let mut batches = Vec::new();
    while !changes.is_empty() {
        let mut bytes = 0;
        let fits = |change: &&OffsetChange| {
            bytes += change.bytes();
            bytes <= BATCH_BYTES_MAX
        };
        let (batch, rest) =
            changes.split_at(changes.iter().take(BATCH_OFFSETS_MAX).take_while(fits).count().max(1));
        batches.push(batch);
        changes = rest;
    }
    batches
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A batch ends at either limit of a transaction.
    #[test]
    fn batches_fit_a_transaction() {
        let lengths = |count, bytes| {
            let changes: Vec<_> =
                (0..count).map(|_| OffsetChange::Put(String::new(), vec![0; bytes])).collect();
            batches(&changes).iter().map(|batch| batch.len()).collect::<Vec<_>>()
        };
        assert_eq!(lengths(2500, 100), [1000, 1000, 500]);
        assert_eq!(lengths(300, 4096), [128, 128, 44]);
        assert_eq!(lengths(2, 1 << 20), [1, 1]);
    }
}
