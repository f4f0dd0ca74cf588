//! One group's log state in two versions: the replica's view, in which every accepted call has taken effect, and the durable
//! state, in which only synced ones have.
//!
//! The view is changed by the group's own calls, the durable side only by the log writer (and by recovery,
//! before it starts), in the order of the records.

use super::index::{EntryLocationIndex, LogEntryRun, SegmentUsageTable, split_into_runs};
use super::record::{GroupLogCheckpoint, LogWriteOperation, entry_bytes, index_after};
use super::tail::{LogTailCache, fair_size_limit};
use crate::locks::lock_mutex;
use crate::storage::snapshot_tables::{SnapshotHandle, StoredSnapshot};
use crate::types::{Entry, LogId, Vote};
use common::sort::SortIndirect;
use proto::GroupId;
use std::ops::Range;
use std::sync::{Arc, Mutex, MutexGuard, Weak};
use tokio::time::Instant;

/// One group's storage on this node.
#[derive(Debug)]
pub(crate) struct GroupStorage {
    pub(crate) id: GroupId,
    lock_state: Mutex<GroupLogState>,
}

/// Both sides, under one lock, so that a reader sees them together.
#[derive(Debug, Default)]
pub(crate) struct GroupLogState {
    pub(crate) view: ReplicaLogView,
    pub(crate) durable: DurableLogState,
    /// How often the group was erased since this process started. A write begun before an erasure must not reach the disk
    /// after it, or a dropped group would come back.
    pub(crate) times_forgotten: u64,
}

/// The log as the replica sees it.
#[derive(Debug, Default)]
pub(crate) struct ReplicaLogView {
    /// The last vote that was saved. Its term and candidate are durable before it shows here.
    pub(crate) vote: Option<Vote>,
    /// Whether a later vote waits for the disk.
    pub(crate) is_syncing_vote: bool,
    /// From when until when the last vote did.
    pub(crate) last_vote_sync: Option<Range<Instant>>,
    pub(crate) committed: Option<LogId>,
    pub(crate) purged: Option<LogId>,
    /// The last entry, or `purged` where there is none.
    pub(crate) last: Option<LogId>,
    pub(crate) tail: LogTailCache,
    /// How often the log was truncated. Entries queued before a truncation may no longer be in it.
    pub(crate) truncations: u64,
    /// About what the entries take on disk, each once.
    pub(crate) log_bytes: u64,
}

/// The log state that is synced to disk.
#[derive(Debug, Default)]
pub(crate) struct DurableLogState {
    pub(crate) checkpoint: GroupLogCheckpoint,
    pub(crate) index: EntryLocationIndex,
    /// The snapshot that the checkpoint names.
    pub(crate) snapshot: Option<SnapshotHandle>,
    /// Earlier snapshots that a reader may still hold.
    pub(crate) retired: Vec<Weak<StoredSnapshot>>,
}

impl GroupStorage {
    pub(crate) fn new(id: GroupId) -> Self {
        Self { id, lock_state: Mutex::default() }
    }

    pub(crate) fn lock_state(&self) -> MutexGuard<'_, GroupLogState> {
        lock_mutex(&self.lock_state)
    }
}

impl GroupLogState {
    /// Whether the group has no stored state and no writes in flight.
    pub(crate) fn has_no_state(&self) -> bool {
        let Self { view, durable, .. } = self;
        durable.checkpoint == GroupLogCheckpoint::default() && view.last.is_none() && view.vote.is_none()
    }

    /// The size of the last snapshot and the log after it.
    pub(crate) fn snapshot_and_log_bytes(&self) -> u64 {
        self.durable.snapshot.as_ref().map_or(0, |snapshot| snapshot.bytes) + self.view.log_bytes
    }

