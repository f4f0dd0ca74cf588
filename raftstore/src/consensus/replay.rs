//! Restores a starting replica's machine from its snapshot and the committed entries of its log.
//!
//! openraft would do that too, but reads 64 entries at once whatever their size: up to 128 MiB beside the data. It finds
//! nothing left to do afterwards, and still checks the log.

use super::state_machine::adapter::OpenraftStateMachine;
use crate::storage::log::GroupLog;
use crate::storage::log::record::index_after;
use crate::values::start_check::check_value_files;
use futures_util::StreamExt;
use openraft::storage::{RaftLogReader, RaftLogStorage, RaftStateMachine};
use std::io;
use std::pin::pin;

/// Other tasks run after so much log, among them those that count memory and evict values.
const YIELD_BYTES: u64 = 64 << 10;

/// Loads the current snapshot into the empty machine, applies the committed entries after it, and checks its value files.
pub(crate) async fn restore_machine(
    machine: &mut OpenraftStateMachine,
    log: &mut GroupLog,
) -> io::Result<()> {
    let mut start = 0;
    if let Some(current) = machine.get_current_snapshot().await? {
        start = index_after(current.meta.last_log_id.as_ref());
        machine.install_snapshot(&current.meta, current.snapshot).await?;
    }
    let end = index_after(log.read_committed().await?.as_ref());
    // openraft reports a gap between the snapshot and the log.
    if start < index_after(log.get_log_state().await?.last_purged_log_id.as_ref()) {
        return Ok(());
    }
    replay_entries(machine, log, start, end).await?;
    // The machine is at its largest, and openraft's check opens the log's first segment.
    log.close_replayed_segments(machine.shared.unevictable_bytes()).await?;
    if let Some(snapshot) = machine.snapshots.current_snapshot() {
        check_value_files(&machine.shared, &snapshot).await;
    }
    Ok(())
}

async fn replay_entries(
    machine: &OpenraftStateMachine,
    log: &mut GroupLog,
    start: u64,
    end: u64,
) -> io::Result<()> {
    let mut entries = pin!(log.entries_stream(start..end).await);
    let mut counted_bytes = machine.shared.unevictable_bytes();
    let mut yielded_at = machine.shared.applied_bytes();
    while let Some(entry) = entries.next().await.transpose()? {
        machine.shared.values.store.memory.wait_for_room().await;
        machine.shared.apply_entry(entry.log_id, entry.payload, false)?;
        if machine.shared.applied_bytes() - yielded_at >= YIELD_BYTES {
            yielded_at = machine.shared.applied_bytes();
            let grown_bytes = machine.shared.unevictable_bytes().saturating_sub(counted_bytes);
            counted_bytes += grown_bytes;
            machine.shared.values.store.memory.reduce_budget(grown_bytes);
            tokio::task::yield_now().await;
        }
    }
    Ok(())
}
