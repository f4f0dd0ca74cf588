//! Empties an old segment so that it can be removed, by rewriting its live entries into the current one.
//!
//! This module only reads, and queues what it read as carry operations. The log writer, which alone knows the log's current
//! state, omits entries that were purged, truncated or moved meanwhile. On disk a carry means "these entries are stored here
//! too", so a crash between the carry and the removal leaves two copies of the same entries, and recovery takes the later
//! one.

use super::index::Run;
use super::queue::{Done, Item};
use super::record::Operation;
use super::segment::{RecordReader, segment_name};
use super::state::Group;
use crate::disk::DiskError;
use crate::error::StorageError;
use crate::storage::shared::Shared;
use std::sync::Arc;

/// Queues everything in `segment` that is still needed. Blocks.
///
/// # Errors
/// If the segment cannot be read, or the storage has stopped.
pub(super) async fn carry(shared: Arc<Shared>, segment: u64) -> Result<(), StorageError> {
    let mut runs = runs_in(&shared, segment);
    // In on-disk order.
    runs.sort_by_key(|(group, run)| (run.sequence, group.id, run.first));
    let mut reader = match shared.disk.open(&segment_name(segment)) {
        Ok(table) => RecordReader::new(table),
        // Purges came first: no entry was live any more, and the segment is gone.
        Err(DiskError::Missing(_)) if runs_in(&shared, segment).is_empty() => return Ok(()),
        Err(error) => return Err(error.into()),
    };
    for (group, run) in runs {
        if group.state().durable.index.standing(&run).is_empty() {
            continue;
        }
        let entries = reader.entries(group.id, &run).map_err(|error| error.at(segment))?;
        let item = Item::new(&group, Operation::Carry(entries), Done::Unawaited);
        shared.submit(Item { origin: Some(Box::new(run)), ..item }, |_| Ok(())).await?;
    }
    Ok(())
}

/// The live runs of all groups in a segment.
fn runs_in(shared: &Shared, segment: u64) -> Vec<(Arc<Group>, Run)> {
    let mut runs = Vec::new();
    for group in shared.all_groups() {
        let state = group.state();
        runs.extend(state.durable.index.in_segment(segment).map(|run| (Arc::clone(&group), run)));
    }
    runs
}
