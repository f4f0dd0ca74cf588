//! Compaction keeps the last record of each key, for topics with `cleanup.policy=compact`. Offsets do not change.
//!
//! As in Kafka, a partition has a **clean** part, in which no key repeats, followed by a **dirty** part. A pass indexes the keys
//! of the dirty part, and then rewrites both parts from the start, a segment at a time. It runs once the dirty part has its share
//! of the bytes, so the work is proportional to what is appended.
//!
//! Each segment is one commit, and a pass stops at the first that fails. A tombstone therefore gets its horizon only after the
//! older records of its key are gone, whichever nodes compact the partition and wherever they die.
//!
//! A pass leaves out the entries that have lost a chunk. Since that chunk may return, such a pass is **partial**: later tombstones
//! get no horizon, aborted transactions keep their keys, and the stored clean part does not grow. The node remembers the pass's
//! progress instead, until the entry is given up, expires or is readable again.

use crate::compaction_filter::{CompactionFilter, FilteredBatches};
use crate::config::TopicConfig;
use crate::entry::{Entry, LARGE_ENTRY_BYTES};
use crate::error::Error;
use crate::read_memory::reserve_for_batches;
use crate::reader::read_aborts;
use crate::retention::forget_aborts;
use crate::sealing::retention_span_ms;
use crate::segments::{commit_with_retries, replace_entries};
use crate::state::{CompactionProgress, PartitionState, PartitionTail};
use crate::store::{BATCH_KEYS, DamagedEntry, LogStore};
use crate::topic::Partition;
use chunks::CHUNK_BYTES;
use client::ClusterTime;
use record_batch::{BatchError, ExpansionLimit, RecordBatch};
use service_host::MemoryClass;
use service_host::PauseCheck;

/// The size of the index of one pass on a large node. The rest of the dirty part is left to the next pass.
const INDEX_BYTES_MAX: usize = 25 << 20;
const INDEX_KEY_BYTES: usize = 32;

/// A consumer that is less than this far behind sees every record. In Kafka, the active segment has that effect.
const HEAD_AGE_MS: u64 = 60_000;

/// Less than this, if it is not compressed, is not worth another thread.
const BLOCKING_BYTES_MIN: usize = 64 << 10;

/// The largest segment of a log without chunks, where it is a value.
const INLINE_SEGMENT_BYTES_MAX: u64 = 128 << 10;

/// Makes a pass if one is due. `time` and `check` must have been taken before the topic's settings were read.
pub(crate) async fn compact(
    store: &LogStore,
    partition: &Partition,
    time: ClusterTime,
    check: PauseCheck<'_>,
) -> Result<(), Error> {
    if !partition.topic.config.compacts() || check.is_paused() {
        return Ok(());
    }
    let state = store.state(partition).await?;
    let partial = last_partial_pass(store, partition, &state).await?;
    let progress = partial.map_or(state.tail.compaction, |(_, progress)| progress);
    let Some(limit) = find_limit(store, partition, &state, progress, time).await? else { return Ok(()) };
    if !check.may_act().await {
        return Ok(());
    }
    let start_offset = state.tail.start_offset;
    let clean = start_offset..progress.clean_offset.max(start_offset);
    let mut aborts = Vec::new();
    if state.head.aborts_end_offset > start_offset {
        aborts = read_aborts(store, partition, start_offset..limit).await?;
    }
    let keys_max = store.memory.cache_bytes(INDEX_BYTES_MAX).div_ceil(INDEX_KEY_BYTES);
    let mut filter = CompactionFilter::new(clean, &aborts, keys_max, time.earliest_ms().cast_signed());
    partial.inspect(|(damaged, _)| filter.note_damage(damaged.base_offset));
    let mut pass =
        CompactionPass { store, partition, state, pending: PendingSegment::default(), damaged: None };
    let filter = pass.index_dirty_part(filter, limit).await?;
    let Some(progress) = pass.rewrite(filter).await? else { return Ok(()) };
    if pass.damaged.is_some() || partial.is_some() {
        // An entry that has returned was not compared with the part that counts as clean, so the next pass must start over.
        let is_still_first = |damaged: &DamagedEntry| {
            partial.is_none_or(|(first, _)| damaged.base_offset <= first.base_offset)
        };
        let partial = pass.damaged.filter(is_still_first).map(|damaged| (damaged, progress));
        store.update_hints(partition, |hints| hints.partial_compaction = partial);
    } else if pass.record_progress(progress).await? && !aborts.is_empty() {
        forget_aborts(store, partition, progress.clean_offset).await?;
    }
    Ok(())
}

