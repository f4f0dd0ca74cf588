//! Reads values from their files. Neighbouring records share a read, and the disk is told of all reads before the first waits.

use super::file::{MISSING_VALUE, ValueFile, ValueFiles};
use super::location::ValueFileId;
use crate::disk::{DiskError, DiskReadKind, FileRange, ValueFolder};
use bytes::Bytes;
use futures_util::{StreamExt, stream};
use raftstore_machine::{ColdValue, MISSING_FILE, VALUE_HEADER_BYTES, ValueLocation};
use std::io::ErrorKind;
use std::sync::Arc;

/// A thread reads about this many bytes, or this many ranges, at a time.
const JOB_BYTES: usize = 256 << 10;
const JOB_RANGES_MAX: usize = 64;

/// The most permits of one caller: one for each job, or for a job's worth of bytes. It takes them all at once, so few callers hold part
/// of their values while they wait.
const PERMITS_PER_CALLER_MAX: usize = 16;

/// Records that are at most this far apart share a read.
const GAP_BYTES_MAX: u64 = 4 << 10;

/// A value that stays readable, whatever happens to its key, until this is dropped.
#[derive(Clone, Debug)]
pub struct PinnedValue {
    /// The file of each extent.
    files: Vec<Arc<ValueFile>>,
    pub(crate) value: ColdValue,
}

/// Why a value could not be read. The node keeps running, and a retry may succeed.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("value cannot be read from disk: {why}")]
pub struct ValueReadError {
    pub(super) why: String,
    pub(super) loss: ValueLoss,
}

/// How sure it is that no intact copy of a value exists.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum ValueLoss {
    Unproven,
    /// A majority of the voters has none.
    Probable,
    /// No replica that was to be asked has one.
    Certain,
}

/// One read, with the records in it by their position in the caller's list.
struct RecordRun {
    file: Arc<ValueFile>,
    offset: u64,
    length: usize,
    records: Vec<(usize, ValueLocation)>,
}

/// A record with its file.
pub(super) type FileRecord<'a> = (&'a Arc<ValueFile>, ValueLocation);

type ReadResult = Result<Bytes, ValueReadError>;

impl ValueReadError {
    /// Whether every replica that was to be asked has confirmed that it has no intact copy.
    pub fn is_lost(&self) -> bool {
        self.loss == ValueLoss::Certain
    }

    /// Whether at least a majority of the voters has. The others are silent, or at another revision.
    pub(crate) fn is_probably_lost(&self) -> bool {
        self.loss >= ValueLoss::Probable
    }
}

impl PinnedValue {
    /// Reads the value on this thread, and only from this node. For tests and tools.
    ///
    /// # Errors
    /// If the disk fails or the value is damaged.
    pub fn read_blocking(&self) -> Result<Bytes, ValueReadError> {
        join_extents(
            self.records()
                .map(|(file, at)| read_buffered(file, at).map_or_else(|| read_or_report(file, at), Ok)),
        )
    }

    /// `None` if one of its files is not among `files`.
    pub(super) fn new(value: ColdValue, files: &ValueFiles) -> Option<Self> {
        let files =
            value.extents().map(|extent| files.get(&extent.file()).cloned()).collect::<Option<_>>()?;
        Some(Self { files, value })
    }

    /// Whether part of it is in a damaged file that has no id.
    pub(super) fn may_be_foreign(&self) -> bool {
        self.files.iter().any(|file| file.id == ValueFileId::NONE && file.is_damaged())
    }

    /// The numbers of its files that are known to be damaged.
    pub(crate) fn damaged_files(&self) -> impl Iterator<Item = u32> {
        self.files.iter().filter(|file| file.is_damaged()).map(|file| file.number)
    }

    pub(super) fn records(&self) -> impl Iterator<Item = FileRecord<'_>> {
        self.files.iter().zip(self.value.extents())
    }
}

/// Reads values from this node's files, and reports the files that are damaged.
pub(crate) async fn read_pinned(values: &[PinnedValue]) -> Vec<ReadResult> {
    let records = Vec::from_iter(values.iter().flat_map(PinnedValue::records));
    let mut results = read_records(&records).await.into_iter();
    values.iter().map(|value| join_extents(results.by_ref().take(value.files.len()))).collect()
}

/// The bytes of all `extents`, or the first error. Consumes them all either way.
pub(crate) fn join_extents<E>(mut extents: impl Iterator<Item = Result<Bytes, E>>) -> Result<Bytes, E> {
    let first = extents.next().expect("a value in a file has an extent");
    let later = Vec::from_iter(extents);
    if later.is_empty() {
        return first;
    }
    let parts = std::iter::once(first).chain(later).collect::<Result<Vec<Bytes>, E>>()?;
    let joined: Vec<u8> = parts.concat();
    Ok(joined.into())
}

