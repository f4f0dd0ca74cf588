//! Segments: the tables that hold the log, `log-00000001` and so on, and how records are read from them.

use super::index::LogEntryRun;
use super::record::{OperationDecoder, RecordOwner, decode_part, part_table_key};
use crate::disk::{Disk, DiskError, NumberKeyedTable};
use crate::error::StorageError;
use crate::locks::lock_mutex;
use crate::types::Entry;
use bytes::{Bytes, BytesMut};
use common::sort::SortIndirect;
use proto::GroupId;
use std::collections::VecDeque;
use std::sync::{Arc, Mutex};
use std::time::Duration;
use tokio::time::Instant;

/// The read-ahead size: consecutive records are usually read together.
const READ_AHEAD_BYTES: usize = 256 << 10;

/// How many old segments stay open for readers: one for lagging followers, one for restarting replicas.
const OPEN_MAX: usize = 2;

/// A segment that no replica read for this long is closed.
const IDLE_TIMEOUT: Duration = Duration::from_secs(10);

pub(crate) fn segment_name(number: u64) -> String {
    format!("log-{number:08}")
}

pub(crate) fn parse_segment_name(name: &str) -> Option<u64> {
    name.strip_prefix("log-")?.parse().ok()
}

/// Why a record cannot be read.
#[derive(Clone, Debug)]
pub(crate) enum RecordReadError {
    Disk(DiskError),
    /// The record with this sequence is damaged.
    Damaged {
        sequence: u64,
        why: String,
    },
}

/// A complete record.
#[derive(Debug)]
pub(crate) struct LogRecord {
    pub(crate) sequence: u64,
    /// `None` below level 5.
    pub(crate) owner: Option<RecordOwner>,
    pub(crate) body: Bytes,
    /// Its size in the table.
    pub(crate) bytes: u64,
}

/// Reads the records of one segment.
#[derive(Debug)]
pub(crate) struct RecordReader {
    table: Arc<dyn NumberKeyedTable>,
    /// Parts read ahead.
    ahead: VecDeque<(u64, Bytes)>,
    /// The number from which to read on.
    next_key: u64,
}

impl RecordReader {
    pub(crate) fn new(table: Arc<dyn NumberKeyedTable>) -> Self {
        Self { table, ahead: VecDeque::new(), next_key: 0 }
    }

    /// The record that follows, `None` at the end.
    pub(crate) fn next(&mut self) -> Result<Option<LogRecord>, RecordReadError> {
        let Some((key, value)) = self.next_part()? else { return Ok(None) };
        let sequence = key >> 16;
        let damaged = |why: String| RecordReadError::Damaged { sequence, why };
        let mut bytes = value.len() as u64;
        let first = decode_part(key, value).map_err(|error| damaged(error.to_string()))?;
        if first.part != 0 {
            return Err(damaged(format!("it begins with part {}", first.part)));
        }
        if first.parts == 1 {
            return Ok(Some(LogRecord { sequence, owner: first.owner, body: first.body, bytes }));
        }
        let mut body = BytesMut::from(&first.body[..]);
        for number in 1..first.parts {
            let missing = || damaged(format!("part {number} of {} is missing", first.parts));
            let (key, value) = self.next_part()?.ok_or_else(missing)?;
            if key != part_table_key(sequence, number) {
                self.ahead.push_front((key, value));
                return Err(missing());
            }
            bytes += value.len() as u64;
            let part = decode_part(key, value).map_err(|error| damaged(error.to_string()))?;
            if part.parts != first.parts || part.owner != first.owner {
                return Err(damaged(format!("part {number} belongs to another record")));
            }
            body.extend_from_slice(&part.body);
        }
        Ok(Some(LogRecord { sequence, owner: first.owner, body: body.freeze(), bytes }))
    }

    /// Whether a part of a later record than `sequence` is there.
    pub(crate) fn has_record_after(&mut self, sequence: u64) -> Result<bool, RecordReadError> {
        while let Some((key, _)) = self.next_part()? {
            if key >> 16 > sequence {
                return Ok(true);
            }
        }
        Ok(false)
    }

