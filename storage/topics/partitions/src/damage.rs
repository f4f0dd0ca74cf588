//! Gives up the records of lost chunks. Their offsets stay taken, so readers find a gap as they do after compaction.

use crate::entry::{Entry, IndexedBatchRange};
use crate::error::Error;
use crate::keys;
use crate::reader::read_aborts;
use crate::segments::{delete_entries, replace_entries};
use crate::state::{PartitionState, PartitionTail};
use crate::store::LogStore;
use crate::topic::Partition;
use bytes::BytesMut;
use client::{Record, WritePrecondition};
use record_batch::{Producer, RecordBatch};
use std::collections::BTreeMap;
use std::ops::Range;

/// The producer of the marker that ends a gap. No client has this id.
const GAP_PRODUCER: Producer = Producer { id: 0, epoch: 0 };

/// Rewrites the entry in `record` without the runs that overlap the `lost` bytes of its blob, unless it has changed.
pub(crate) async fn give_up(store: &LogStore, record: &Record, lost: &[Range<u64>]) -> Result<(), Error> {
    let Some(partition) = keys::parse_entry(&record.key) else { return Ok(()) };
    let unchanged = WritePrecondition::Exactly { version: record.version, revision: record.revision };
    let entries = [Entry { unchanged, ..Entry::decode(&record.key, &record.value)? }];
    let mut state = match store.state(&partition).await {
        Err(Error::UnknownTopic(_)) => {
            let deletion = delete_entries(store, &partition, &entries, None).await?;
            deletion.when(&record.key, unchanged).commit().await?;
            return Ok(());
        }
        state => state?,
    };
    let is_current = async || {
        let stored = store.client.get(&record.key).await?;
        Ok::<_, Error>(stored.is_some_and(|stored| stored.bytes == record.value))
    };
    if !is_current().await? {
        return Ok(());
    }
    let batches = salvage(store, &partition, &state, &entries[0], lost).await?;
    let update = |tail: &mut PartitionTail| {
        if entries[0].header.end_offset <= tail.compaction.clean_offset {
            tail.compaction.clean_bytes = tail.compaction.clean_bytes.saturating_sub(entries[0].bytes());
        }
    };
    if !replace_entries(store, &partition, &mut state, &entries, &batches, update).await?
        && is_current().await?
    {
        return Err(Error::unavailable("others keep changing the partition"));
    }
    Ok(())
}

/// The batches of the intact runs, and the markers that stand for the others.
async fn salvage(
    store: &LogStore,
    partition: &Partition,
    state: &PartitionState,
    entry: &Entry,
    lost: &[Range<u64>],
) -> Result<Vec<RecordBatch>, Error> {
    let is_intact = |run: &&IndexedBatchRange| {
        let (start, end) = (u64::from(run.position), u64::from(run.position + run.length));
        !lost.iter().any(|lost| lost.start < end && start < lost.end)
    };
    // By end offset.
    let mut batches = BTreeMap::new();
    for run in entry.header.runs.iter().filter(is_intact) {
        let intact = store.read_runs(entry, &[*run]).await?;
        batches.extend(intact.into_iter().map(|batch| (batch.end_offset(), batch)));
    }
    let (offsets, timestamp_ms) = (entry.header.offsets(), entry.header.max_timestamp_ms());
    let mut add_marker = |producer, commit, offset: u64| {
        let mut stored = BytesMut::new();
        RecordBatch::marker(producer, commit, timestamp_ms).write_at(offset, &mut stored);
        for marker in RecordBatch::split(stored.freeze()) {
            batches.entry(offset + 1).or_insert(marker?);
        }
        Ok::<_, Error>(())
    };
    // Kafka's consumers skip an aborted producer's batches until they see its marker. Without it, they would skip committed ones.
    if state.head.aborts_end_offset > offsets.start {
        let aborts = read_aborts(store, partition, offsets.clone()).await?;
        for abort in aborts.iter().filter(|abort| offsets.contains(&abort.marker_offset)) {
            add_marker(Producer { id: abort.producer_id, epoch: 0 }, false, abort.marker_offset)?;
        }
    }
    // They also advance only by the batches that they receive, and must reach the end of a partition that ends in the gap.
    add_marker(GAP_PRODUCER, true, offsets.end - 1)?;
    Ok(batches.into_values().collect())
}
