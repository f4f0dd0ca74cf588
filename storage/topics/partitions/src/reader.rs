//! Reads batches and records by offset and by time.

use crate::entry::{Entry, IndexedBatchRange};
use crate::error::Error;
use crate::keys;
use crate::state::{AbortedTransactionRecord, PartitionBounds};
use crate::store::{LogStore, concatenate, decode};
use crate::topic::Partition;
use bytes::Bytes;
use client::Range;
use proto::Code;
use record_batch::{Record, RecordBatch};

/// How often a page is read while maintenance overtakes the reader.
const ATTEMPTS_MAX: usize = 4;

/// Which records a reader sees.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Isolation {
    /// All that have been appended.
    ReadUncommitted,
    /// Those below the last stable offset, with the means to skip aborted ones.
    ReadCommitted,
}

impl Isolation {
    fn end_offset(self, bounds: PartitionBounds) -> u64 {
        match self {
            Self::ReadUncommitted => bounds.end_offset,
            Self::ReadCommitted => bounds.stable_offset,
        }
    }
}

/// Whole batches, as Kafka's clients read them. The first may begin below the offset that was asked for.
#[derive(Clone, Debug, Default)]
#[non_exhaustive]
pub struct FetchedBatches {
    /// The batches, back to back.
    pub batches: Bytes,
    /// Where to continue.
    pub next_offset: u64,
    /// With [`Isolation::ReadCommitted`], the aborted transactions that overlap the batches.
    pub aborted: Vec<AbortedTransaction>,
}

/// A producer's records from `first_offset` to its next marker are aborted.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct AbortedTransaction {
    /// The producer's id.
    pub producer_id: i64,
    /// The offset of the transaction's first record in the partition.
    pub first_offset: u64,
}

/// Committed records.
#[derive(Clone, Debug, Default)]
#[non_exhaustive]
pub struct RecordPage {
    /// The records with their offsets. Markers, aborted records and compaction leave gaps.
    pub records: Vec<(u64, Record)>,
    /// Where to continue.
    pub next_offset: u64,
    /// The partition's bounds before the read.
    pub bounds: PartitionBounds,
}

/// Batches, the offset after them, and the aborted transactions among them.
struct BatchPage {
    batches: Vec<RecordBatch>,
    next_offset: u64,
    aborts: Vec<AbortedTransactionRecord>,
    /// Whether a batch might be aborted, so that `aborts` had to be read.
    relies_on_aborts: bool,
}

pub(crate) fn out_of_range(offset: u64, bounds: PartitionBounds) -> Error {
    Error::OffsetOutOfRange { offset, start_offset: bounds.start_offset, end_offset: bounds.end_offset }
}

/// Whether `batch` belongs to one of these transactions.
pub(crate) fn is_aborted(batch: &RecordBatch, aborts: &[AbortedTransactionRecord]) -> bool {
    let Some(producer) = batch.producer().filter(|_| batch.is_transactional()) else { return false };
    let covers = |abort: &AbortedTransactionRecord| {
        (abort.first_offset..abort.marker_offset).contains(&batch.base_offset())
    };
    aborts.iter().any(|abort| abort.producer_id == producer.id && covers(abort))
}

/// Decodes a batch. Decompression may take a while, so it runs on another thread.
pub(crate) async fn decode_records(batch: RecordBatch) -> Result<Vec<(u64, Record)>, Error> {
    if !batch.is_compressed() {
        return Ok(batch.records()?);
    }
    let decoded = tokio::task::spawn_blocking(move || batch.records()).await;
    Ok(decoded.map_err(|error| Error::unavailable(format!("a batch was not decompressed: {error}")))??)
}

/// The aborted transactions with records between two offsets, which are at most the last stable one.
pub(crate) async fn read_aborts(
    store: &LogStore,
    partition: &Partition,
    offsets: std::ops::Range<u64>,
) -> Result<Vec<AbortedTransactionRecord>, Error> {
    let start = keys::aborted_transaction(partition, offsets.start).into();
    let range = Range { start, page_records: 128, ..Range::prefix(keys::aborted_transactions(partition)) };
    let (mut scan, mut aborts) = (store.client.scan(range), Vec::new());
    while let Some(page) = scan.next_page().await? {
        for record in page.records {
            let abort: AbortedTransactionRecord = decode(&record.key, &record.value)?;
            aborts.extend(Some(abort).filter(|abort| abort.first_offset < offsets.end));
            if abort.stable_offset >= offsets.end {
                return Ok(aborts);
            }
        }
    }
    Ok(aborts)
}

