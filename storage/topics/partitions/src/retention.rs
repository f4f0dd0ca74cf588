//! Removes a partition's oldest entries. It writes no chunk, so it also works on a full disk.

use crate::entry::Entry;
use crate::error::Error;
use crate::keys;
use crate::reader::out_of_range;
use crate::segments::delete_entries;
use crate::state::{AbortedTransactionRecord, PartitionState};
use crate::store::{BATCH_KEYS, LogStore, decode};
use crate::topic::{Partition, Topic};
use client::{ClusterTime, Range, Transaction};
use service_host::PauseCheck;

/// How often a new start is tried while maintenance changes the tail.
const ATTEMPTS_MAX: usize = 32;

/// How long after its append a record stays however old its timestamp is, unless `retention.ms` is shorter. It is the interval of Kafka's
/// retention checks, in which consumers that keep up can read what a producer replays.
const APPEND_GRACE_MS: u64 = 300_000;

/// The cluster time at which `entry` reaches the age `retention_ms`.
fn expiry_ms(topic: &Topic, entry: &Entry, retention_ms: u64) -> u64 {
    let backdated_ms = if topic.retains_by_timestamp() { entry.backdating.ms } else { 0 };
    let kept_ms = retention_ms.saturating_sub(backdated_ms).max(retention_ms.min(APPEND_GRACE_MS));
    entry.header.last_appended_ms.saturating_add(kept_ms)
}

/// Removes the entries that are below the start, too old, or beyond the size limit. Open transactions are kept.
pub(crate) async fn enforce_retention(
    store: &LogStore,
    partition: &Partition,
    state: &mut PartitionState,
    time: ClusterTime,
    check: PauseCheck<'_>,
) -> Result<(), Error> {
    let config = &partition.topic.config;
    let has_limits = config.deletes() && !check.is_paused();
    let (age_ms_max, bytes_max) =
        if has_limits { (config.retention_ms(), config.retention_bytes()) } else { (None, None) };
    let mut has_removed = false;
    while state.bounds().bytes > 0 {
        let (bounds, mut tail) = (state.bounds(), state.tail.clone());
        let (mut scan, mut expired, mut bytes) = (store.scan_entries(partition, 0), Vec::new(), bounds.bytes);
        while expired.len() < BATCH_KEYS
            && let Some(entry) =
                scan.next().await?.filter(|entry| entry.header.end_offset <= bounds.stable_offset)
        {
            bytes = bytes.saturating_sub(entry.bytes());
            let is_old =
                age_ms_max.is_some_and(|age_ms| time.has_passed(expiry_ms(&partition.topic, &entry, age_ms)));
            // As in Kafka, at least `retention.bytes` remain.
            if !(is_old
                || bytes_max.is_some_and(|max| bytes >= max)
                || entry.header.end_offset <= bounds.start_offset)
            {
                break;
            }
            tail.start_offset = tail.start_offset.max(entry.header.end_offset);
            expired.push(entry);
        }
        let moves_start = tail.start_offset > bounds.start_offset;
        if expired.is_empty() || (moves_start && !check.may_act().await) {
            break;
        }
        tail.record_removal(&expired);
        let expired_bytes = expired.iter().map(Entry::bytes).sum();
        tail.compaction.clean_bytes = tail.compaction.clean_bytes.saturating_sub(expired_bytes);
        let transaction = delete_entries(store, partition, &expired, None).await?;
        if !store.commit_tail(partition, state, tail, transaction).await? {
            break;
        }
        has_removed = true;
    }
    if has_removed && state.head.aborts_end_offset > 0 {
        forget_aborts(store, partition, state.tail.start_offset).await?;
    }
    Ok(())
}

/// Deletes the records of the aborted transactions that ended below `offset`.
pub(crate) async fn forget_aborts(store: &LogStore, partition: &Partition, offset: u64) -> Result<(), Error> {
    let range =
        Range { page_records: BATCH_KEYS as u32, ..Range::prefix(keys::aborted_transactions(partition)) };
    let mut scan = store.client.scan(range);
    while let Some(page) = scan.next_page().await? {
        let mut ended = Vec::new();
        for record in &page.records {
            if decode::<AbortedTransactionRecord>(&record.key, &record.value)?.marker_offset < offset {
                ended.push(&record.key);
            }
        }
        if !ended.is_empty() {
            ended.iter().fold(store.client.transaction(), Transaction::delete).commit().await?;
        }
        if ended.len() < page.records.len() {
            break;
        }
    }
    Ok(())
}

/// Moves the start to `offset`, unless it is beyond. Returns the start. Retention removes the entries below it later.
pub(crate) async fn advance_start(
    store: &LogStore,
    partition: &Partition,
    offset: u64,
    transaction: Transaction,
) -> Result<u64, Error> {
    let mut tried_generation = None;
    for _ in 0..ATTEMPTS_MAX {
        let mut state = store.state(partition).await?;
        if tried_generation.replace(state.tail.generation) == Some(state.tail.generation) {
            // The tail is unchanged, so a condition of `transaction` has failed.
            return Err(Error::ConditionFailed);
        }
        if offset > state.head.end_offset {
            return Err(out_of_range(offset, state.bounds()));
        }
        let mut tail = state.tail.clone();
        tail.start_offset = offset;
        if offset <= state.tail.start_offset
            || store.commit_tail(partition, &mut state, tail, transaction.clone()).await?
        {
            return Ok(state.tail.start_offset);
        }
    }
    Err(Error::unavailable("others keep changing the start of the partition"))
}
