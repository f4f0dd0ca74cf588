//! Replaces and removes entries. A **segment** is an entry that maintenance has written.

use crate::entry::{Backdating, Entry, EntryHeader};
use crate::error::Error;
use crate::keys;
use crate::state::{PartitionState, PartitionTail};
use crate::store::{BlobOrigin, LogStore, concatenate};
use crate::topic::Partition;
use bytes::Bytes;
use chunks::StagedBlob;
use client::Transaction;
use record_batch::RecordBatch;

/// A segment up to this size stays in its key, where it costs no more memory than a blob's record would.
const INLINE_BYTES_MAX: usize = 512;

/// How often a commit is tried while other maintenance changes the tail.
const ATTEMPTS_MAX: usize = 8;

/// A transaction that deletes `entries`, except for the key that ends at `kept_offset`, and releases their blobs.
pub(crate) async fn delete_entries(
    store: &LogStore,
    partition: &Partition,
    entries: &[Entry],
    kept_offset: Option<u64>,
) -> Result<Transaction, Error> {
    let ends = entries.iter().map(|entry| entry.header.end_offset).filter(|end| Some(*end) != kept_offset);
    let transaction =
        ends.fold(store.client.transaction(), |deleting, end| deleting.delete(keys::entry(partition, end)));
    let blobs: Vec<_> = entries.iter().filter_map(|entry| entry.header.blob).collect();
    store.release_blobs(transaction, partition.routing_key().as_bytes(), &blobs).await
}

/// Commits `transaction` together with the tail that `update` makes of the current one. Returns false if another of its
/// conditions fails, or if the tail keeps changing.
pub(crate) async fn commit_with_retries(
    store: &LogStore,
    partition: &Partition,
    state: &mut PartitionState,
    transaction: Transaction,
    update: impl Fn(&mut PartitionTail),
) -> Result<bool, Error> {
    for _ in 0..ATTEMPTS_MAX {
        let (mut tail, generation) = (state.tail.clone(), state.tail.generation);
        update(&mut tail);
        if store.commit_tail(partition, state, tail, transaction.clone()).await? {
            return Ok(true);
        }
        *state = store.state(partition).await?;
        if state.tail.generation == generation {
            break;
        }
    }
    Ok(false)
}

/// Replaces adjacent `entries` by one segment with `batches`, and applies `update` and the new sizes to the tail. Returns false if
/// somebody else has changed one of the entries. Work on other entries does not count, so sealing and compaction can overlap.
pub(crate) async fn replace_entries(
    store: &LogStore,
    partition: &Partition,
    state: &mut PartitionState,
    entries: &[Entry],
    batches: &[RecordBatch],
    update: impl Fn(&mut PartitionTail),
) -> Result<bool, Error> {
    let (Some(first), Some(last)) = (entries.first(), entries.last()) else { return Ok(false) };
    let mut header = EntryHeader {
        base_offset: first.header.base_offset,
        end_offset: last.header.end_offset,
        first_appended_ms: first.header.first_appended_ms,
        last_appended_ms: last.header.last_appended_ms,
        has_offsets: true,
        is_sealed: true,
        ..EntryHeader::default()
    };
    let mut position = 0;
    for batch in batches {
        header.index_batch(batch, batch.base_offset(), position);
        position += batch.as_bytes().len();
    }
    let pieces: Vec<_> = batches.iter().map(|batch| batch.as_bytes().clone()).collect();
    let (inline, staged) = if position <= INLINE_BYTES_MAX || store.chunks.is_none() {
        (concatenate(pieces), None)
    } else {
        (Bytes::new(), Some(store.stage_blob(partition, pieces, BlobOrigin::Maintenance).await?))
    };
    header.blob = staged.as_ref().map(StagedBlob::blob);
    let segment = Entry { header, inline, backdating: Backdating::of_segment(entries), ..Entry::default() };
    let update = |tail: &mut PartitionTail| {
        update(tail);
        tail.record_removal(entries);
        tail.rewritten_bytes += segment.bytes();
    };

    let end_offset = segment.header.end_offset;
    let transaction = delete_entries(store, partition, entries, Some(end_offset)).await?;
    let transaction = entries.iter().fold(transaction, |transaction, entry| {
        transaction.when(keys::entry(partition, entry.header.end_offset), entry.unchanged)
    });
    let transaction = transaction.put(keys::entry(partition, end_offset), segment.encode());
    let transaction = staged.iter().fold(transaction, |transaction, staged| staged.commit_in(transaction));
    let held = commit_with_retries(store, partition, state, transaction, update).await?;
    staged.filter(|_| held).into_iter().for_each(StagedBlob::committed);
    Ok(held)
}
