//! The log writer: one per node, and the only task that writes the log.
//!
//! It takes everything queued, writes it as one record, syncs once, and then notifies the callers. Between records it does
//! maintenance: it trims the in-memory tails, and starts background tasks that let the segment's table catch up, preallocate
//! the next segment's table and close the last one's, remove empty segments, compact old ones (see [`super::relocate_live_entries`]), remove
//! old snapshots' tables, and sync the mark. The first error in any of them stops the writer. When disk space is low, it
//! rotates to a new segment as soon as most of the current one is dead, so that this one can be removed.
//!
//! Crash points. A record counts once it is complete, so a crash before or during its sync may or may not keep it; no caller
//! was acknowledged. The mark is written after the sync, so it never names a record that is not durable. A segment is
//! removed only after the record that made it obsolete (a purge, a carry, and in any case the checkpoint that begins a later
//! segment) was synced; a crash in between leaves an extra segment, which recovery reads like any other. Segments are
//! removed oldest first, so the remaining ones have no gap. Recovery treats a preallocated table that was never written as
//! an empty segment. It is removed like any other, after those before it.

use super::queue::{QueuedWrite, WriteCompletionCallback};
use super::record::{GroupLogCheckpoint, LogWriteOperation, RecordEncoder};
use super::recovery::{LogWriterSegmentState, SegmentInfo};
use super::relocation::relocate_live_entries;
use super::segment::{parse_segment_name, segment_name};
use super::state::{GroupStorage, trim_tail_caches};
use crate::disk::{DiskError, ExpectedSyncFrequency, NumberKeyedTable, run_blocking_io};
use crate::error::StorageError;
use crate::locks::lock_mutex;
use crate::mutation;
use crate::pause::ProcessPauseStopwatch;
use crate::storage::increment_by;
use crate::storage::shared::SharedStorage;
use crate::types::LogId;
use crate::values::location::parse_value_file_name;
use proto::GroupId;
use std::collections::BTreeMap;
use std::future::Future;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;
use tokio::task::JoinHandle;
use tokio::time::Instant;

/// While records are written, the mark is synced this often.
const MARK_SYNC_INTERVAL: Duration = Duration::from_secs(1);

/// A sync that takes this long is logged: every write of the node waits for it.
const SLOW_SYNC: Duration = Duration::from_millis(100);

/// The minimum interval between slow-sync warnings: on a permanently slow disk every sync is slow.
const SLOW_SYNC_LOG_INTERVAL: Duration = Duration::from_secs(1);

/// The smallest segment that is rotated early: the next segment's table takes this much.
const EARLY_ROTATION_BYTES_MIN: u64 = 4 << 20;

/// A segment whose live entries take at most this fraction of a full one is compacted once this fraction of the slack is dead. A few entries of an idle group
/// hold all later segments, and a start reads them all.
const SPARSE_SEGMENT_SHARE: u64 = 64;
const SPARSE_SLACK_SHARE: u64 = 8;

/// Slow syncs since the last warning.
#[derive(Debug, Default)]
struct SlowSyncTracker {
    count: u64,
    longest: Duration,
    last_logged: Option<Instant>,
}

impl SlowSyncTracker {
    /// Records a sync that ended `now`. If a warning is due, returns the number of slow syncs and the longest duration.
    fn record_sync(&mut self, took: Duration, now: Instant) -> Option<(u64, Duration)> {
        if took < SLOW_SYNC {
            return None;
        }
        self.count += 1;
        self.longest = self.longest.max(took);
        if self.last_logged.is_some_and(|logged_at| now - logged_at < SLOW_SYNC_LOG_INTERVAL) {
            return None;
        }
        let Self { count, longest, .. } =
            std::mem::replace(self, Self { last_logged: Some(now), ..Self::default() });
        Some((count, longest))
    }
}

