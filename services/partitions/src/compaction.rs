//! Compaction keeps the last record of each key, for topics with `cleanup.policy=compact`. Offsets do not change.
//!
//! As in Kafka, a partition has a **clean** part, in which no key repeats, followed by a **dirty** part. A pass indexes the keys
//! of the dirty part, and then rewrites both parts from the start, a segment at a time. It runs once the dirty part has its share
//! of the bytes, so the work is proportional to what is appended.
//!
//! Each segment is one commit, and a pass stops at the first that fails. A tombstone therefore gets its horizon only after the
//! older records of its key are gone, whichever nodes compact the partition and wherever they die.

use crate::compaction_filter::{CompactionFilter, FilteredBatches};
use crate::config::TopicConfig;
use crate::entry::{Entry, LARGE_ENTRY_BYTES};
use crate::error::Error;
use crate::reader::read_aborts;
use crate::retention::forget_aborts;
use crate::sealing::retention_span_ms;
use crate::segments::{commit_with_retries, replace_entries};
use crate::state::{CompactionProgress, PartitionState, PartitionTail};
use crate::store::{BATCH_KEYS, LogStore};
use crate::topic::Partition;
use chunks::CHUNK_BYTES;
use client::ClusterTime;
use record_batch::{BatchError, RecordBatch};

/// The keys that one pass indexes, in 25 MiB. The rest of the dirty part is left to the next pass.
const KEYS_MAX: usize = 800_000;

/// A consumer that is less than this far behind sees every record. In Kafka, the active segment has that effect.
const HEAD_AGE_MS: u64 = 60_000;

/// Less than this, if it is not compressed, is not worth another thread.
const BLOCKING_BYTES_MIN: usize = 64 << 10;

/// The largest segment of a log without chunks, where it is a value.
const INLINE_SEGMENT_BYTES_MAX: u64 = 128 << 10;

/// Makes a pass if one is due. `time` must have been taken before the topic's settings were read.
pub(crate) async fn compact(store: &LogStore, partition: &Partition, time: ClusterTime) -> Result<(), Error> {
    if !partition.topic.config.compacts() {
        return Ok(());
    }
    let state = store.state(partition).await?;
    let Some(limit) = find_limit(store, partition, &state, time).await? else { return Ok(()) };
    let start_offset = state.tail.start_offset;
    let clean = start_offset..state.tail.compaction.clean_offset.max(start_offset);
    let mut aborts = Vec::new();
    if state.head.aborts_end_offset > start_offset {
        aborts = read_aborts(store, partition, start_offset..limit).await?;
    }
    let filter = CompactionFilter::new(clean, &aborts, KEYS_MAX, time.earliest_ms().cast_signed());
    let filter = index_dirty_part(store, partition, filter, limit).await?;
    let end_offset = filter.end_offset();
    let mut writer = SegmentWriter { store, partition, state, pending: PendingSegment::default() };
    if let Some(progress) = writer.rewrite(filter).await?
        && writer.record_progress(progress).await?
        && !aborts.is_empty()
    {
        forget_aborts(store, partition, end_offset).await?;
    }
    Ok(())
}

/// How old a record must be for compaction to reach it.
fn minimum_age_ms(config: &TopicConfig) -> u64 {
    HEAD_AGE_MS
        .min(config.segment_ms())
        .min(config.max_compaction_lag_ms())
        .max(config.min_compaction_lag_ms())
}

/// The offset up to which a pass may compact, if one is due.
async fn find_limit(
    store: &LogStore,
    partition: &Partition,
    state: &PartitionState,
    time: ClusterTime,
) -> Result<Option<u64>, Error> {
    let (config, bounds, progress) = (&partition.topic.config, state.bounds(), state.tail.compaction);
    let is_older = |appended_ms: u64, age_ms| time.has_passed(appended_ms.saturating_add(age_ms));
    let is_dirty_enough = |dirty_bytes: u64| {
        let bytes = dirty_bytes + progress.clean_bytes;
        dirty_bytes > 0 && dirty_bytes as f64 >= config.min_cleanable_dirty_ratio() * bytes as f64
    };
    let mut is_due = progress.is_unfinished || progress.next_horizon_ms.is_some_and(|ms| time.has_passed(ms));
    // This spares most partitions the scan of all their dirty entries.
    let may_be_dirty_enough = is_dirty_enough(bounds.bytes.saturating_sub(progress.clean_bytes));
    let (mut limit, mut dirty_bytes) = (progress.clean_offset.max(bounds.start_offset), 0);
    let mut scan = store.scan_entries(partition, limit);
    while limit < bounds.stable_offset
        && let Some(entry) = scan.next().await?
        && entry.header.end_offset <= bounds.stable_offset
        && is_older(entry.header.last_appended_ms, minimum_age_ms(config))
    {
        is_due |= is_older(entry.header.first_appended_ms, config.max_compaction_lag_ms());
        if !is_due && !may_be_dirty_enough {
            break;
        }
        dirty_bytes += entry.header.runs_from(limit).iter().map(|run| u64::from(run.length)).sum::<u64>();
        limit = entry.header.end_offset;
    }
    Ok((is_due || is_dirty_enough(dirty_bytes)).then_some(limit))
}