    /// Appends to the view. Fails with a description if the entries do not follow the last one.
    pub(crate) fn append_to_view(&mut self, entries: Vec<Entry>) -> Result<(), String> {
        let view = &mut self.view;
        // The first entry of an empty log may have any index: a snapshot may have gone before it.
        let mut next = view.last.map(|last| last.index() + 1);
        for entry in &entries {
            let index = entry.log_id.index();
            if next.is_some_and(|next| next != index) {
                return Err(format!("entry {index} does not follow {}", next.unwrap_or(0).saturating_sub(1)));
            }
            next = Some(index + 1);
        }
        for entry in entries {
            view.log_bytes += entry_bytes(&entry) as u64;
            view.last = Some(entry.log_id);
            view.tail.push(entry);
        }
        Ok(())
    }

    /// Cuts the view back to the entries up to `after`.
    pub(crate) fn truncate_view(&mut self, after: Option<LogId>) {
        let Self { view, durable, .. } = self;
        let end = index_after(after.as_ref());
        if index_after(view.last.as_ref()) > end {
            view.log_bytes -= range_bytes(view, &durable.index, end, u64::MAX);
            view.tail.truncate_from(end);
            view.last = after.max(view.purged);
            view.truncations += 1;
        }
    }

    /// About what the view's entries after `index` take on disk.
    pub(crate) fn bytes_after(&self, index: u64) -> u64 {
        range_bytes(&self.view, &self.durable.index, index + 1, u64::MAX)
    }

    /// Forgets the view's entries up to `upto`.
    pub(crate) fn purge_view_up_to(&mut self, upto: LogId) {
        let Self { view, durable, .. } = self;
        if view.purged.is_some_and(|purged| purged >= upto) {
            return;
        }
        let start = upto.index() + 1;
        view.log_bytes -= range_bytes(view, &durable.index, index_after(view.purged.as_ref()), start);
        view.tail.purge_before(start);
        view.purged = Some(upto);
        if index_after(view.last.as_ref()) <= start {
            view.last = Some(upto);
            view.log_bytes = 0;
        }
    }
}

/// About what the view's entries from `start` up to `end` take; never more than all of them.
fn range_bytes(view: &ReplicaLogView, index: &EntryLocationIndex, start: u64, end: u64) -> u64 {
    let in_memory = view.tail.first_index().unwrap_or(index_after(view.last.as_ref()));
    let disk: u64 = index.runs_in_range(start, end.min(in_memory).max(start)).map(|run| run.bytes).sum();
    let memory: u64 = view.tail.range(start.max(in_memory), end).map(|entry| entry_bytes(entry) as u64).sum();
    (disk + memory).min(view.log_bytes)
}

impl DurableLogState {
    /// Replaces the checkpoint's snapshot with another, or with none.
    pub(crate) fn replace_snapshot(&mut self, snapshot: Option<SnapshotHandle>) {
        let old = std::mem::replace(&mut self.snapshot, snapshot);
        self.retired.retain(|retired| retired.strong_count() > 0);
        self.retired.extend(old.map(SnapshotHandle::mark_superseded));
    }

    /// Applies an operation that a record in `segment` has made durable.
    pub(crate) fn apply_durable_operation(
        &mut self,
        operation: &LogWriteOperation,
        segment: u64,
        sequence: u64,
        ledger: &mut SegmentUsageTable,
    ) {
        let Self { checkpoint, index, .. } = self;
        match operation {
            LogWriteOperation::Begin(_) => {}
            LogWriteOperation::Append(entries) => {
                for run in split_into_runs(entries, segment, sequence) {
                    index.append_run_replacing_suffix(run, ledger);
                }
                if let (None, Some(first)) = (checkpoint.last, entries.first()) {
                    checkpoint.first = first.log_id.index();
                }
                checkpoint.last = entries.last().map(|entry| entry.log_id).or(checkpoint.last);
            }
            LogWriteOperation::Vote(vote) => checkpoint.vote = Some(*vote),
            LogWriteOperation::Truncate(after) => {
                index.truncate_from(index_after(after.as_ref()), ledger);
                if index_after(checkpoint.last.as_ref()) > index_after(after.as_ref()) {
                    checkpoint.last = (*after).max(checkpoint.purged);
                }
            }
            LogWriteOperation::Purge(upto) => {
                index.purge_before(upto.index() + 1, ledger);
                checkpoint.purged = checkpoint.purged.max(Some(*upto));
                checkpoint.clamp_last_to_purged();
                checkpoint.first = checkpoint.first.max(upto.index() + 1);
            }
            LogWriteOperation::Commit(committed) => checkpoint.committed = *committed,
            LogWriteOperation::Snapshot(manifest) => checkpoint.snapshot = Some((**manifest).clone()),
            LogWriteOperation::Carry(entries) => {
                split_into_runs(entries, segment, sequence)
                    .into_iter()
                    .for_each(|run| index.relocate_run(run, ledger));
            }
            LogWriteOperation::Checkpoint(whole) => {
                *checkpoint = (**whole).clone();
                // Builds of level 2 and below took the entry of the latest term for the last one.
                checkpoint.clamp_last_to_purged();
            }
            LogWriteOperation::Forget => {
                index.truncate_from(0, ledger);
                *checkpoint = GroupLogCheckpoint::default();
            }
        }
    }