/// See the [module](self).
pub(crate) struct LogWriter {
    shared: Arc<SharedStorage>,
    log: LogWriterSegmentState,
    /// The table of the last segment, once this writer has begun it. A segment of an earlier start is never
    /// written again.
    active: Option<Arc<dyn NumberKeyedTable>>,
    /// The next segment's table, once preallocated: creating it takes several syncs.
    spare: Arc<Mutex<Option<Arc<dyn NumberKeyedTable>>>>,
    /// Whether the next record begins another segment, though this one is not full.
    rotates_early: bool,
    /// Bytes of entries written since the tails were last levelled.
    fresh: usize,
    mark_synced: Instant,
    slow_syncs: SlowSyncTracker,
    /// Background tasks for work that should not block the log.
    catching_up: BackgroundDiskTask,
    making_spare: BackgroundDiskTask,
    retiring: BackgroundDiskTask,
    emptying: BackgroundDiskTask,
    removing: BackgroundDiskTask,
    syncing_mark: BackgroundDiskTask,
}

/// Background disk work; at most one task of each kind runs at a time.
#[derive(Debug, Default)]
struct BackgroundDiskTask {
    task: Option<JoinHandle<()>>,
    /// Cleared by the task before it wakes the writer.
    busy: Arc<AtomicBool>,
}

impl BackgroundDiskTask {
    fn is_idle(&self) -> bool {
        !self.busy.load(Ordering::Acquire)
    }

    /// Starts work whose error stops the storage. Wakes the writer afterwards.
    fn start_disk_task(
        &mut self,
        shared: &Arc<SharedStorage>,
        work: impl Future<Output = Result<(), StorageError>> + Send + 'static,
    ) {
        let (shared, busy) = (Arc::clone(shared), Arc::clone(&self.busy));
        busy.store(true, Ordering::Release);
        self.task = Some(common::task::spawn(async move {
            match run_blocking_io(&shared.disk, work).await.map_err(StorageError::from).flatten() {
                // The storage is closing; the work is done another time.
                Ok(()) | Err(StorageError::Closed) => {
                    busy.store(false, Ordering::Release);
                    shared.queue.wake_writer();
                }
                Err(error) => shared.stop_with_error(error),
            }
        }));
    }

    async fn join_disk_task(&mut self) {
        // Work that the runtime's shutdown cancels is done after the next start.
        if let Some(work) = self.task.take()
            && let Err(error) = work.await
            && !error.is_cancelled()
        {
            tracing::error!(%error, "disk work was lost");
        }
    }
}

/// Reports on drop that the writer has ended, however it ends.
struct WriterExitGuard {
    shared: Arc<SharedStorage>,
    orderly: bool,
}

impl Drop for WriterExitGuard {
    fn drop(&mut self) {
        if !self.orderly {
            self.shared.stop_with_error(DiskError::Gone("the log writer was lost").into());
        }
        self.shared.open_segments.clear();
        self.shared.mark_writer_ended();
    }
}

impl LogWriter {
    pub(crate) fn new(shared: Arc<SharedStorage>, log: LogWriterSegmentState) -> Self {
        let writer = Self {
            shared,
            log,
            active: None,
            spare: Arc::default(),
            rotates_early: false,
            fresh: 0,
            mark_synced: Instant::now(),
            slow_syncs: SlowSyncTracker::default(),
            catching_up: BackgroundDiskTask::default(),
            making_spare: BackgroundDiskTask::default(),
            retiring: BackgroundDiskTask::default(),
            emptying: BackgroundDiskTask::default(),
            removing: BackgroundDiskTask::default(),
            syncing_mark: BackgroundDiskTask::default(),
        };
        writer.update_gauges();
        lock_mutex(&writer.shared.segments).clone_from(&writer.log.segments);
        writer
    }

    /// Works until the queue is closed and empty, or until the first error.
    pub(crate) async fn run(mut self) {
        let mut end = WriterExitGuard { shared: Arc::clone(&self.shared), orderly: false };
        let outcome = self.write_until_closed().await;
        end.orderly = true;
        if let Err(error) = outcome {
            end.shared.stop_with_error(error);
        }
        // Release the ballast before closing the tables: closing a failed one may hang.
        if end.shared.check_not_failed().is_err_and(|error| error.is_full()) {
            end.shared.reserve.release_ballast();
        }
        drop(self);
    }

