//! Checks that a start would find every durable record of the node's log, whichever group it belongs to and whether or not that
//! still needs it. Unlike those of other reads, errors here never stop the storage.

use super::GroupLog;
use super::recovery::SegmentInfo;
use super::segment::{RecordReadError, RecordReader, segment_name};
use crate::disk::{DiskError, DiskReadKind};
use crate::error::StorageError;
use crate::locks::lock_mutex;
use crate::storage::shared::SharedStorage;
use std::sync::Arc;

impl GroupLog {
    /// The node's segments with the records that are durable by now, and the next one, which may be preallocated.
    pub(crate) fn segments_to_verify(&self) -> Vec<SegmentInfo> {
        let segments = lock_mutex(&self.shared_storage().segments);
        let next = segments.back().map(|last| SegmentInfo::empty(last.number + 1));
        segments.iter().copied().chain(next).collect()
    }

    /// Reads a segment from its files. Corruption is no error, but recorded as [`damage`](Self::damage).
    pub(crate) async fn verify_segment(&self, segment: SegmentInfo) -> Result<(), StorageError> {
        let shared = Arc::clone(self.shared_storage());
        let thread = shared.values.disk_reads().reserve(DiskReadKind::Verification, 1).await;
        thread.read(async move { check_segment(&shared, segment) }).await?
    }

    /// See [`Disk::repair_cells_and_mark`](crate::Disk::repair_cells_and_mark).
    pub(crate) async fn repair_cells_and_mark(&self) -> Result<u64, StorageError> {
        let shared = self.shared_storage();
        let disk = Arc::clone(&shared.disk);
        let thread = shared.values.disk_reads().reserve(DiskReadKind::Verification, 1).await;
        let repaired = thread.read(async move { disk.repair_cells_and_mark() }).await?;
        let repaired = repaired.map_err(StorageError::from);
        let error = repaired.as_ref().err();
        if error.is_none_or(StorageError::is_corruption) {
            *lock_mutex(&shared.cell_damage) = error.cloned();
        }
        repaired
    }
}

fn check_segment(shared: &SharedStorage, segment: SegmentInfo) -> Result<(), StorageError> {
    if shared.damaged_segments.contains(segment.number) {
        return Ok(());
    }
    // Damage shows twice, unlike a copy that a write in flight has torn.
    let Err(error) = read_records(shared, segment).or_else(|_| read_records(shared, segment)) else {
        return Ok(());
    };
    let is_unreadable = matches!(&error, RecordReadError::Disk(error) if error.is_device_error());
    let error = error.into_storage_error(segment.number);
    // The lock keeps the segment from being removed before it is reported.
    let segments = lock_mutex(&shared.segments);
    if segments.front().is_none_or(|oldest| segment.number < oldest.number) {
        return Ok(());
    }
    if !is_unreadable && !error.is_corruption() {
        return Err(error);
    }
    shared.damaged_segments.report(segment.number, error);
    drop(segments);
    shared.queue.wake_writer();
    Ok(())
}

/// Ignores what follows the known records: that is being written, or was torn by a crash.
fn read_records(shared: &SharedStorage, segment: SegmentInfo) -> Result<(), RecordReadError> {
    let mut reader = match shared.disk.open_uncached(&segment_name(segment.number)) {
        Err(DiskError::Missing(_)) if segment.sequences().is_empty() => return Ok(()),
        opened => RecordReader::new(opened.map_err(RecordReadError::Disk)?),
    };
    for sequence in segment.sequences() {
        let damaged = |why: &str| RecordReadError::Damaged { sequence, why: why.to_owned() };
        let record = reader.next()?.filter(|record| record.sequence == sequence);
        let record = record.ok_or_else(|| damaged("it is missing"))?;
        if record.owner.is_some() && record.owner != shared.owner.get().copied() {
            return Err(damaged("another disk wrote it"));
        }
    }
    Ok(())
}