/// Reads the batches from `offset` to `end_offset`: at least one, and then as many as fit into `bytes_max`. Returns `None` if
/// the entries of `offset` are gone.
async fn read_batches(
    store: &LogStore,
    partition: &Partition,
    (mut offset, end_offset): (u64, u64),
    bytes_max: usize,
) -> Result<Option<(Vec<RecordBatch>, u64)>, Error> {
    let (mut scan, mut batches, mut bytes) = (store.scan_entries(partition, offset), Vec::new(), 0);
    while offset < end_offset {
        let Some(entry) = scan.next().await?.filter(|entry: &Entry| entry.header.base_offset <= offset)
        else {
            return Ok((!batches.is_empty()).then_some((batches, offset)));
        };
        let mut runs = entry.header.runs_from(offset);
        while let Some(first) = runs.first() {
            let left = bytes_max.saturating_sub(bytes);
            // A producer's large batch is a run of its own. Reading one that will not fit would be wasted.
            if !batches.is_empty()
                && first.base_offset >= offset
                && first.length as usize > left
                && entry.header.blob.is_some()
            {
                return Ok(Some((batches, offset)));
            }
            let fits =
                |run: &IndexedBatchRange| (run.position + run.length - first.position) as usize <= left;
            let mut count = runs.iter().take_while(|run| fits(run)).count().max(1);
            let mut read = store.read_intact_runs(partition, &entry, &runs[..count]).await?;
            if read.is_none() && count > 1 {
                count = 1;
                read = store.read_intact_runs(partition, &entry, &runs[..1]).await?;
            }
            let Some(read) = read else {
                // The first run may begin after offsets that compaction has removed.
                if !batches.is_empty() || first.base_offset >= end_offset {
                    return Ok(Some((batches, offset.max(first.base_offset).min(end_offset))));
                }
                let offsets =
                    offset..find_end_of_damage(store, partition, &entry, runs).await?.min(end_offset);
                let (topic, partition) = (partition.topic.name.clone(), partition.index);
                return Err(Error::DamagedRecords { topic, partition, offsets });
            };
            for batch in read {
                if batch.end_offset() <= offset {
                    continue;
                }
                if batch.base_offset() >= end_offset {
                    return Ok(Some((batches, end_offset)));
                }
                bytes += batch.as_bytes().len();
                if bytes > bytes_max && !batches.is_empty() {
                    return Ok(Some((batches, offset)));
                }
                offset = batch.end_offset();
                batches.push(batch);
            }
            runs = &runs[count..];
        }
        offset = entry.header.end_offset.min(end_offset);
    }
    Ok(Some((batches, offset)))
}

/// The first offset that can be read after the damaged `runs[0]`, or the end of their entry.
async fn find_end_of_damage(
    store: &LogStore,
    partition: &Partition,
    entry: &Entry,
    runs: &[IndexedBatchRange],
) -> Result<u64, Error> {
    for run in &runs[1..] {
        if store.read_intact_runs(partition, entry, &[*run]).await?.is_some() {
            return Ok(run.base_offset);
        }
    }
    Ok(entry.header.end_offset)
}

async fn read_page(
    store: &LogStore,
    partition: &Partition,
    mut bounds: PartitionBounds,
    offset: u64,
    bytes_max: usize,
    isolation: Isolation,
) -> Result<BatchPage, Error> {
    for _ in 0..ATTEMPTS_MAX {
        let page = read_page_once(store, partition, bounds, offset, bytes_max, isolation).await?;
        if !page.relies_on_aborts {
            return Ok(page);
        }
        // Maintenance may have deleted the record of an aborted transaction after its batches were read. They would
        // then pass as committed.
        let current = store.state(partition).await?.bounds();
        if offset < current.start_offset {
            return Err(out_of_range(offset, current));
        }
        let removals = current.abort_removals;
        if current.clean_offset <= offset.max(bounds.clean_offset)
            && (removals == bounds.abort_removals || removals.end_offset <= offset)
        {
            return Ok(page);
        }
        (bounds.clean_offset, bounds.abort_removals) = (current.clean_offset, removals);
    }
    Err(Error::unavailable("maintenance keeps changing the partition"))
}