    async fn write_until_closed(&mut self) -> Result<(), StorageError> {
        while let Some(batch) = self.shared.queue.next_batch(self.shared.config.record_bytes_max).await {
            self.write_batch(batch).await?;
            self.rotate_early_if_due().await?;
            self.run_maintenance();
        }
        let chores = [
            &mut self.catching_up,
            &mut self.making_spare,
            &mut self.retiring,
            &mut self.emptying,
            &mut self.removing,
            &mut self.syncing_mark,
        ];
        for chore in chores {
            chore.join_disk_task().await;
        }
        self.shared.check_not_failed()?;
        if lock_mutex(&self.spare).take().is_some() {
            self.shared.disk.remove(&segment_name(self.next_segment_number()))?;
        }
        // A failure of the mark alone harms no acknowledged write, but indicates a failing disk.
        if self.active.is_some() {
            self.shared.disk.sync_mark()?;
        }
        Ok(())
    }

    async fn write_batch(&mut self, batch: Vec<QueuedWrite>) -> Result<(), StorageError> {
        let (items, overtaken) = self.select_writes_to_persist(batch);
        let written = match self.shared.check_not_failed() {
            Ok(()) if items.is_empty() => Ok(()),
            Ok(()) => self.write_record(&items).await,
            // A background task or other disk work failed.
            stopped => stopped,
        };
        match &written {
            Ok(()) => self.apply_durable_writes(items),
            Err(error) => {
                // Stop the storage before notifying the callers: none of them may find it still open.
                self.shared.stop_with_error(error.clone());
                items.into_iter().for_each(|item| item.done.complete(Err(error.clone())));
            }
        }
        overtaken.into_iter().for_each(|done| done.complete(written.clone()));
        written
    }

    /// Starts a new segment if the last is damaged, or if space is low and that frees much of it.
    async fn rotate_early_if_due(&mut self) -> Result<(), StorageError> {
        let Some(last) = self.log.segments.back() else { return Ok(()) };
        let needed = self.log.ledger.segment_usage(last.number).bytes;
        let frees_space = self.active.is_some()
            && last.bytes >= EARLY_ROTATION_BYTES_MIN.max(2 * needed)
            && self.shared.reserve.is_space_low();
        if !frees_space && !self.shared.damaged_segments.contains(last.number) {
            return Ok(());
        }
        self.shared.check_not_failed()?;
        self.rotates_early = true;
        self.write_record(&[]).await
    }

    /// The items of a batch that must still be written, carries first, because they describe the log before the batch. Also
    /// returns the completions of snapshots that newer ones have superseded.
    fn select_writes_to_persist(
        &self,
        batch: Vec<QueuedWrite>,
    ) -> (Vec<QueuedWrite>, Vec<WriteCompletionCallback>) {
        let mut newest: BTreeMap<GroupId, Option<LogId>> = BTreeMap::new();
        let (mut carries, mut others, mut overtaken) = (Vec::new(), Vec::new(), Vec::new());
        for mut item in batch {
            match &mut item.operation {
                LogWriteOperation::Carry(_) => carries.extend(retain_live_entries(item)),
                LogWriteOperation::Snapshot(manifest) => {
                    let current = || current_snapshot_log_id(&item.group);
                    let newest = newest.entry(item.group.id).or_insert_with(current);
                    if manifest.meta.last_log_id < *newest {
                        overtaken.push(item.done);
                    } else {
                        *newest = manifest.meta.last_log_id;
                        others.push(item);
                    }
                }
                _ => others.push(item),
            }
        }
        carries.append(&mut others);
        (carries, overtaken)
    }

