//! Sorts records that need not fit into memory.
//!
//! Whenever its buffer is full, the sorter writes it to a temporary file as a sorted *run*. One pass then merges all runs. That pass
//! holds one key of each run but only one value, and the runs share a fixed amount of read buffers.

mod record_file;

pub use record_file::{KeyedRecord, RecordReader, RecordRun, RecordWriter, TemporaryFileError};

use std::cmp::Reverse;
use std::collections::{BTreeMap, BinaryHeap, btree_map};
use std::path::{Path, PathBuf};

/// About what a record costs in memory besides its bytes.
pub const RECORD_OVERHEAD_BYTES: usize = 96;

/// Sorts records by their keys. Of records with equal keys, at least one remains. It opens a file only if they outgrow its buffer.
#[derive(Debug)]
pub struct RecordSorter {
    folder: PathBuf,
    buffer_bytes_max: usize,
    buffer: BTreeMap<Vec<u8>, Vec<u8>>,
    buffer_bytes: usize,
    file: Option<RecordWriter>,
    runs: Vec<RecordRun>,
}

impl RecordSorter {
    /// Its temporary file goes to `folder`.
    pub fn new(folder: &Path, buffer_bytes_max: usize) -> Self {
        Self {
            folder: folder.to_owned(),
            buffer_bytes_max,
            buffer: BTreeMap::new(),
            buffer_bytes: 0,
            file: None,
            runs: Vec::new(),
        }
    }

    /// # Errors
    /// If a run cannot be written.
    pub fn add_record(&mut self, key: Vec<u8>, value: Vec<u8>) -> Result<(), TemporaryFileError> {
        self.buffer_bytes += key.len() + value.len() + RECORD_OVERHEAD_BYTES;
        self.buffer.insert(key, value);
        if self.buffer_bytes < self.buffer_bytes_max { Ok(()) } else { self.write_run() }
    }

    /// # Errors
    /// If a run cannot be written or read.
    pub fn into_sorted(mut self) -> Result<SortedRecords, TemporaryFileError> {
        if !self.runs.is_empty() {
            self.write_run()?;
        }
        let mut sorted =
            SortedRecords { unspilled: self.buffer.into_iter(), runs: Vec::new(), heads: BinaryHeap::new() };
        for (index, run) in self.runs.iter().enumerate() {
            sorted.runs.push(run.read_with_buffer(self.buffer_bytes_max / self.runs.len()));
            sorted.read_head(index)?;
        }
        Ok(sorted)
    }

    fn write_run(&mut self) -> Result<(), TemporaryFileError> {
        let file = match &mut self.file {
            Some(file) => file,
            None => self.file.insert(RecordWriter::new(&self.folder)?),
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
#[derive(Debug)]
pub struct SortedRecords {
    /// Empty if there are runs.
    unspilled: btree_map::IntoIter<Vec<u8>, Vec<u8>>,
    runs: Vec<RecordReader>,
    /// The next key of each run that has one, with the run's index. That run's reader stands before the key's value.
    heads: BinaryHeap<Reverse<(Vec<u8>, usize)>>,
}

impl SortedRecords {
    /// `None` after the last.
    ///
    /// # Errors
    /// If a run cannot be read.
    pub fn next_record(&mut self) -> Result<Option<KeyedRecord>, TemporaryFileError> {
        let Some(Reverse((key, run))) = self.heads.pop() else { return Ok(self.unspilled.next()) };
        let value = self.runs[run].read_field()?;
        self.read_head(run)?;
        Ok(Some((key, value)))
    }

    fn read_head(&mut self, run: usize) -> Result<(), TemporaryFileError> {
        self.heads.extend(self.runs[run].next_key()?.map(|key| Reverse((key, run))));
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::collection::{btree_map, vec};
    use proptest::prelude::any;

    proptest::proptest! {
        /// All records come in order, from one run for each of them as from none.
        #[test]
        fn records_come_in_order(
            records in btree_map(vec(any::<u8>(), 0..4), vec(any::<u8>(), 0..300), 0..60),
            buffer_bytes_max in 0_usize..16_000,
        ) {
            let mut unsorted = Vec::from_iter(records.clone());
            unsorted.rotate_left(records.len() / 3);
            let mut sorter = RecordSorter::new(&std::env::temp_dir(), buffer_bytes_max);
            for (key, value) in unsorted {
                sorter.add_record(key, value).unwrap();
            }
            let mut sorted = sorter.into_sorted().unwrap();
            assert!(std::iter::from_fn(|| sorted.next_record().unwrap()).eq(records));
        }
    }

    /// Only records that outgrow the buffer need the folder, and the error names it.
    #[test]
    fn a_missing_folder_is_named() {
        let mut sorter = RecordSorter::new(Path::new("/no/such/folder"), 200);
        sorter.add_record(vec![1], Vec::new()).unwrap();
        let error = sorter.add_record(vec![2], vec![0; 200]).unwrap_err();
        assert!(error.to_string().starts_with("cannot use a temporary file in /no/such/folder: "), "{error}");
    }
}
