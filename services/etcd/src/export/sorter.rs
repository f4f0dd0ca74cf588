//! An external merge sort, because a tree lists by key and etcd stores by revision.
//!
//! Sorted runs go to a file without a name. A record there is the two numbers of its key, its value's length, and the value.

use std::collections::BTreeMap;
use std::fs::File;
use std::io::{self, BufWriter, Seek, Write};
use std::ops::Range;
use std::os::unix::fs::FileExt;
use std::path::Path;

/// Tests merge many runs.
const RUN_BYTES: usize = if cfg!(test) { 64 << 10 } else { 32 << 20 };

/// The memory of a record beside its value.
const RECORD_OVERHEAD_BYTES: usize = 96;
const HEADER_BYTES: u64 = 24;

pub(super) type RecordSortKey = (u64, u64);

/// Of records with equal keys, at least one remains.
pub(super) struct ExternalSorter {
    file: BufWriter<File>,
    runs: Vec<Range<u64>>,
    pending: BTreeMap<RecordSortKey, Vec<u8>>,
    pending_bytes: usize,
}

impl ExternalSorter {
    pub(super) fn new(folder: &Path) -> io::Result<Self> {
        let file = BufWriter::new(tempfile::tempfile_in(folder)?);
        Ok(Self { file, runs: Vec::new(), pending: BTreeMap::new(), pending_bytes: 0 })
    }

    pub(super) fn push(&mut self, key: RecordSortKey, value: Vec<u8>) -> io::Result<()> {
        self.pending_bytes += RECORD_OVERHEAD_BYTES + value.len();
        self.pending.insert(key, value);
        if self.pending_bytes < RUN_BYTES { Ok(()) } else { self.write_run() }
    }

    /// Visits the records by ascending key, with one value in memory.
    pub(super) fn merge(
        mut self,
        visit: &mut dyn FnMut(RecordSortKey, Vec<u8>) -> io::Result<()>,
    ) -> io::Result<()> {
        self.write_run()?;
        let (file, mut unread_runs) = (self.file.into_inner()?, self.runs);
        // Each run's next record: by its key and its value's offset, the ends of the value and the run.
        let mut heads = BTreeMap::new();
        loop {
            for run in unread_runs.drain(..).filter(|run| run.start < run.end) {
                let mut header = [[0_u8; 8]; 3];
                file.read_exact_at(header.as_flattened_mut(), run.start)?;
                let ([major, minor, bytes], start) =
                    (header.map(u64::from_le_bytes), run.start + HEADER_BYTES);
                heads.insert(((major, minor), start), start + bytes..run.end);
            }
            let Some(((key, start), rest)) = heads.pop_first() else { return Ok(()) };
            let mut value = vec![0; (rest.start - start) as usize];
            file.read_exact_at(&mut value, start)?;
            visit(key, value)?;
            unread_runs.push(rest);
        }
    }

    fn write_run(&mut self) -> io::Result<()> {
        let start = self.file.stream_position()?;
        for ((major, minor), value) in std::mem::take(&mut self.pending) {
            self.file.write_all([major, minor, value.len() as u64].map(u64::to_le_bytes).as_flattened())?;
            self.file.write_all(&value)?;
        }
        self.runs.push(start..self.file.stream_position()?);
        self.pending_bytes = 0;
        Ok(())
    }
}
