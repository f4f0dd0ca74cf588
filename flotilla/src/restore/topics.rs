//! Restores the partitioned log after its chunks and before all other keys. The nodes' background tasks keep running, so each
//! [step](RestoreStep) is complete before the next gives them a reason to act on it. The checkpoint counts the finished steps:
//! to repeat one later would bring back keys that those tasks have deleted since.
//!
//! Inboxes come last. The nodes empty them at once, so their entries are written in order and exactly once, in the same
//! transactions as their count.

use super::checkpoint::{RestoreCounter, RestoreOwnershipClaim};
use super::files::put_matching_keys;
use super::node_keys::NodeKeyFilter;
use crate::backup::{self, BackupEntryOrTombstone, KeyOrSequenceValue, SortedEntrySource, StoredBackup};
use crate::backup::{KAFKA_SPACE, LOG_SPACE};
use client::log::{InboxKey, SPACE as OFFSETS_SPACE};
use client::{Client, WritePrecondition};
use service_cli::Failure;
use tokio::task::coop::consume_budget;

/// The prefixes of existing and deleted topics in [`LOG_SPACE`], whose layout is a stored format of `service-partitions`.
const CATALOG: [&[u8]; 2] = [b"topic/", b"purge/"];

/// The prefix of running transactions' deadlines in [`KAFKA_SPACE`], whose layout is a stored format of `service-kafka`.
const TRANSACTION_DEADLINES: &[u8] = b"transaction-deadlines/";

/// The limits of one transaction of inbox entries, which one entry may exceed.
const BATCH_ENTRIES_MAX: usize = 200;
const BATCH_BYTES_MAX: usize = 512 << 10;

/// The keys that are restored together, in the order of their restore.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum RestoreStep {
    /// Heads, tails, entries and producers. Nothing reads them before their topic is listed.
    Partitions,
    /// Starts retention, sealing, compaction, and the purge of deleted topics.
    Catalog,
    /// Committed offsets, groups and transactions, which refer to topics.
    Consumers,
    /// Starts the abort of transactions whose producers are gone.
    TransactionDeadlines,
    Inboxes,
}

impl RestoreStep {
    /// `None` for a key that is not the log's.
    fn of_key(space: &str, key: &[u8]) -> Option<Self> {
        Some(match space {
            LOG_SPACE if CATALOG.iter().any(|prefix| key.starts_with(prefix)) => Self::Catalog,
            LOG_SPACE => Self::Partitions,
            KAFKA_SPACE if key.starts_with(TRANSACTION_DEADLINES) => Self::TransactionDeadlines,
            OFFSETS_SPACE if InboxKey::parse(key).is_some() => Self::Inboxes,
            KAFKA_SPACE | OFFSETS_SPACE => Self::Consumers,
            _ => return None,
        })
    }
}

/// Whether this module restores a key, if the backup has topics.
pub(super) fn is_restored_separately(space: &str, key: &[u8]) -> bool {
    RestoreStep::of_key(space, key).is_some()
}

/// Restores the log's spaces from the checkpoint on, subject to `expect`.
pub(super) async fn restore_topics(
    chain: &[StoredBackup],
    (client, own): (&Client, &NodeKeyFilter),
    expect: WritePrecondition,
    run: &RestoreOwnershipClaim,
) -> Result<(), Failure> {
    use RestoreStep::{Catalog, Consumers, Partitions, TransactionDeadlines};
    let finished = run.read_count(RestoreCounter::TopicSteps).await?.unwrap_or(0);
    for (number, step) in (1..).zip([Partitions, Catalog, Consumers, TransactionDeadlines]) {
        if number <= finished {
            continue;
        }
        // To replace a key that names a blob would leak that blob.
        let expect = if step == Consumers { expect } else { WritePrecondition::Absent };
        put_matching_keys(chain, client, expect, |space, key, _| {
            RestoreStep::of_key(space, key) == Some(step) && !own.is_node_key(space, key)
        })
        .await?;
        run.save_count(RestoreCounter::TopicSteps, number).await?;
    }
    put_inbox_entries(chain, run).await
}

async fn put_inbox_entries(chain: &[StoredBackup], run: &RestoreOwnershipClaim) -> Result<(), Failure> {
    let Some(space) = backup::find_space_id(&chain[0].manifest.spaces, OFFSETS_SPACE) else { return Ok(()) };
    let restored = run.read_count(RestoreCounter::InboxEntries).await?.unwrap_or(0);
    let (mut entries, mut batch, mut bytes, mut count) = (backup::merge_chain(chain)?, Vec::new(), 0, 0);
    while let Some(BackupEntryOrTombstone { place, held }) = entries.next()? {
        consume_budget().await;
        let Some(KeyOrSequenceValue::Key { value, .. }) = held.filter(|_| place.space == space) else {
            continue;
        };
        if RestoreStep::of_key(OFFSETS_SPACE, &place.key) != Some(RestoreStep::Inboxes) {
            continue;
        }
        let size = place.key.len() + value.len();
        if !batch.is_empty() && (batch.len() == BATCH_ENTRIES_MAX || bytes + size > BATCH_BYTES_MAX) {
            run.put_counted(
                OFFSETS_SPACE,
                &std::mem::take(&mut batch),
                (RestoreCounter::InboxEntries, count),
            )
            .await?;
            bytes = 0;
        }
        count += 1;
        if count > restored {
            batch.push((place.key, value));
            bytes += size;
        }
    }
    if batch.is_empty() {
        return Ok(());
    }
    run.put_counted(OFFSETS_SPACE, &batch, (RestoreCounter::InboxEntries, count)).await
}
