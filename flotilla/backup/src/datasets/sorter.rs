//! An external merge sort, and a sorted table with a sparse index. Beyond their buffers, they need 8 KiB of memory for each
//! 16 MiB of records.

use super::record_file::{KeyedRecord, RecordReader, RecordRun, RecordWriter};
use crate::error::Result;
use crate::format::merge::{EntryMerger, SortedEntrySource};
use std::collections::{BTreeMap, btree_map};
use tokio::task::coop::consume_budget;

/// The memory of a sorter's buffer, and that of a table's index. Tests reach all limits with few records.
const MEMORY_BYTES_MAX: usize = if cfg!(test) { 2 << 10 } else { 16 << 20 };

/// About what a record costs in memory besides its bytes.
const OVERHEAD_BYTES: usize = 96;

/// The distance between the entries of an index that is not full.
const STRIDE_BYTES_MIN: u64 = if cfg!(test) { 32 } else { 2 << 10 };

/// Sorts records with distinct keys. It opens a file only if they outgrow its buffer.
#[derive(Default)]
pub(super) struct RecordSorter {
    buffer: BTreeMap<Vec<u8>, Vec<u8>>,
    buffer_bytes: usize,
    file: Option<RecordWriter>,
    runs: Vec<RecordRun>,
}

impl RecordSorter {
    pub(super) fn add_record(&mut self, key: Vec<u8>, value: Vec<u8>) -> Result<()> {
        self.buffer_bytes += key.len() + value.len() + OVERHEAD_BYTES;
        self.buffer.insert(key, value);
        if self.buffer_bytes < MEMORY_BYTES_MAX { Ok(()) } else { self.spill_buffer() }
    }

    pub(super) async fn into_sorted(mut self) -> Result<SortedRecords> {
        if self.runs.is_empty() {
            return Ok(SortedRecords::InMemory(self.buffer.into_iter()));
        }
        self.spill_buffer()?;
        EntryMerger::new(self.runs.iter().map(RecordRun::read_records).collect()).map(SortedRecords::OnDisk)
    }

    fn spill_buffer(&mut self) -> Result<()> {
        let file = match &mut self.file {
            Some(file) => file,
            None => self.file.insert(RecordWriter::new()?),
        };
        for (key, value) in std::mem::take(&mut self.buffer) {
            file.append_record(&key, &value)?;
        }
        self.buffer_bytes = 0;
        self.runs.push(file.finish_run()?);
        Ok(())
    }
}

/// The output of a [`RecordSorter`].
pub(super) enum SortedRecords {
    InMemory(btree_map::IntoIter<Vec<u8>, Vec<u8>>),
    OnDisk(EntryMerger<RecordReader>),
}

impl SortedRecords {
    /// It yields now and then, so that the command notices a signal.
    pub(super) async fn next_record(&mut self) -> Result<Option<KeyedRecord>> {
        consume_budget().await;
        Ok(match self {
            Self::InMemory(records) => records.next(),
            Self::OnDisk(merger) => {
                merger.next()?.map(|entry| (entry.place.key, entry.held.unwrap_or_default()))
            }
        })
    }
}

/// Sorted records in a temporary file.
pub(super) struct SortedTable {
    records: RecordRun,
    /// Some keys with their offsets, in order.
    index: Vec<(Vec<u8>, u64)>,
}

impl SortedTable {
    pub(super) async fn write(mut records: SortedRecords) -> Result<Self> {
        let (mut file, mut index) = (RecordWriter::new()?, Vec::<(Vec<u8>, u64)>::new());
        let (mut stride_bytes, mut index_bytes) = (STRIDE_BYTES_MIN, 0);
        while let Some((key, value)) = records.next_record().await? {
            let offset = file.offset();
            file.append_record(&key, &value)?;
            if offset - index.last().map_or(0, |(_, last)| *last) < stride_bytes {
                continue;
            }
            index_bytes += key.len() + OVERHEAD_BYTES;
            index.push((key, offset));
            if index_bytes > MEMORY_BYTES_MAX {
                index = index.into_iter().skip(1).step_by(2).collect();
                index_bytes = index.iter().map(|(key, _)| key.len() + OVERHEAD_BYTES).sum();
                stride_bytes *= 2;
            }
        }
        Ok(Self { records: file.finish_run()?, index })
    }

    /// The records whose keys begin with `prefix`.
    pub(super) fn seek_prefix(&self, prefix: Vec<u8>) -> PrefixCursor {
        let before = &self.index[..self.index.partition_point(|(key, _)| *key <= prefix)];
        PrefixCursor {
            records: self.records.read_records_from(before.last().map_or(0, |(_, offset)| *offset)),
            prefix,
        }
    }
}

/// See [`SortedTable::seek_prefix`].
pub(super) struct PrefixCursor {
    records: RecordReader,
    prefix: Vec<u8>,
}

impl PrefixCursor {
    pub(super) async fn next_record(&mut self) -> Result<Option<KeyedRecord>> {
        consume_budget().await;
        while let Some((key, value)) = self.records.next_record()? {
            if key >= self.prefix {
                return Ok(key.starts_with(&self.prefix).then_some((key, value)));
            }
        }
        Ok(None)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A table finds what a map finds, from any number of runs, and its index stays bounded.
    #[tokio::test]
    async fn a_table_equals_a_map() {
        for count in [0_u32, 1, 21, 70, 3_000] {
            let (mut sorter, mut model) = (RecordSorter::default(), BTreeMap::new());
            for number in 0..count {
                let (key, value) = ((number * 7_919 % 3_001).to_string(), vec![7; number as usize % 9]);
                sorter.add_record(key.clone().into_bytes(), value.clone()).unwrap();
                model.insert(key.into_bytes(), value);
            }
            let table = SortedTable::write(sorter.into_sorted().await.unwrap()).await.unwrap();
            assert!(table.index.len() * OVERHEAD_BYTES <= MEMORY_BYTES_MAX);
            let others = ["", "!", "1", "29", "5x", "z"].map(Vec::<u8>::from);
            for prefix in table.index.iter().map(|(key, _)| key).chain(&others) {
                let mut cursor = table.seek_prefix(prefix.clone());
                for (key, value) in model.iter().filter(|(key, _)| key.starts_with(prefix)) {
                    assert_eq!(cursor.next_record().await.unwrap(), Some((key.clone(), value.clone())));
                }
                assert_eq!(cursor.next_record().await.unwrap(), None);
            }
        }
    }
}