    /// One group's entries of a run.
    pub(crate) fn read_run(
        &mut self,
        group: GroupId,
        run: &LogEntryRun,
    ) -> Result<Vec<Entry>, RecordReadError> {
        let damaged = |why: String| RecordReadError::Damaged { sequence: run.sequence, why };
        self.seek_to_key(part_table_key(run.sequence, 0));
        let record = self.next()?.filter(|record| record.sequence == run.sequence);
        let record = record.ok_or_else(|| damaged("it is missing".into()))?;
        let mut entries = OperationDecoder::new(record.body)
            .decode_group_entries(group)
            .map_err(|error| damaged(error.to_string()))?;
        // A record may hold entries that it also truncates, but never two with the same term and index.
        entries.retain(|entry| {
            let (term, index) = (entry.log_id.committed_leader_id().term, entry.log_id.index());
            term == run.term && (run.first..=run.last).contains(&index)
        });
        entries.sort_indirect_by_key(|entry| entry.log_id.index());
        entries.dedup_by_key(|entry| entry.log_id.index());
        if entries.len() as u64 != run.last - run.first + 1 {
            return Err(damaged(format!(
                "entries {} to {} of {group} are not all there",
                run.first, run.last
            )));
        }
        Ok(entries)
    }

    fn seek_to_key(&mut self, key: u64) {
        while self.ahead.front().is_some_and(|(ahead, _)| *ahead < key) {
            self.ahead.pop_front();
        }
        if self.ahead.front().is_none_or(|(ahead, _)| *ahead != key) {
            self.ahead.clear();
            self.next_key = key;
        }
    }

    fn next_part(&mut self) -> Result<Option<(u64, Bytes)>, RecordReadError> {
        if self.ahead.is_empty() {
            self.ahead
                .extend(self.table.scan(self.next_key, READ_AHEAD_BYTES).map_err(RecordReadError::Disk)?);
            if let Some((key, _)) = self.ahead.back() {
                self.next_key = key + 1;
            }
        }
        Ok(self.ahead.pop_front())
    }
}

impl RecordReadError {
    /// Converts to a storage error that names the segment.
    pub(crate) fn into_storage_error(self, segment: u64) -> StorageError {
        match self {
            Self::Disk(error) => error.into(),
            Self::Damaged { sequence, why } => StorageError::Damaged {
                place: format!("{} at record {sequence}", segment_name(segment)),
                why,
            },
        }
    }
}

/// The old segments that readers have open.
#[derive(Debug)]
pub(crate) struct OpenSegmentCache {
    disk: Arc<dyn Disk>,
    /// In least recently used order.
    open: Mutex<VecDeque<OpenSegment>>,
}

#[derive(Debug)]
struct OpenSegment {
    number: u64,
    table: Arc<dyn NumberKeyedTable>,
    used: Instant,
    /// Whether nobody has read it since another segment was opened.
    is_abandoned: bool,
}

impl OpenSegmentCache {
    pub(crate) fn new(disk: Arc<dyn Disk>) -> Self {
        Self { disk, open: Mutex::default() }
    }

    /// The entries of consecutive runs of one group. Blocks.
    pub(crate) fn read_runs(&self, group: GroupId, runs: &[LogEntryRun]) -> Result<Vec<Entry>, StorageError> {
        let mut entries = Vec::new();
        let mut reader: Option<(u64, RecordReader)> = None;
        for run in runs {
            let (_, reader) = match &mut reader {
                Some(reader) if reader.0 == run.segment => reader,
                reader => reader.insert((run.segment, RecordReader::new(self.get_or_open(run.segment)?))),
            };
            entries.append(
                &mut reader.read_run(group, run).map_err(|error| error.into_storage_error(run.segment))?,
            );
        }
        Ok(entries)
    }

    fn get_or_open(&self, segment: u64) -> Result<Arc<dyn NumberKeyedTable>, DiskError> {
        let used = Instant::now();
        let mut open = lock_mutex(&self.open);
        if let Some(at) = open.iter().position(|open| open.number == segment)
            && let Some(found) = open.remove(at)
        {
            let table = Arc::clone(&found.table);
            open.push_back(OpenSegment { used, is_abandoned: false, ..found });
            return Ok(table);
        }
        // An open segment is in memory, and readers go forward. A second reader of the previous one reopens it once.
        let mut passed = Vec::new();
        for old in std::mem::take(&mut *open).into_iter().rev() {
            if old.number + 1 == segment || old.is_abandoned || open.len() + 1 >= OPEN_MAX {
                passed.push(old.table);
            } else {
                open.push_front(OpenSegment { is_abandoned: true, ..old });
            }
        }
        // Opening and closing are slow, so release the lock meanwhile.
        drop(open);
        drop(passed);
        let table = self.disk.open(&segment_name(segment))?;
        let mut open = lock_mutex(&self.open);
        open.push_back(OpenSegment { number: segment, table: Arc::clone(&table), used, is_abandoned: false });
        let closed = if open.len() > OPEN_MAX { open.pop_front() } else { None };
        drop(open);
        drop(closed);
        Ok(table)
    }

