//! A sorted table in a temporary file, with a sparse index of bounded size.

use super::temporary_files::{MEMORY_BYTES_MAX, create_record_file};
use crate::error::Result;
use common::external_sort::{KeyedRecord, RECORD_OVERHEAD_BYTES, RecordReader, RecordRun, SortedRecords};
use tokio::task::coop::consume_budget;

/// The distance between the entries of an index that is not full.
const STRIDE_BYTES_MIN: u64 = if cfg!(test) { 32 } else { 2 << 10 };

/// Sorted records in a temporary file.
pub(super) struct SortedTable {
    records: RecordRun,
    /// Some keys with their offsets, in order.
    index: Vec<(Vec<u8>, u64)>,
}

impl SortedTable {
    pub(super) async fn write(mut records: SortedRecords) -> Result<Self> {
        let mut file = create_record_file()?;
        let mut index = Vec::<(Vec<u8>, u64)>::new();
        let mut index_bytes = 0;
        let mut stride_bytes = STRIDE_BYTES_MIN;
        while let Some((key, value)) = records.next_record()? {
            // So that the command notices a signal.
            consume_budget().await;
            let offset = file.offset();
            file.append_record(&key, &value)?;
            if offset - index.last().map_or(0, |(_, last)| *last) < stride_bytes {
                continue;
            }
            index_bytes += key.len() + RECORD_OVERHEAD_BYTES;
            index.push((key, offset));
            if index_bytes > MEMORY_BYTES_MAX {
                index = index.into_iter().skip(1).step_by(2).collect();
                index_bytes = index.iter().map(|(key, _)| key.len() + RECORD_OVERHEAD_BYTES).sum();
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
    use crate::datasets::temporary_files::new_sorter;
    use std::collections::BTreeMap;

    /// A table finds what a map finds, from any number of runs, and its index stays bounded.
    #[tokio::test]
    async fn a_table_equals_a_map() {
        for count in [0_u32, 1, 21, 70, 3_000] {
            let mut sorter = new_sorter();
            let mut model = BTreeMap::new();
            for number in 0..count {
                let key = (number * 7_919 % 3_001).to_string();
                let value = vec![7; number as usize % 9];
                sorter.add_record(key.clone().into_bytes(), value.clone()).unwrap();
                model.insert(key.into_bytes(), value);
            }
            let table = SortedTable::write(sorter.into_sorted().unwrap()).await.unwrap();
            assert!(table.index.len() * RECORD_OVERHEAD_BYTES <= MEMORY_BYTES_MAX);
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
