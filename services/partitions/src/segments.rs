//! Replaces and removes entries. A **segment** is an entry that maintenance has written.

use crate::entry::{Entry, EntryHeader};
use crate::error::Error;
use crate::keys;
use crate::state::{PartitionState, PartitionTail};
use crate::store::LogStore;
use crate::topic::Partition;
use chunks::StagedBlob;
use client::Transaction;
use record_batch::RecordBatch;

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

/// Replaces adjacent `entries`, which were read after `state`, by one segment with `batches`, and stores `tail` with the new sizes.
/// Returns false if somebody else has changed the partition's tail.
pub(crate) async fn replace_entries(
    store: &LogStore,
    partition: &Partition,
    state: &mut PartitionState,
    mut tail: PartitionTail,
    entries: &[Entry],
    batches: &[RecordBatch],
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
    let staged = if pieces.is_empty() { None } else { Some(store.stage_blob(partition, pieces).await?) };
    header.blob = staged.as_ref().map(StagedBlob::blob);
    let segment = Entry { header, ..Entry::default() };
    tail.record_removal(entries);
    tail.rewritten_bytes += segment.bytes();

    let end_offset = segment.header.end_offset;
    let transaction = delete_entries(store, partition, entries, Some(end_offset)).await?;
    let transaction = transaction.put(keys::entry(partition, end_offset), segment.encode());
    let transaction = staged.iter().fold(transaction, |transaction, staged| staged.commit_in(transaction));
    let held = store.commit_tail(partition, state, tail, transaction).await?;
    staged.filter(|_| held).into_iter().for_each(StagedBlob::committed);
    Ok(held)
}