    /// Evicts the segments before `oldest` and those that have been idle for a while. Dropping them closes them, so the
    /// caller must drop them where it may block.
    pub(crate) fn evict_old_and_idle(&self, oldest: u64) -> Vec<Arc<dyn NumberKeyedTable>> {
        let now = Instant::now();
        let stale = |segment: &mut OpenSegment| segment.number < oldest || now - segment.used > IDLE_TIMEOUT;
        let mut open = lock_mutex(&self.open);
        let mut taken = Vec::new();
        while let Some(at) = open.iter_mut().position(stale)
            && let Some(segment) = open.remove(at)
        {
            taken.push(segment.table);
        }
        taken
    }

    pub(crate) fn clear(&self) {
        let closed = std::mem::take(&mut *lock_mutex(&self.open));
        drop(closed);
    }
}

impl Drop for OpenSegmentCache {
    /// A reader that went on after the log writer had ended may have opened segments again.
    fn drop(&mut self) {
        let open = std::mem::take(&mut *lock_mutex(&self.open));
        open.into_iter().for_each(|segment| self.disk.release(segment.table));
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::disk::{ExpectedSyncFrequency, SimulatedDisk};

    /// A replay holds one segment in memory, and two readers of neighbouring segments keep both.
    #[tokio::test(start_paused = true)]
    async fn a_reader_closes_the_segment_that_it_has_passed() {
        let disk: Arc<dyn Disk> = Arc::new(SimulatedDisk::new());
        for segment in 1..=3 {
            drop(disk.create(&segment_name(segment), ExpectedSyncFrequency::Often).unwrap());
        }
        let cache = OpenSegmentCache::new(disk);
        let counts = [1, 2, 3, 2, 3].map(|segment| {
            cache.get_or_open(segment).unwrap();
            lock_mutex(&cache.open).len()
        });
        assert_eq!(counts, [1, 1, 1, 2, 2]);
    }

    /// However fast a replay is, another reader's segment stays open beside it only while that reader goes on.
    #[tokio::test(start_paused = true)]
    async fn a_replay_closes_an_abandoned_segment() {
        let disk: Arc<dyn Disk> = Arc::new(SimulatedDisk::new());
        for segment in 1..=5 {
            drop(disk.create(&segment_name(segment), ExpectedSyncFrequency::Often).unwrap());
        }
        let cache = OpenSegmentCache::new(disk);
        let counts = [1, 3, 1, 4, 5].map(|segment| {
            cache.get_or_open(segment).unwrap();
            lock_mutex(&cache.open).len()
        });
        assert_eq!(counts, [1, 2, 2, 2, 1]);
    }

    /// Segments that no reader needs are handed to the caller of `evict_unused`, which may drop them where that may block;
    /// the others stay open.
    #[tokio::test(start_paused = true)]
    async fn tidying_closes_nothing_itself() {
        let disk: Arc<dyn Disk> = Arc::new(SimulatedDisk::new());
        for segment in 1..=4 {
            drop(disk.create(&segment_name(segment), ExpectedSyncFrequency::Often).unwrap());
        }
        let open_segments = OpenSegmentCache::new(Arc::clone(&disk));
        let (second, first) = (open_segments.get_or_open(2).unwrap(), open_segments.get_or_open(1).unwrap());
        assert!(open_segments.evict_old_and_idle(1).is_empty());
        let taken = open_segments.evict_old_and_idle(2);
        assert!(taken.len() == 1 && Arc::ptr_eq(&taken[0], &first));
        assert!(Arc::ptr_eq(&open_segments.get_or_open(2).unwrap(), &second));
        tokio::time::advance(IDLE_TIMEOUT).await;
        let fourth = open_segments.get_or_open(4).unwrap();
        tokio::time::advance(Duration::from_millis(1)).await;
        let taken = open_segments.evict_old_and_idle(2);
        assert!(taken.len() == 1 && Arc::ptr_eq(&taken[0], &second));
        assert!(Arc::ptr_eq(&open_segments.get_or_open(4).unwrap(), &fourth));
    }
}
