//! Copies a running machine into a snapshot. A tiered machine's values go to its files, unless they are there already.

use super::{SharedStateMachine, SnapshotMemory};
use crate::capacity::admission::ScarceResourceKind;
use crate::capacity::flow_control::LogFlowControl;
use crate::consensus::snapshot_rate_limit::SnapshotRateLimiter;
use crate::error::StorageError;
use crate::storage::snapshot::writer::SnapshotWriter;
use crate::storage::snapshot::{SnapshotBuildGuard, SnapshotHandle, SnapshotStore};
use crate::types::{LogId, SnapshotMeta, TypeConfig};
use crate::values::file_set::{FLUSH_BYTES, ValueReferences};
use bytes::Bytes;
use openraft::storage::RaftSnapshotBuilder;
use raftstore_machine::{COPY_LAST_BYTES, Machine, MachineCopyId, SnapshotChunk, ValueLocation};
use std::io;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use tokio::time::Instant;

pub(super) type OpenraftSnapshot = openraft::type_config::alias::SnapshotOf<TypeConfig, SnapshotHandle>;

/// How much of the machine is copied under one hold of its lock: tens of microseconds of work.
const COPY_BYTES: usize = 96 << 10;

/// A copy that has produced this multiple of its initial size is being outrun by writers; it is finished under one long hold
/// of the lock instead of never.
const COPY_ROUNDS_MAX: u64 = 4;

/// The bytes copied between checks of the machine's size.
const RESIZE_CHECK_BYTES: u64 = 16 << 20;

/// See the [module](self).
pub(crate) struct SnapshotBuilder {
    pub(super) shared: Arc<SharedStateMachine>,
    pub(super) snapshots: SnapshotStore,
    pub(super) flow: Arc<LogFlowControl>,
    pub(super) bytes_per_second_max: u64,
}

/// Ends the copy on drop, so that the machine stops tracking changes for it.
struct SnapshotCopyGuard<'a> {
    shared: &'a SharedStateMachine,
    copy: MachineCopyId,
    /// If the copy refers to value files, the first that has taken values since it began. A key may move there after it was copied.
    first_writable_file: Option<u32>,
}

impl Drop for SnapshotCopyGuard<'_> {
    fn drop(&mut self) {
        self.shared.lock_write().machine.copy_end(self.copy);
    }
}

/// The data copied during one hold of the machine's lock.
#[derive(Default)]
struct SnapshotCopyBatch {
    pieces: Vec<Bytes>,
    /// The locations in them.
    locations: Vec<ValueLocation>,
    /// The bytes of the pieces, and of the values that went to files for them.
    bytes: u64,
    /// About how much is still to be copied.
    remaining: u64,
    /// The log position at which the copy is exact and the machine's memory there, once nothing remains.
    end: Option<(SnapshotMeta, SnapshotMemory)>,
    /// The bytes that this replica had applied by then.
    applied_bytes: u64,
}

impl SnapshotBuilder {
    /// Replaces the current snapshot by one of the same entries, which openraft would not ask for: its values may be in other files.
    /// Returns whether it did, which it does not if any further entry is applied.
    pub(crate) async fn rebuild_current_snapshot(&self) -> bool {
        let slot = self.snapshots.writer_slot_lock().acquire_for_build().await;
        let last = self.snapshots.current_snapshot().and_then(|snapshot| snapshot.meta.last_log_id);
        if last.is_none_or(|last| last.index() != self.shared.applied_index()) {
            return false;
        }
        let rebuilt = self.copy_machine(&slot, last, &mut 0).await.inspect_err(|error| {
            tracing::info!(group = %self.shared.group, %error, "snapshot was not rebuilt");
        });
        rebuilt.is_ok_and(|snapshot| snapshot.is_some())
    }