    async fn write_record(&mut self, items: &[QueuedWrite]) -> Result<(), StorageError> {
        let mut record = RecordEncoder::with_capacity(items.iter().map(|item| item.bytes).sum());
        self.shared.counters.begin_sync();
        let table = self.ensure_active_table(&mut record).await?;
        items.iter().for_each(|item| record.push_operation(item.group.id, &item.operation));
        let sequence = self.log.sequence + 1;
        let mut bytes = 0;
        // A put may have to wait for earlier puts.
        let (pauses, started) = (ProcessPauseStopwatch::start(), Instant::now());
        for (key, part) in record.parts(sequence, self.shared.record_owner()) {
            self.shared.reserve.ensure_log_space(part.len() as u64);
            table.put(key, &part)?;
            bytes += part.len() as u64;
        }
        mutation::sync_log_table(&table).await?;
        // Time during which the process was suspended does not count as disk latency.
        let (counters, took) =
            (&self.shared.counters, started.elapsed().saturating_sub(pauses.total_paused_time()));
        counters.record_sync(took);
        if let Some((count, longest)) = self.slow_syncs.record_sync(took, Instant::now()) {
            let longest_ms = longest.as_millis();
            tracing::warn!(longest_ms, count, "disk is slow: syncs of the log take long");
        }
        increment_by(&counters.records, 1);
        increment_by(&counters.bytes_written, bytes);
        self.shared.reserve.record_log_growth(bytes);
        self.log.sequence = sequence;
        if let Some(segment) = self.log.segments.back_mut() {
            segment.add_record(sequence, bytes);
            publish_last_segment(&self.shared, *segment);
        }
        self.shared.disk.write_mark(sequence)?;
        Ok(())
    }

    /// The table to write to. If it is new, adds the segment's first operations to the record.
    async fn ensure_active_table(
        &mut self,
        record: &mut RecordEncoder,
    ) -> Result<Arc<dyn NumberKeyedTable>, StorageError> {
        if let (Some(table), Some(segment)) = (&self.active, self.log.segments.back())
            && segment.bytes < self.shared.config.segment_bytes
            && !self.rotates_early
        {
            return Ok(Arc::clone(table));
        }
        if let Some(full) = self.active.take() {
            self.close_full_segment(full).await;
        }
        self.rotates_early = false;
        let number = self.next_segment_number();
        self.making_spare.join_disk_task().await;
        self.shared.check_not_failed()?;
        let spare = lock_mutex(&self.spare).take();
        let table = match spare {
            Some(spare) => spare,
            None => self.shared.disk.create(&segment_name(number), ExpectedSyncFrequency::Often)?,
        };
        self.log.segments.push_back(SegmentInfo::empty(number));
        self.active = Some(Arc::clone(&table));
        record.push_operation(GroupId(0), &LogWriteOperation::Begin(number));
        for group in self.shared.all_groups() {
            let checkpoint = group.lock_state().durable.checkpoint.clone();
            if checkpoint != GroupLogCheckpoint::default() {
                record.push_operation(group.id, &LogWriteOperation::Checkpoint(Box::new(checkpoint)));
            }
        }
        Ok(table)
    }

    fn next_segment_number(&self) -> u64 {
        self.log.segments.back().map_or(self.log.last_quarantined, |segment| segment.number) + 1
    }

    /// Closes a full segment's table, which flushes its journals to sled once no replica reads it, and syncs the mark.
    async fn close_full_segment(&mut self, full: Arc<dyn NumberKeyedTable>) {
        self.retiring.join_disk_task().await;
        let disk = Arc::clone(&self.shared.disk);
        self.retiring.start_disk_task(&self.shared, async move {
            drop(full);
            Ok(disk.sync_mark()?)
        });
    }

    /// Starts the work on the active segment's table that a later sync would otherwise wait for.
    fn start_table_catch_up(&mut self) {
        let Some(table) = self.active.as_ref().filter(|_| self.catching_up.is_idle()) else { return };
        if table.is_behind() {
            let (table, shared) = (Arc::clone(table), Arc::clone(&self.shared));
            self.catching_up.start_disk_task(&self.shared, async move {
                shared.reserve.ensure_log_space(0);
                Ok(table.catch_up()?)
            });
        }
    }

    /// Preallocates the next segment's table while the active one fills.
    fn preallocate_segment(&mut self) {
        let Some(active) = self.log.segments.back().filter(|_| self.active.is_some()) else { return };
        let half_full = active.bytes >= self.shared.config.segment_bytes / 2;
        if !half_full || !self.making_spare.is_idle() || lock_mutex(&self.spare).is_some() {
            return;
        }
        let (disk, spare) = (Arc::clone(&self.shared.disk), Arc::clone(&self.spare));
        let name = segment_name(self.next_segment_number());
        self.making_spare.start_disk_task(&self.shared, async move {
            *lock_mutex(&spare) = Some(disk.create(&name, ExpectedSyncFrequency::Often)?);
            Ok(())
        });
    }

