//! Moves batches from keys into chunks, and merges small segments, so that a partition's memory stays small however long it is.
//!
//! New entries are sealed in small steps. Once the small entries fill a chunk, they are merged, so each byte is rewritten at most
//! twice. A producer's large blob is never rewritten.

use crate::config::TopicConfig;
use crate::entry::{Entry, LARGE_ENTRY_BYTES};
use crate::error::Error;
use crate::keys;
use crate::segments::{commit_with_retries, replace_entries};
use crate::state::{PartitionState, PartitionTail};
use crate::store::{BATCH_KEYS, LogStore};
use crate::topic::Partition;
use chunks::CHUNK_BYTES;

/// This much unsealed data is sealed at once.
const SEAL_BYTES: u64 = 256 << 10;

/// Less is sealed after an hour, unless a segment's keys would cost as much memory as it saves.
const SEAL_AGE_MS: u64 = 3_600_000;
const SEAL_BYTES_MIN: u64 = 4 << 10;

/// This many small segments are merged even if they do not fill a chunk.
const SMALL_SEGMENTS_MAX: usize = 64;

/// The longest time between the first and the last append of a segment. Retention removes whole segments, so it may be this late.
pub(crate) fn retention_span_ms(config: &TopicConfig) -> u64 {
    config.retention_ms().filter(|_| config.deletes()).map_or(u64::MAX, |ms| ms / 8)
}

/// The same for a segment that sealing writes. Compaction reaches it only when its last append is old enough.
fn segment_span_ms(config: &TopicConfig) -> u64 {
    let compaction_span_ms = if config.compacts() { config.max_compaction_lag_ms() / 8 } else { u64::MAX };
    retention_span_ms(config).min(compaction_span_ms).min(config.segment_ms())
}

/// Seals what is due of the entries that `state` knows of.
pub(crate) async fn seal(
    store: &LogStore,
    partition: &Partition,
    state: &mut PartitionState,
    now_ms: u64,
) -> Result<(), Error> {
    let is_due = |state: &PartitionState| {
        let is_old = now_ms.saturating_sub(state.tail.sealed_ms) >= SEAL_AGE_MS;
        state.unsealed_bytes() >= if is_old { SEAL_BYTES_MIN } else { SEAL_BYTES }
    };
    while store.chunks.is_some() && is_due(state) && seal_once(store, partition, state, now_ms).await? {}
    Ok(())
}

/// Adjacent small entries.
struct MergeCandidates {
    entries: Vec<Entry>,
    /// Whether no later entry can join them.
    is_complete: bool,
    /// Sealing is done with everything below them.
    merged_offset: u64,
}

async fn find_candidates(
    store: &LogStore,
    partition: &Partition,
    state: &PartitionState,
) -> Result<MergeCandidates, Error> {
    let mut found =
        MergeCandidates { entries: Vec::new(), is_complete: false, merged_offset: state.tail.merged_offset };
    let (span_ms, mut bytes, mut segments) = (segment_span_ms(&partition.topic.config), 0, 0);
    let mut scan = store.scan_entries(partition, found.merged_offset);
    while found.entries.len() < BATCH_KEYS
        && let Some(entry) =
            scan.next().await?.filter(|entry| entry.header.end_offset <= state.head.end_offset)
    {
        let is_large = entry.header.is_sealed && entry.bytes() >= LARGE_ENTRY_BYTES;
        if let Some(first) = found.entries.first() {
            let is_late =
                entry.header.last_appended_ms.saturating_sub(first.header.first_appended_ms) > span_ms;
            if is_large
                || is_late
                || bytes + entry.bytes() > CHUNK_BYTES as u64
                || segments >= SMALL_SEGMENTS_MAX
            {
                found.is_complete = true;
                break;
            }
        } else if is_large {
            found.merged_offset = entry.header.end_offset;
            continue;
        }
        bytes += entry.bytes();
        segments += usize::from(entry.header.is_sealed);
        found.entries.push(entry);
    }
    Ok(found)
}

/// Writes at most one segment. Returns whether the partition has changed.
async fn seal_once(
    store: &LogStore,
    partition: &Partition,
    state: &mut PartitionState,
    now_ms: u64,
) -> Result<bool, Error> {
    let MergeCandidates { entries, is_complete, merged_offset } =
        find_candidates(store, partition, state).await?;
    let Some(end_offset) = entries.last().map(|last| last.header.end_offset) else { return Ok(false) };
    let head_end_offset = state.head.end_offset;
    let advance = |merged_offset: u64, end_offset: u64| {
        move |tail: &mut PartitionTail| {
            tail.merged_offset = tail.merged_offset.max(merged_offset);
            if end_offset == head_end_offset {
                tail.sealed_ms = now_ms;
            }
        }
    };
    let update = advance(if is_complete { end_offset } else { merged_offset }, end_offset);
    let first_unsealed = entries.iter().position(|entry| !entry.header.is_sealed);
    let rewritten = match (is_complete, first_unsealed) {
        (true, None) if entries.len() == 1 => {
            return commit_with_retries(store, partition, state, store.client.transaction(), update).await;
        }
        (true, _) => &entries[..],
        (false, Some(first)) => &entries[first..],
        (false, None) => return Ok(false),
    };
    let mut batches = Vec::new();
    for (at, entry) in rewritten.iter().enumerate() {
        match store.read_intact_runs(partition, entry, &entry.header.runs).await? {
            Some(read) => batches.extend(read),
            // A damaged entry ends the segment before it, and then stays as it is.
            None if at > 0 => {
                let update = advance(entry.header.base_offset, entry.header.base_offset);
                return replace_entries(store, partition, state, &rewritten[..at], &batches, update).await;
            }
            None => {
                let update = advance(entry.header.end_offset, entry.header.end_offset);
                return mark_sealed(store, partition, state, entry, update).await;
            }
        }
    }
    replace_entries(store, partition, state, rewritten, &batches, update).await
}

/// Takes `entry` out of the work that sealing has to do, without rewriting its batches.
async fn mark_sealed(
    store: &LogStore,
    partition: &Partition,
    state: &mut PartitionState,
    entry: &Entry,
    update: impl Fn(&mut PartitionTail),
) -> Result<bool, Error> {
    let (key, mut sealed) = (keys::entry(partition, entry.header.end_offset), entry.clone());
    sealed.header.is_sealed = true;
    let transaction = store.client.transaction().when(&key, entry.unchanged).put(&key, sealed.encode());
    let update = |tail: &mut PartitionTail| {
        update(tail);
        tail.removed_unsealed_bytes += entry.unsealed_bytes();
    };
    commit_with_retries(store, partition, state, transaction, update).await
}
