//! The newest records of several partitions, merged by their timestamps.
//!
//! The log reads only forwards, so each partition is read in windows that move back from its end, and double. A partition drops out
//! when its oldest record so far is too old for the page. Only one page of previews is kept, and one more for each read in progress.

use super::preview::RecordPreview;
use futures_util::{StreamExt, stream};
use service_host::html::ROWS_PER_PAGE;
use service_host::{BoundedCache, Host};
use service_partitions::{Error, Log, Partition, PartitionBounds};
use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::time::Duration;
use tokio::time::timeout;

const CONCURRENT_READS_MAX: usize = 8;
const READ_RECORDS_MAX: u64 = 2_000;
const READ_BYTES_MAX: usize = 256 << 10;
const SEARCH_TIMEOUT: Duration = Duration::from_secs(3);
const CACHED_PAGES_MAX: usize = 8;

/// Orders the page: a timestamp, the offset and the partition. The timestamp is the lowest from this record to its partition's end,
/// so that a partition's records keep their order whatever their producers' clocks say.
type Rank = (i64, u64, u32);

#[derive(Default)]
pub(super) struct NewestRecords {
    records: BTreeMap<Rank, RecordPreview>,
    /// Why records may be missing.
    pub(super) failure: Option<String>,
}

/// The topic's id, the index and the bounds of each partition that was searched.
type CacheKey = Vec<(u64, u32, PartitionBounds)>;

/// Spares an open page from reading a quiet topic every second.
struct NewestCache(BoundedCache<CacheKey, NewestRecords>);

impl Default for NewestCache {
    fn default() -> Self {
        Self(BoundedCache::with_limits(CACHED_PAGES_MAX, usize::MAX))
    }
}

/// The part of a partition that has not been read.
struct BackwardCursor {
    partition: Partition,
    start_offset: u64,
    end_offset: u64,
    window: u64,
    /// The lowest timestamp after `end_offset`.
    timestamp_ms: i64,
}

pub(super) async fn read_newest(
    host: &Host,
    mut partitions: Vec<(Partition, PartitionBounds)>,
) -> Arc<NewestRecords> {
    partitions.retain(|(_, bounds)| bounds.start_offset < bounds.stable_offset);
    let key = CacheKey::from_iter(
        partitions.iter().map(|(partition, bounds)| (partition.topic.id, partition.index, *bounds)),
    );
    let cache = host.shared::<NewestCache>();
    if let Some(cached) = cache.0.get(&key) {
        return cached;
    }
    let window = ROWS_PER_PAGE.div_ceil(partitions.len().max(1)) as u64;
    let cursors = Vec::from_iter(partitions.into_iter().map(|(partition, bounds)| BackwardCursor {
        partition,
        start_offset: bounds.start_offset,
        end_offset: bounds.stable_offset,
        window,
        timestamp_ms: i64::MAX,
    }));
    let mut newest = NewestRecords::default();
    if timeout(SEARCH_TIMEOUT, newest.search(&Log::of(host), cursors)).await.is_err() {
        newest.failure =
            Some(format!("the search stopped after {SEARCH_TIMEOUT:?}; choose a partition or a position"));
    }
    let newest = Arc::new(newest);
    if newest.failure.is_none() {
        cache.0.insert(key, newest.clone(), 0);
    }
    newest
}

impl NewestRecords {
    /// The newest first.
    pub(super) fn records(&self) -> impl Iterator<Item = &RecordPreview> {
        self.records.values().rev()
    }

    async fn search(&mut self, log: &Log, mut cursors: Vec<BackwardCursor>) {
        while !cursors.is_empty() {
            let reads = stream::iter(std::mem::take(&mut cursors))
                .map(|mut cursor| async move { (cursor.read_window(log).await, cursor) });
            let mut reads = reads.buffer_unordered(CONCURRENT_READS_MAX);
            while let Some((read, mut cursor)) = reads.next().await {
                match read {
                    Ok(records) => {
                        self.merge(&mut cursor, records);
                        cursors.push(cursor);
                    }
                    Err(error) => self.failure = Some(error.to_string()),
                }
            }
            cursors.retain(|cursor| self.may_gain_from(cursor));
        }
    }

    fn merge(&mut self, cursor: &mut BackwardCursor, window: VecDeque<RecordPreview>) {
        for record in window.into_iter().rev() {
            cursor.timestamp_ms = cursor.timestamp_ms.min(record.timestamp_ms);
            self.records.insert((cursor.timestamp_ms, record.offset, record.partition), record);
            if self.records.len() > ROWS_PER_PAGE {
                self.records.pop_first();
            }
        }
    }

    fn may_gain_from(&self, cursor: &BackwardCursor) -> bool {
        let oldest = self.records.keys().next().filter(|_| self.records.len() == ROWS_PER_PAGE);
        cursor.start_offset < cursor.end_offset
            && oldest.is_none_or(|oldest| {
                (cursor.timestamp_ms, cursor.end_offset - 1, cursor.partition.index) > *oldest
            })
    }
}

impl BackwardCursor {
    /// The last page of records in the next window, in order. Compaction and transactions may have left it empty.
    async fn read_window(&mut self, log: &Log) -> Result<VecDeque<RecordPreview>, Error> {
        let first = self.end_offset.saturating_sub(self.window).max(self.start_offset);
        let (mut from, mut records) = (first, VecDeque::new());
        while from < self.end_offset {
            let count = (self.end_offset - from).min(READ_RECORDS_MAX) as usize;
            let page = match log.read(&self.partition, from, count, READ_BYTES_MAX).await {
                Err(Error::OffsetOutOfRange { start_offset, .. }) if from < start_offset => {
                    (from, self.start_offset) = (start_offset, start_offset);
                    continue;
                }
                // The records after the damage come first; the window before them then reports it.
                Err(Error::DamagedRecords { offsets, .. }) if offsets.end < self.end_offset => {
                    self.window = self.end_offset - offsets.end;
                    return Ok(VecDeque::new());
                }
                page => page?,
            };
            for (offset, record) in page.records.iter().filter(|(offset, _)| *offset < self.end_offset) {
                if records.len() == ROWS_PER_PAGE {
                    records.pop_front();
                }
                records.push_back(RecordPreview::new(self.partition.index, *offset, record));
            }
            from = page.next_offset;
        }
        (self.end_offset, self.window) = (first, self.window.saturating_mul(2));
        Ok(records)
    }
}