    /// Applies a durable record's changes, then notifies the waiting callers.
    fn apply_durable_writes(&mut self, items: Vec<QueuedWrite>) {
        let segment = self.log.segments.back().map_or(0, |segment| segment.number);
        let sequence = self.log.sequence;
        let counters = &self.shared.counters;
        for item in items {
            let QueuedWrite { group, operation, truncations, times_forgotten, bytes, done, snapshot, .. } =
                item;
            let mut state = group.lock_state();
            state.durable.apply_durable_operation(&operation, segment, sequence, &mut self.log.ledger);
            match operation {
                LogWriteOperation::Append(entries) => {
                    self.fresh += bytes;
                    increment_by(&counters.entries, entries.len() as u64);
                    let last = entries.last().filter(|_| state.view.truncations == truncations);
                    if let Some(last) = last {
                        state.view.tail.set_durable_end(last.log_id.index() + 1);
                    }
                }
                LogWriteOperation::Carry(_) => increment_by(&counters.bytes_carried, bytes as u64),
                // A vote of an erased replica must not show in the group's next one.
                LogWriteOperation::Vote(vote) if state.times_forgotten == times_forgotten => {
                    state.view.vote = Some(vote);
                }
                LogWriteOperation::Snapshot(_) => {
                    snapshot.iter().for_each(|snapshot| snapshot.keep_tables());
                    state.durable.replace_snapshot(snapshot.map(|snapshot| *snapshot));
                }
                LogWriteOperation::Forget => state.durable.replace_snapshot(None),
                _ => {}
            }
            drop(state);
            done.complete(Ok(()));
        }
    }

    fn run_maintenance(&mut self) {
        if self.fresh > self.shared.config.tail_bytes_max / 16 {
            self.fresh = 0;
            let groups = self.shared.all_groups();
            trim_tail_caches(groups.iter(), self.shared.config.tail_bytes_max);
        }
        self.start_table_catch_up();
        self.preallocate_segment();
        if self.active.is_some() {
            self.remove_empty_segments();
            self.close_idle_segments();
            self.compact_oldest_segment();
        }
        self.remove_garbage_tables();
        if self.mark_synced.elapsed() >= MARK_SYNC_INTERVAL && self.syncing_mark.is_idle() {
            self.mark_synced = Instant::now();
            let disk = Arc::clone(&self.shared.disk);
            self.syncing_mark.start_disk_task(&self.shared, async move { Ok(disk.sync_mark()?) });
        }
        self.update_gauges();
    }

    /// Discards the oldest segments while they are empty, but never the active one.
    fn remove_empty_segments(&mut self) {
        while self.log.segments.len() > 1
            && let Some(oldest) = self.log.segments.front().copied()
            && self.log.ledger.segment_usage(oldest.number).runs == 0
        {
            self.shared.bin.schedule_removal(std::iter::once(segment_name(oldest.number)));
            self.log.segments.pop_front();
            lock_mutex(&self.shared.segments).pop_front();
            self.log.ledger.remove_segment(oldest.number);
            increment_by(&self.shared.counters.segments_removed, 1);
        }
    }

    /// Closes the segments that readers no longer need.
    fn close_idle_segments(&mut self) {
        let Some(oldest) = self.log.segments.front().filter(|_| self.retiring.is_idle()) else { return };
        let closed = self.shared.open_segments.evict_old_and_idle(oldest.number);
        if !closed.is_empty() {
            self.retiring.start_disk_task(&self.shared, async move {
                drop(closed);
                Ok(())
            });
        }
    }