/// Like [`read_pinned`], for single records.
pub(super) async fn read_records(records: &[FileRecord<'_>]) -> Vec<ReadResult> {
    let mut results: Vec<Option<ReadResult>> =
        records.iter().map(|&(file, at)| read_buffered(file, at).map(Ok)).collect();
    let missing = (0..records.len()).filter(|at| results[*at].is_none()).collect();
    let jobs = into_jobs(into_runs(records, missing));
    if let Some(directory) = jobs.first().map(|runs| runs[0].file.directory.clone()) {
        let bytes: usize = jobs.iter().flatten().map(|run| run.length).sum();
        let threads = jobs.len().max(bytes / JOB_BYTES).min(PERMITS_PER_CALLER_MAX);
        let reserved = directory.reads.reserve(DiskReadKind::Values, threads as u32).await;
        let mut started = Vec::new();
        for runs in jobs {
            // Allocated here, so that the disk's threads keep no memory.
            let buffer = vec![0; runs.iter().map(|run| run.length).sum()];
            started.push(reserved.clone().read(async move { read_runs(&runs, buffer).await }));
        }
        let mut done = stream::iter(started).buffered(threads);
        while let Some(job) = done.next().await {
            job.into_iter().flatten().for_each(|(at, result)| results[at] = Some(result));
        }
    }
    let lost = || {
        Err(ValueReadError { why: "the thread that read it has failed".into(), loss: ValueLoss::Unproven })
    };
    results.into_iter().map(|result| result.unwrap_or_else(lost)).collect()
}

/// Reads and verifies one value. Blocks.
pub(crate) fn read_value(
    folder: &dyn ValueFolder,
    file: &str,
    id: ValueFileId,
    at: ValueLocation,
) -> Result<Bytes, DiskError> {
    let mut record = vec![0; at.record_bytes()];
    folder.read(file, at.offset(), &mut record)?;
    match id.is_intact(at, &record) {
        true => Ok(Bytes::from(record).slice(VALUE_HEADER_BYTES..)),
        false => {
            Err(DiskError::damaged(file, format!("the checksum at byte {} does not match", at.offset())))
        }
    }
}

fn read_buffered(file: &ValueFile, at: ValueLocation) -> Option<Bytes> {
    file.buffered_record(at).map(|record| record.slice(VALUE_HEADER_BYTES..))
}

fn read_or_report(file: &ValueFile, at: ValueLocation) -> ReadResult {
    if file.number == MISSING_FILE {
        file.report_damage(&MISSING_VALUE);
        return Err(ValueReadError { why: MISSING_VALUE.into(), loss: ValueLoss::Certain });
    }
    file.directory.folder().and_then(|folder| read_value(folder, &file.name, file.id, at)).map_err(|error| {
        if error.is_damage() {
            file.report_damage(&error);
        }
        let is_forbidden =
            matches!(&error, DiskError::Io { error, .. } if error.kind() == ErrorKind::PermissionDenied);
        let loss = if error.is_damage() && !is_forbidden { ValueLoss::Certain } else { ValueLoss::Unproven };
        ValueReadError { why: error.to_string(), loss }
    })
}

fn into_runs(records: &[FileRecord<'_>], mut positions: Vec<usize>) -> Vec<RecordRun> {
    positions.sort_unstable_by_key(|at| records[*at].1.address.to_bits());
    let mut runs: Vec<RecordRun> = Vec::new();
    for at in positions {
        let (file, location) = records[at];
        let (offset, length) = (location.offset(), location.record_bytes());
        let is_near = |run: &&mut RecordRun| {
            run.file.number == file.number
                && run.length < JOB_BYTES
                && offset <= run.offset + run.length as u64 + GAP_BYTES_MAX
        };
        match runs.last_mut().filter(is_near) {
            Some(run) => {
                run.length = run.length.max((offset - run.offset) as usize + length);
                run.records.push((at, location));
            }
            None => {
                runs.push(RecordRun { file: file.clone(), offset, length, records: vec![(at, location)] })
            }
        }
    }
    runs
}

fn into_jobs(runs: Vec<RecordRun>) -> Vec<Vec<RecordRun>> {
    let (mut jobs, mut bytes) = (Vec::<Vec<RecordRun>>::new(), 0);
    for run in runs {
        bytes += run.length;
        match jobs.last_mut().filter(|job| bytes <= JOB_BYTES && job.len() < JOB_RANGES_MAX) {
            Some(job) => job.push(run),
            None => {
                bytes = run.length;
                jobs.push(vec![run]);
            }
        }
    }
    jobs
}

/// Blocks.
async fn read_runs(runs: &[RecordRun], mut buffer: Vec<u8>) -> Vec<(usize, ReadResult)> {
    if let Ok(folder) = runs[0].file.directory.folder() {
        let ranges =
            runs.iter().map(|run| FileRange { file: &run.file.name, offset: run.offset, length: run.length });
        folder.prefetch(&Vec::from_iter(ranges)).await;
        let mut rest = &mut buffer[..];
        for run in runs {
            let (into, later) = rest.split_at_mut(run.length);
            if let Err(error) = folder.read(&run.file.name, run.offset, into) {
                tracing::debug!(file = run.file.name, %error, "a read failed; its values are read one by one");
            }
            rest = later;
        }
    }
    let (mut buffer, mut results) = (Bytes::from(buffer), Vec::new());
    for run in runs {
        let bytes = buffer.split_to(run.length);
        for &(at, location) in &run.records {
            let from = (location.offset() - run.offset) as usize;
            let record = bytes.slice(from..from + location.record_bytes());
            let is_intact = run.file.number != MISSING_FILE && run.file.id.is_intact(location, &record);
            let intact = is_intact.then(|| record.slice(VALUE_HEADER_BYTES..));
            results.push((at, intact.map_or_else(|| read_or_report(&run.file, location), Ok)));
        }
    }
    results
}
