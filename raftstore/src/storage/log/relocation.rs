//! Empties an old segment so that it can be removed, by rewriting its live entries into the current one.
//!
//! This module only reads, and queues what it read as carry operations. The log writer, which alone knows the log's current
//! state, omits entries that were purged, truncated or moved meanwhile. On disk a carry means "these entries are stored here
//! too", so a crash between the carry and the removal leaves two copies of the same entries, and recovery takes the later
//! one.

use super::index::LogEntryRun;
use super::queue::{QueuedWrite, WriteCompletionCallback};
use super::record::LogWriteOperation;
use super::segment::{RecordReader, segment_name};
use super::state::GroupStorage;
use crate::disk::DiskError;
use crate::error::StorageError;
use crate::storage::shared::SharedStorage;
use common::sort::SortIndirect;
use std::sync::Arc;

/// Queues everything in `segment` that is still needed. Blocks.
///
/// # Errors
/// If the segment cannot be read, or the storage has stopped.
pub(super) async fn relocate_live_entries(
    shared: Arc<SharedStorage>,
    segment: u64,
) -> Result<(), StorageError> {
    let mut runs = live_runs_in_segment(&shared, segment);
    // In on-disk order.
    runs.sort_indirect_by_key(|(group, run)| (run.sequence, group.id, run.first));
    let mut reader = match shared.disk.open(&segment_name(segment)) {
        Ok(table) => RecordReader::new(table),
        // Purges came first: no entry was live any more, and the segment is gone.
        Err(DiskError::Missing(_)) if live_runs_in_segment(&shared, segment).is_empty() => return Ok(()),
        Err(error) => return Err(error.into()),
    };
    for (group, run) in runs {
        if group.lock_state().durable.index.live_subruns(&run).is_empty() {
            continue;
        }
        let entries = reader.read_run(group.id, &run).map_err(|error| error.into_storage_error(segment))?;
        let item =
            QueuedWrite::new(&group, LogWriteOperation::Carry(entries), WriteCompletionCallback::Unawaited);
        shared.submit_write(QueuedWrite { origin: Some(Box::new(run)), ..item }, |_| Ok(())).await?;
    }
    Ok(())
}

/// The live runs of all groups in a segment.
fn live_runs_in_segment(shared: &SharedStorage, segment: u64) -> Vec<(Arc<GroupStorage>, LogEntryRun)> {
    let mut runs = Vec::new();
    for group in shared.all_groups() {
        let state = group.lock_state();
        runs.extend(state.durable.index.runs_in_segment(segment).map(|run| (Arc::clone(&group), run)));
    }
    runs
}