    /// Compacts the oldest segment if the log is much larger than its live entries.
    fn compact_oldest_segment(&mut self) {
        let total: u64 = self.log.segments.iter().map(|segment| segment.bytes).sum();
        let slack_bytes = if self.shared.reserve.is_space_low() { 0 } else { self.shared.config.slack_bytes };
        let Some(oldest) = self.log.segments.front().filter(|_| self.log.segments.len() > 1) else { return };
        let (ledger, sparse_bytes_max) =
            (&self.log.ledger, self.shared.config.segment_bytes / SPARSE_SEGMENT_SHARE);
        let bound = match ledger.segment_usage(oldest.number).bytes <= sparse_bytes_max {
            true => ledger.live_bytes() + slack_bytes / SPARSE_SLACK_SHARE,
            false => 2 * ledger.live_bytes() + slack_bytes,
        };
        // Reading a damaged segment would stop the storage.
        if total > bound && self.emptying.is_idle() && !self.shared.damaged_segments.contains(oldest.number) {
            self.emptying.start_disk_task(
                &self.shared,
                relocate_live_entries(Arc::clone(&self.shared), oldest.number),
            );
        }
    }

    /// Removes the discarded tables, in the order in which they were discarded.
    fn remove_garbage_tables(&mut self) {
        if !self.removing.is_idle() || self.shared.bin.has_nothing_to_remove() {
            return;
        }
        let (shared, tables) = (Arc::clone(&self.shared), self.shared.bin.take_all());
        let work = async move {
            for name in &tables {
                match parse_value_file_name(name) {
                    Some(_) => shared.values.remove_file(name)?,
                    None => shared.disk.remove(name)?,
                }
                if let Some(segment) = parse_segment_name(name) {
                    shared.damaged_segments.record_removal(segment);
                }
            }
            Ok::<_, StorageError>(())
        };
        self.removing.start_disk_task(&self.shared, work);
    }

    fn update_gauges(&self) {
        let counters = &self.shared.counters;
        let bytes = self.log.segments.iter().map(|segment| segment.bytes).sum();
        counters.segments.store(self.log.segments.len() as u64, Ordering::Relaxed);
        counters.sequence.store(self.log.sequence, Ordering::Relaxed);
        counters.segment_bytes.store(bytes, Ordering::Relaxed);
        counters.live_bytes.store(self.log.ledger.live_bytes(), Ordering::Relaxed);
    }
}

/// Shows verifications a record that has become durable, which may be the first of its `segment`.
fn publish_last_segment(shared: &SharedStorage, segment: SegmentInfo) {
    let mut published = lock_mutex(&shared.segments);
    match published.back_mut() {
        Some(last) if last.number == segment.number => *last = segment,
        _ => published.push_back(segment),
    }
}

fn current_snapshot_log_id(group: &GroupStorage) -> Option<LogId> {
    group.lock_state().durable.snapshot.as_ref().and_then(|snapshot| snapshot.meta.last_log_id)
}

/// Keeps the entries of a carry that are still where they were when it was queued; `None` if none is.
fn retain_live_entries(mut item: QueuedWrite) -> Option<QueuedWrite> {
    let (LogWriteOperation::Carry(entries), Some(origin)) = (&mut item.operation, &item.origin) else {
        return None;
    };
    let standing = item.group.lock_state().durable.index.live_subruns(origin);
    entries.retain(|entry| standing.iter().any(|run| (run.first..=run.last).contains(&entry.log_id.index())));
    (!entries.is_empty()).then_some(item)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The first slow sync is logged at once, those within a second of it together with the next after that, and none twice.
    #[tokio::test(start_paused = true)]
    async fn slow_syncs_are_logged_once_a_second() {
        let (start, ms) = (Instant::now(), Duration::from_millis);
        let mut slow = SlowSyncTracker::default();
        let mut note = |took: u64, at: u64| slow.record_sync(ms(took), start + ms(at));
        assert_eq!(note(99, 0), None);
        assert_eq!(note(100, 100), Some((1, ms(100))));
        assert_eq!(note(300, 400), None);
        assert_eq!(note(200, 1_099), None);
        assert_eq!(note(99, 1_500), None);
        assert_eq!(note(150, 1_600), Some((3, ms(300))));
        assert_eq!(note(120, 2_599), None);
        assert_eq!(note(110, 9_000), Some((2, ms(120))));
    }
}