/// This node's last pass, if it was partial and a complete one is still impossible.
async fn last_partial_pass(
    store: &LogStore,
    partition: &Partition,
    state: &PartitionState,
) -> Result<Option<(DamagedEntry, CompactionProgress)>, Error> {
    let Some((damaged, progress)) = store.hints(partition).partial_compaction else { return Ok(None) };
    if progress.clean_offset >= state.tail.compaction.clean_offset
        && store.still_exists(partition, damaged).await?
    {
        return Ok(Some((damaged, progress)));
    }
    store.update_hints(partition, |hints| hints.partial_compaction = None);
    Ok(None)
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
    progress: CompactionProgress,
    time: ClusterTime,
) -> Result<Option<u64>, Error> {
    let (config, bounds) = (&partition.topic.config, state.bounds());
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

/// Runs `work` within the node's memory for requests, on another thread if it may take a while.
async fn run_filter<T: Send + 'static>(
    store: &LogStore,
    mut filter: CompactionFilter,
    batches: Vec<RecordBatch>,
    work: impl Fn(&mut CompactionFilter, &[RecordBatch]) -> Result<T, BatchError> + Copy + Send + 'static,
) -> Result<(CompactionFilter, T), Error> {
    let stored_bytes = size_of_batches(&batches) as usize;
    if stored_bytes < BLOCKING_BYTES_MIN && !batches.iter().any(RecordBatch::is_compressed) {
        tokio::task::consume_budget().await;
        return Ok(work(&mut filter, &batches).map(|result| (filter, result))?);
    }
    let account = store.memory.account("topics compaction", MemoryClass::Read);
    filter.expansion = ExpansionLimit::for_batches(&batches);
    loop {
        // What is kept is copied, both decompressed and as it is stored.
        let decoding_bytes = batches.iter().map(|batch| filter.expansion.memory_bytes(batch)).max();
        let bytes = decoding_bytes.unwrap_or(0) + filter.expansion.bytes() + 3 * stored_bytes;
        let (memory, batches) = (reserve_for_batches(&account, bytes..=bytes).await?, batches.clone());
        let running = common::task::spawn_blocking(move || {
            let _memory = memory;
            (work(&mut filter, &batches), filter)
        });
        let result;
        (result, filter) = running
            .await
            .map_err(|error| Error::unavailable(format!("a segment was not compacted: {error}")))?;
        match result {
            Ok(result) => return Ok((filter, result)),
            Err(error) => filter.expansion = filter.expansion.raise_after(error)?,
        }
    }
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
struct CompactionPass<'a> {
    store: &'a LogStore,
    partition: &'a Partition,
    state: PartitionState,
    pending: PendingSegment,
    /// The first entry that was left out.
    damaged: Option<DamagedEntry>,
}

impl CompactionPass<'_> {
    async fn index_dirty_part(
        &mut self,
        mut filter: CompactionFilter,
        limit: u64,
    ) -> Result<CompactionFilter, Error> {
        let mut scan = self.store.scan_entries(self.partition, filter.end_offset());
        while filter.end_offset() < limit
            && !filter.is_full()
            && let Some(entry) = scan.next().await?.filter(|entry| entry.header.base_offset < limit)
        {
            let runs = entry.header.runs_from(filter.end_offset());
            let Some(batches) = self.store.read_intact_runs(self.partition, &entry, runs).await? else {
                self.leave_out(&entry, &mut filter);
                filter.skip_to(entry.header.end_offset.min(limit));
                continue;
            };
            (filter, ()) =
                run_filter(self.store, filter, batches, move |filter, batches| filter.index(batches, limit))
                    .await?;
        }
        Ok(filter)
    }

    fn leave_out(&mut self, entry: &Entry, filter: &mut CompactionFilter) {
        filter.note_damage(entry.header.base_offset);
        if self.damaged.is_none_or(|first| entry.header.base_offset < first.base_offset) {
            self.damaged = Some(DamagedEntry::of(entry));
        }
    }

    /// Returns `None` if other maintenance has changed an entry first.
    async fn rewrite(&mut self, mut filter: CompactionFilter) -> Result<Option<CompactionProgress>, Error> {
        let (store, clean_offset, mut clean_bytes) = (self.store, filter.end_offset(), 0);
        let retention_ms = self.partition.topic.config.delete_retention_ms();
        let mut scan = store.scan_entries(self.partition, self.state.tail.start_offset);
        while let Some(entry) = scan.next().await?.filter(|entry| entry.header.base_offset < clean_offset) {
            let Some(batches) = store.read_intact_runs(self.partition, &entry, &entry.header.runs).await?
            else {
                self.leave_out(&entry, &mut filter);
                clean_bytes += entry.bytes();
                // A segment replaces adjacent entries only.
                if !self.flush().await? {
                    return Ok(None);
                }
                continue;
            };
            // Later than the pass's own time, so that even without retention the next pass becomes due.
            let horizon_ms = (store.client.time().await?.latest_ms() + 1).saturating_add(retention_ms);
            let horizon_ms = i64::try_from(horizon_ms).unwrap_or(i64::MAX);
            let left;
            (filter, left) =
                run_filter(store, filter, batches, move |filter, batches| filter.filter(batches, horizon_ms))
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