async fn index_dirty_part(
    store: &LogStore,
    partition: &Partition,
    mut filter: CompactionFilter,
    limit: u64,
) -> Result<CompactionFilter, Error> {
    let mut scan = store.scan_entries(partition, filter.end_offset());
    while filter.end_offset() < limit
        && !filter.is_full()
        && let Some(entry) = scan.next().await?.filter(|entry| entry.header.base_offset < limit)
    {
        let batches = store.read_runs(&entry, entry.header.runs_from(filter.end_offset())).await?;
        (filter, ()) =
            run_filter(filter, batches, move |filter, batches| filter.index(batches, limit)).await?;
    }
    Ok(filter)
}

/// Runs `work`, on another thread if it may take a while.
async fn run_filter<T: Send + 'static>(
    mut filter: CompactionFilter,
    batches: Vec<RecordBatch>,
    work: impl FnOnce(&mut CompactionFilter, &[RecordBatch]) -> Result<T, BatchError> + Send + 'static,
) -> Result<(CompactionFilter, T), Error> {
    let is_quick = !batches.iter().any(RecordBatch::is_compressed)
        && size_of_batches(&batches) < BLOCKING_BYTES_MIN as u64;
    let run = move || work(&mut filter, &batches).map(|result| (filter, result));
    if is_quick {
        tokio::task::consume_budget().await;
        return Ok(run()?);
    }
    let finished = tokio::task::spawn_blocking(run).await;
    Ok(finished.map_err(|error| Error::unavailable(format!("a segment was not compacted: {error}")))??)
}

fn size_of_batches<'a>(batches: impl IntoIterator<Item = &'a RecordBatch>) -> u64 {
    batches.into_iter().map(|batch| batch.as_bytes().len() as u64).sum()
}

/// Adjacent entries, and the batches that are left of them.
#[derive(Default)]
struct PendingSegment {
    entries: Vec<Entry>,
    batches: Vec<RecordBatch>,
    bytes: u64,
    has_changed: bool,
}

/// Replaces a partition's entries by what the filter leaves of them, and merges small neighbours.
struct SegmentWriter<'a> {
    store: &'a LogStore,
    partition: &'a Partition,
    state: PartitionState,
    pending: PendingSegment,
}

impl SegmentWriter<'_> {
    /// Returns `None` if other maintenance has changed an entry first.
    async fn rewrite(&mut self, mut filter: CompactionFilter) -> Result<Option<CompactionProgress>, Error> {
        let (store, clean_offset, mut clean_bytes) = (self.store, filter.end_offset(), 0);
        let retention_ms = self.partition.topic.config.delete_retention_ms();
        let mut scan = store.scan_entries(self.partition, self.state.tail.start_offset);
        while let Some(entry) = scan.next().await?.filter(|entry| entry.header.base_offset < clean_offset) {
            let batches = store.read_entry(&entry).await?;
            // Later than the pass's own time, so that even without retention the next pass becomes due.
            let horizon_ms = (store.client.time().await?.latest_ms() + 1).saturating_add(retention_ms);
            let horizon_ms = i64::try_from(horizon_ms).unwrap_or(i64::MAX);
            let left;
            (filter, left) =
                run_filter(filter, batches, move |filter, batches| filter.filter(batches, horizon_ms))
                    .await?;
            clean_bytes +=
                size_of_batches(left.batches.iter().filter(|batch| batch.end_offset() <= clean_offset));
            if !self.push(entry, left).await? {
                return Ok(None);
            }
        }
        let next_horizon_ms = filter.next_horizon_ms.map(i64::cast_unsigned);
        let progress =
            CompactionProgress { clean_offset, clean_bytes, next_horizon_ms, is_unfinished: false };
        Ok(self.flush().await?.then_some(progress))
    }

    async fn push(&mut self, entry: Entry, left: FilteredBatches) -> Result<bool, Error> {
        let bytes = size_of_batches(&left.batches);
        let is_final = !left.has_changed && bytes >= LARGE_ENTRY_BYTES;
        if (is_final || !self.has_room(&entry, bytes)) && !self.flush().await? {
            return Ok(false);
        }
        if !is_final {
            self.pending.entries.push(entry);
            self.pending.batches.extend(left.batches);
            self.pending.bytes += bytes;
            self.pending.has_changed |= left.has_changed;
        }
        Ok(true)
    }

    fn has_room(&self, entry: &Entry, bytes: u64) -> bool {
        let Some(first) = self.pending.entries.first() else { return true };
        let bytes_max =
            if self.store.chunks.is_some() { CHUNK_BYTES as u64 } else { INLINE_SEGMENT_BYTES_MAX };
        let span_ms = entry.header.last_appended_ms.saturating_sub(first.header.first_appended_ms);
        self.pending.entries.len() < BATCH_KEYS
            && self.pending.bytes + bytes <= bytes_max
            && span_ms <= retention_span_ms(&self.partition.topic.config)
    }

    async fn flush(&mut self) -> Result<bool, Error> {
        let PendingSegment { entries, batches, has_changed, .. } = std::mem::take(&mut self.pending);
        if !has_changed && entries.len() <= 1 {
            return Ok(true);
        }
        let mark_unfinished = |tail: &mut PartitionTail| tail.compaction.is_unfinished = true;
        replace_entries(self.store, self.partition, &mut self.state, &entries, &batches, mark_unfinished)
            .await
    }

    async fn record_progress(&mut self, progress: CompactionProgress) -> Result<bool, Error> {
        let record = |tail: &mut PartitionTail| {
            if progress.clean_offset >= tail.compaction.clean_offset {
                tail.compaction = progress;
            }
        };
        commit_with_retries(
            self.store,
            self.partition,
            &mut self.state,
            self.store.client.transaction(),
            record,
        )
        .await
    }
}