    fn begin_copy(&self) -> SnapshotCopyGuard<'_> {
        let (shared, mut state) = (&*self.shared, self.shared.lock_write());
        let first_writable_file =
            shared.uses_value_files().then(|| shared.values.lock_files().begin_snapshot());
        SnapshotCopyGuard { shared, copy: state.machine.copy_begin(), first_writable_file }
    }

    /// Copies one chunk; or all the rest if little remains or `finish` is set, so that writers cannot keep adding to it.
    /// `None` if the machine has aborted the copy, or if that takes values from memory, which they may have begun to leave.
    fn copy_next_batch(&self, copy: &SnapshotCopyGuard<'_>, finish: bool) -> Option<SnapshotCopyBatch> {
        let mut state = self.shared.lock_write();
        if state.machine.is_copy_aborted(copy.copy)
            || (copy.first_writable_file.is_none() && self.shared.uses_value_files())
        {
            return None;
        }
        let mut batch =
            SnapshotCopyBatch { applied_bytes: self.shared.applied_bytes(), ..Default::default() };
        loop {
            let step = self.copy_next_chunk(&mut *state.machine, copy, &mut batch);
            (batch.bytes, batch.remaining) = (batch.bytes + step.bytes.len() as u64, step.remaining);
            if !step.bytes.is_empty() {
                batch.pieces.push(Bytes::from(step.bytes));
            }
            if step.remaining == 0 {
                let end =
                    SnapshotMeta { last_log_id: state.applied, last_membership: state.membership.clone() };
                batch.end = Some((end, self.shared.snapshot_memory(&*state.machine)));
                return Some(batch);
            }
            if step.remaining > COPY_LAST_BYTES && !finish {
                return Some(batch);
            }
        }
    }

    fn copy_next_chunk(
        &self,
        machine: &mut dyn Machine,
        copy: &SnapshotCopyGuard<'_>,
        batch: &mut SnapshotCopyBatch,
    ) -> SnapshotChunk {
        let Some(tiered) = machine.tiered_mut().filter(|_| copy.first_writable_file.is_some()) else {
            return machine.copy_next(copy.copy, COPY_BYTES);
        };
        let (chunk, locations) = self.shared.values.update(tiered, |tiered, files| {
            tiered.copy_next_to_files(copy.copy, COPY_BYTES, &mut |value| {
                batch.bytes += value.len() as u64;
                files.append(value)
            })
        });
        batch.locations.extend(locations);
        chunk
    }

    /// Writes a batch, and its values once there are enough of them.
    async fn write_batch(
        &self,
        batch: &SnapshotCopyBatch,
        writer: &mut SnapshotWriter,
        references: &mut ValueReferences,
    ) -> Result<(), StorageError> {
        {
            let mut files = self.shared.values.lock_files();
            for location in &batch.locations {
                references.add(*location, &mut files);
            }
        }
        self.flush_value_files(writer).await?;
        for piece in &batch.pieces {
            writer.append_chunk(piece).await?;
        }
        Ok(())
    }

    async fn flush_value_files(&self, writer: &SnapshotWriter) -> Result<(), StorageError> {
        if self.shared.values.lock_files().unflushed_bytes() < FLUSH_BYTES {
            return Ok(());
        }
        let files = self.shared.values.lock_files().unflushed_files();
        writer.flush_value_files(files).await
    }

    /// The log that the last snapshot covers, as far as followers may hold it for the sake of value files.
    fn held_log_bytes(&self) -> u64 {
        let file_bytes = self.snapshots.current_snapshot().map_or(0, |it| it.manifest().value_file_bytes);
        self.flow.log_bytes().saturating_sub(self.shared.bytes_since_snapshot()).min(file_bytes / 2)
    }

    /// Builds a snapshot, or waits for one that the leader sends meanwhile. If the disk is full, waits for space: an error
    /// would make openraft stop the replica.
    async fn build_or_await_snapshot(&mut self) -> io::Result<OpenraftSnapshot> {
        let last_log_id = |snapshot: &SnapshotHandle| snapshot.meta.last_log_id;
        let before = self.snapshots.current_snapshot().as_ref().and_then(last_log_id);
        let mut aborted_copies = 0;
        loop {
            let slot = self.snapshots.writer_slot_lock().acquire_for_build().await;
            if let Some(snapshot) =
                self.snapshots.current_snapshot().filter(|current| last_log_id(current) > before)
            {
                return Ok(OpenraftSnapshot { meta: snapshot.meta.clone(), snapshot });
            }
            let group = self.shared.group;
            match self.copy_machine(&slot, None, &mut aborted_copies).await {
                Ok(Some(made)) => return Ok(made),
                Ok(None) => {
                    tracing::info!(%group, "snapshot given up: the leader sends one, memory is short, or values now move to files")
                }
                Err(error) if error.is_full() => {
                    drop(slot);
                    tracing::info!(%group, %error, "snapshot is waiting for disk space");
                    self.snapshots.wait_for_space(|| self.shared.data_bytes()).await?;
                }
                Err(error) => return Err(error.into()),
            }
        }
    }

    /// Copies the machine; `None` if an incoming snapshot preempted the copy, value files were enabled meanwhile, or the
    /// machine aborted the copy or went past `only_at`.
    async fn copy_machine(
        &self,
        slot: &SnapshotBuildGuard,
        only_at: Option<LogId>,
        aborted_copies: &mut u32,
    ) -> Result<Option<OpenraftSnapshot>, StorageError> {
        if self.shared.is_loading() {
            return Err(StorageError::Refused("the replica could not load its snapshot".into()));
        }
        let started = Instant::now();
        let mut writer = self.snapshots.create_writer(self.shared.data_bytes()).await?;
        // Attempts on a full disk must not keep adding to the buffers.
        self.flush_value_files(&writer).await?;
        let (copy, mut references) = (self.begin_copy(), ValueReferences::default());
        let (mut copied, mut began_with) = (0_u64, None);
        let mut pace = SnapshotRateLimiter::new(started, self.bytes_per_second_max);
        let last_bytes = self.snapshots.current_snapshot().map_or(0, |snapshot| snapshot.bytes);
        let (mut flow, mut sized) = (
            self.flow.limit_log_during_snapshot(last_bytes, self.shared.data_bytes(), self.held_log_bytes()),
            0,
        );
        let (applied_before, waited_before) = (self.shared.applied_bytes(), self.flow.total_wait_time());
        let (meta, memory, covered_bytes) = loop {
            let outrun = began_with.is_some_and(|bytes: u64| copied > bytes.saturating_mul(COPY_ROUNDS_MAX));
            let Some(step) = self.copy_next_batch(&copy, outrun) else {
                *aborted_copies += u32::from(self.shared.lock_read().machine.is_copy_aborted(copy.copy));
                return Ok(None);
            };
            if only_at.is_some_and(|only_at| self.shared.lock_read().applied != Some(only_at)) {
                return Ok(None);
            }
            began_with.get_or_insert(step.remaining.max(COPY_LAST_BYTES));
            let before = copied;
            copied += step.bytes;
            self.write_batch(&step, &mut writer, &mut references).await?;
            // Allowance is granted for bytes already on disk, apart from the write buffer, so a slow disk grants slowly.
            if copied - sized >= RESIZE_CHECK_BYTES {
                sized = copied;
                flow.update_data_size(self.shared.data_bytes());
            }
            if *aborted_copies > 0
                || self.snapshots.disk_reserve().write_admission().is_short_of(ScarceResourceKind::Memory)
            {
                flow.record_memory_shortage(*aborted_copies);
            }
            flow.record_copied(copied - before, step.remaining);
            if let Some((meta, memory)) = step.end {
                break (meta, memory, step.applied_bytes);
            }
            let log_bytes = self.shared.applied_bytes() - applied_before;
            let (now, awaited) = (Instant::now(), self.flow.should_block_writers());
            tokio::select! {
                biased;
                () = slot.wait_for_preemption() => return Ok(None),
                () = tokio::time::sleep_until(pace.record_copied_bytes(now, copied - before, log_bytes, awaited)) => {}
            }
        };
        let kept_from = copy.first_writable_file;
        drop(copy);
        writer.set_references(references);
        let snapshot = writer.finish_without_installing(meta.clone()).await?;
        self.snapshots.make_current(&snapshot).await?;
        if let Some(kept_from) = kept_from {
            self.shared.values.lock_files().release_unreferenced(&snapshot.value_files(), kept_from);
        }
        self.shared.record_snapshot(&snapshot, memory);
        drop(flow);
        self.shared.covered_bytes.fetch_max(covered_bytes, Ordering::Relaxed);
        let took_ms = started.elapsed().as_millis();
        let writers_waited_ms = (self.flow.total_wait_time() - waited_before).as_millis();
        let (group, bytes) = (self.shared.group, snapshot.bytes);
        let index = meta.last_log_id.map(|id| id.index());
        tracing::info!(%group, bytes, took_ms, writers_waited_ms, index, "snapshot made");
        Ok(Some(OpenraftSnapshot { meta, snapshot }))
    }
}

impl RaftSnapshotBuilder<TypeConfig> for SnapshotBuilder {
    type SnapshotData = SnapshotHandle;

    async fn build_snapshot(&mut self) -> io::Result<OpenraftSnapshot> {
        self.build_or_await_snapshot().await
    }
}