    /// Describes any gap or contradiction between the checkpoint and the entries found.
    pub(crate) fn find_inconsistency(&self) -> Option<String> {
        let Self { checkpoint, index, .. } = self;
        if let Some((last, next)) = index.first_gap() {
            return Some(format!("entries {} to {} are missing", last + 1, next - 1));
        }
        let last = index.last_run().map(|run: &LogEntryRun| (run.term, run.last));
        let known = checkpoint.last.map(|id| (id.committed_leader_id().term, id.index()));
        let purged = checkpoint.purged.map(|id| (id.committed_leader_id().term, id.index()));
        if last.or(purged) != known {
            return Some(format!(
                "the last entry (term, index) should be {known:?}, is {:?}",
                last.or(purged)
            ));
        }
        let first = index.first_run().map(|run| run.first).filter(|first| *first != checkpoint.first);
        let first = first.map(|first| format!("the first entry should be {}, is {first}", checkpoint.first));
        first.or_else(|| self.find_term_conflict())
    }

    /// Describes any log entry whose term differs from that in the commit mark or the snapshot. Committed entries are never
    /// replaced, and entries that conflict with a snapshot are truncated before it is installed.
    fn find_term_conflict(&self) -> Option<String> {
        let Self { checkpoint, index, .. } = self;
        let is_other = |(what, id): (&str, LogId)| {
            let (term, at) = (id.committed_leader_id().term, id.index());
            let purged = checkpoint.purged.filter(|purged| purged.index() == at);
            let there = index.runs_in_range(at, at + 1).next().map(|run| run.term);
            let there = there.or(purged.map(|purged| purged.committed_leader_id().term))?;
            (there != term)
                .then(|| format!("entry {at} is of term {there} in the log, of {term} by the {what}"))
        };
        let snapshot = checkpoint.snapshot.as_ref().and_then(|manifest| manifest.meta.last_log_id);
        let markers = [("commit mark", checkpoint.committed), ("snapshot", snapshot)];
        markers.into_iter().filter_map(|(what, id)| Some((what, id?))).find_map(is_other)
    }
}

/// Evicts entries if the groups' tails together exceed `bytes_max`, down to seven eighths of it so that evictions are spaced
/// out. The largest tails shrink first, to a common level: a quiet group keeps its few entries beside a busy one.
pub(crate) fn trim_tail_caches<'a>(groups: impl Iterator<Item = &'a Arc<GroupStorage>>, bytes_max: usize) {
    let mut tails: Vec<(usize, &Arc<GroupStorage>)> =
        groups.map(|group| (group.lock_state().view.tail.size_bytes(), group)).collect();
    let total: usize = tails.iter().map(|(bytes, _)| bytes).sum();
    if total <= bytes_max {
        return;
    }
    tails.sort_indirect_by_key(|(bytes, group)| (*bytes, group.id));
    let level = fair_size_limit(tails.iter().map(|(bytes, _)| *bytes), tails.len(), bytes_max / 8 * 7);
    for (_, group) in tails.iter().filter(|(bytes, _)| *bytes > level) {
        group.lock_state().view.tail.release_before(u64::MAX, level);
    }
}
