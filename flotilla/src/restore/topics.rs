//! Restores the partitioned log after its chunks and before all other keys. The nodes' background tasks keep running, so each
//! [step](RestoreStep) is complete before the next gives them a reason to act on it. The checkpoint counts the finished steps:
//! to repeat one later would bring back keys that those tasks have deleted since.
//!
//! Inboxes come last. The nodes empty them at once, so their entries are written in order and exactly once, in the same
//! transactions as their count.

use super::checkpoint::{RestoreCounter, RestoreOwnershipClaim};
use super::files::{PUT_BATCH_BYTES_MAX, PUT_BATCH_KEYS_MAX, put_matching_keys};
use super::node_keys::NodeKeyFilter;
use crate::backup::{self, BackupEntryOrTombstone, KeyOrSequenceValue, SortedEntrySource, StoredBackup};
use crate::backup::{KAFKA_SPACE, LOG_SPACE};
use client::WritePrecondition;
use client::log::{InboxKey, SPACE as OFFSETS_SPACE};
use kvserver::service::SpaceJson;
use service_cli::Failure;
use tokio::task::coop::consume_budget;

/// The prefixes of existing and deleted topics in [`LOG_SPACE`], whose layout is a stored format of `service-partitions`.
const CATALOG: [&[u8]; 2] = [b"topic/", b"purge/"];

/// The prefix of running transactions' deadlines in [`KAFKA_SPACE`], whose layout is a stored format of `service-kafka`.
const TRANSACTION_DEADLINES: &[u8] = b"transaction-deadlines/";

/// The space of pub/sub, which has the settings of persistent topics and the positions of their groups.
pub(super) const PUBSUB_SPACE: &str = "pubsub";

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

/// A warning if a restore writes only one of the log and [`PUBSUB_SPACE`], although the `backup` has both. Pub/sub forgets the
/// settings and positions of topics that the log lacks.
pub(super) fn describe_pubsub_order(
    backup: &[SpaceJson],
    writes_log: bool,
    writes_pubsub: bool,
) -> Option<&'static str> {
    backup::find_space_id(backup, LOG_SPACE).and(backup::find_space_id(backup, PUBSUB_SPACE))?;
    match (writes_log, writes_pubsub) {
        (true, false) => Some(
            "the settings and positions of persistent pub/sub topics are not included: restore --space pubsub afterwards",
        ),
        (false, true) => Some(
            "pub/sub forgets the settings and positions of persistent topics that the cluster lacks: restore --space \
             flotilla-log before or with --space pubsub",
        ),
        (true, true) | (false, false) => None,
    }
}

/// Restores the log's spaces from the checkpoint on, subject to `expect`.
pub(super) async fn restore_topics(
    chain: &[StoredBackup],
    own: &NodeKeyFilter,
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
        put_matching_keys(chain, run, expect, |space, key, _| {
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
        if !batch.is_empty() && (batch.len() == PUT_BATCH_KEYS_MAX || bytes + size > PUT_BATCH_BYTES_MAX) {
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

#[cfg(test)]
mod tests {
    use super::*;

    /// Only a restore that separates pub/sub from its log is warned, and it is told what to restore.
    #[test]
    fn pubsub_belongs_with_the_log() {
        let backup =
            [PUBSUB_SPACE, LOG_SPACE].map(|name| SpaceJson { name: name.into(), ..SpaceJson::default() });
        assert!(describe_pubsub_order(&backup, true, false).unwrap().contains("--space pubsub afterwards"));
        assert!(describe_pubsub_order(&backup, false, true).unwrap().contains("--space flotilla-log before"));
        assert_eq!(describe_pubsub_order(&backup, true, true), None);
        assert_eq!(describe_pubsub_order(&backup, false, false), None);
        assert_eq!(describe_pubsub_order(&backup[..1], false, true), None);
    }
}