async fn read_page_once(
    store: &LogStore,
    partition: &Partition,
    bounds: PartitionBounds,
    offset: u64,
    bytes_max: usize,
    isolation: Isolation,
) -> Result<BatchPage, Error> {
    if !(bounds.start_offset..=bounds.end_offset).contains(&offset) {
        return Err(out_of_range(offset, bounds));
    }
    let offsets = (offset, isolation.end_offset(bounds));
    let read = match read_batches(store, partition, offsets, bytes_max).await {
        // Maintenance may have replaced the entry, and its blob may have been collected.
        Err(Error::Store(error)) if error.code == Code::Internal => {
            read_batches(store, partition, offsets, bytes_max).await?
        }
        read => read?,
    };
    let Some((batches, next_offset)) = read else {
        return Err(out_of_range(offset, store.state(partition).await?.bounds()));
    };
    let mut aborts = Vec::new();
    let may_be_aborted =
        offset < bounds.aborts_end_offset && batches.iter().any(RecordBatch::is_transactional);
    let relies_on_aborts = isolation == Isolation::ReadCommitted && may_be_aborted;
    if relies_on_aborts {
        aborts = read_aborts(store, partition, offset..next_offset).await?;
    }
    Ok(BatchPage { batches, next_offset, aborts, relies_on_aborts })
}

pub(crate) async fn fetch(
    store: &LogStore,
    partition: &Partition,
    bounds: PartitionBounds,
    offset: u64,
    bytes_max: usize,
    isolation: Isolation,
) -> Result<FetchedBatches, Error> {
    let page = read_page(store, partition, bounds, offset, bytes_max, isolation).await?;
    let aborted = |abort: &AbortedTransactionRecord| AbortedTransaction {
        producer_id: abort.producer_id,
        first_offset: abort.first_offset,
    };
    Ok(FetchedBatches {
        batches: concatenate(page.batches.iter().map(|batch| batch.as_bytes().clone()).collect()),
        next_offset: page.next_offset,
        aborted: page.aborts.iter().map(aborted).collect(),
    })
}

pub(crate) async fn read_records(
    store: &LogStore,
    partition: &Partition,
    offset: u64,
    records_max: usize,
    bytes_max: usize,
) -> Result<RecordPage, Error> {
    let bounds = store.state(partition).await?.bounds();
    // A reader of a few records should not pay for a full page.
    let stored_bytes_max = bytes_max.min(records_max.saturating_mul(16 << 10));
    let page =
        read_page(store, partition, bounds, offset, stored_bytes_max, Isolation::ReadCommitted).await?;
    let (mut records, mut bytes) = (Vec::new(), 0);
    for batch in
        page.batches.into_iter().filter(|batch| !batch.is_control() && !is_aborted(batch, &page.aborts))
    {
        let is_compressed = batch.is_compressed();
        for (at, mut record) in decode_records(batch).await?.into_iter().filter(|(at, _)| *at >= offset) {
            bytes += record.memory_bytes();
            if records.len() >= records_max || (bytes > bytes_max && !records.is_empty()) {
                return Ok(RecordPage { records, next_offset: at, bounds });
            }
            if is_compressed {
                record.detach();
            }
            records.push((at, record));
        }
    }
    Ok(RecordPage { records, next_offset: page.next_offset, bounds })
}

/// The first record whose timestamp is at least `timestamp_ms`, as its offset and timestamp. If that record may be lost, the
/// result is the start of the damage, so that the reader learns of it.
pub(crate) async fn offset_for_time(
    store: &LogStore,
    partition: &Partition,
    timestamp_ms: i64,
    isolation: Isolation,
) -> Result<Option<(u64, i64)>, Error> {
    let bounds = store.state(partition).await?.bounds();
    let offsets = bounds.start_offset..isolation.end_offset(bounds);
    let mut scan = store.scan_entries(partition, offsets.start);
    while let Some(entry) = scan.next().await?.filter(|entry| entry.header.base_offset < offsets.end) {
        for run in
            entry.header.runs_from(offsets.start).iter().filter(|run| run.max_timestamp_ms >= timestamp_ms)
        {
            let Some(batches) = store.read_intact_runs(partition, &entry, &[*run]).await? else {
                let offset = run.base_offset.max(offsets.start);
                return Ok(offsets.contains(&offset).then_some((offset, run.max_timestamp_ms)));
            };
            for batch in batches
                .into_iter()
                .filter(|batch| !batch.is_control() && batch.max_timestamp_ms() >= timestamp_ms)
            {
                let records = decode_records(batch).await?.into_iter();
                let mut times = records.map(|(offset, record)| (offset, record.timestamp_ms));
                if let Some(found) =
                    times.find(|(offset, at_ms)| offsets.contains(offset) && *at_ms >= timestamp_ms)
                {
                    return Ok(Some(found));
                }
            }
        }
    }
    Ok(None)
}
