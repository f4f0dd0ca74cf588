//! The Raft logs of a node's groups: one shared log on disk, and a view of it for each group.
//!
//! A replica sees its own log, a [`GroupLog`]. Appended entries are readable at once from memory, and are reported durable
//! once the node's log writer has synced their record. See [`record`] for the format, [`writer`] for writing, [`recovery`]
//! for replay, and [`relocate_live_entries`] for reclaiming disk space.

pub(crate) mod damage;
pub(crate) mod index;
pub(crate) mod prefetch;
pub(crate) mod quarantine;
pub(crate) mod queue;
pub(crate) mod record;
pub(crate) mod recovery;
mod relocation;
mod resumable_read;
pub(crate) mod salvage;
pub(crate) mod segment;
pub(crate) mod state;
mod tail;
mod verification;
pub(crate) mod writer;

use crate::disk::{DiskReadKind, run_blocking_io};
use crate::error::StorageError;
use crate::storage::increment_by;
use crate::storage::shared::{SharedStorage, StorageCloseGuard};
use crate::types::{Entry, LogId, TypeConfig, Vote};
use futures_util::stream::{self, Stream, StreamExt};
use index::LogEntryRun;
use openraft::storage::{IOFlushed, LogState, RaftLogReader, RaftLogStorage};
use queue::{QueuedWrite, WriteCompletionCallback};
use record::{LogWriteOperation, entry_bytes, index_after};
use resumable_read::ResumableRead;
use state::{GroupLogState, GroupStorage};
use std::fmt::Debug;
use std::io;
use std::ops::{Bound, RangeBounds, RangeInclusive};
use std::sync::Arc;
use tokio::sync::{oneshot, watch};
use tokio::time::Instant;

/// How often a disk read is attempted if its entries are moved or purged meanwhile.
const READ_ATTEMPTS: usize = 8;

/// The tails of all groups together keep `tail_bytes_max` divided by this even if nobody needs them: after an election,
/// the new leader sends its last entries to the followers that lack them.
const KEPT_TAIL_SHARE: usize = 32;

/// One group's log.
#[derive(Clone, Debug)]
pub(crate) struct GroupLog {
    handle: Arc<StorageCloseGuard>,
    pub(crate) group: Arc<GroupStorage>,
    /// See [`Self::for_openraft`].
    serves_openraft: bool,
    replication_read: ResumableRead,
}

/// The entries that a read must fetch.
struct LogReadPlan {
    /// On disk, in order.
    runs: Vec<LogEntryRun>,
    /// After these, from memory.
    memory: Vec<Entry>,
}

impl GroupLog {
    pub(crate) fn new(handle: Arc<StorageCloseGuard>, group: Arc<GroupStorage>) -> Self {
        Self { handle, group, serves_openraft: false, replication_read: ResumableRead::default() }
    }

    /// The handle that openraft gets. Its writes overdraw a full [`queue`], and its streams defer payloads; see [`prefetch`].
    pub(crate) fn for_openraft(self) -> Self {
        Self { serves_openraft: true, ..self }
    }

    /// Has a receiver for each write of this node that overdraws the [`queue`].
    pub(crate) fn queue_overdrafts(&self) -> watch::Sender<()> {
        self.shared_storage().queue.overdrafts.clone()
    }

    fn shared_storage(&self) -> &Arc<SharedStorage> {
        &self.handle.shared
    }

    /// The approximate size of the unpurged entries, each counted once.
    pub(crate) fn unpurged_bytes(&self) -> u64 {
        self.group.lock_state().view.log_bytes
    }

    /// About what the entries after `index` take on disk.
    pub(crate) fn bytes_after(&self, index: u64) -> u64 {
        self.group.lock_state().bytes_after(index)
    }

    /// Frees the memory of the entries up to `index`, except for the newest few. They stay readable from disk.
    pub(crate) fn release_cached_up_to(&self, index: u64) {
        let shared = self.shared_storage();
        let kept_bytes = shared.config.tail_bytes_max / KEPT_TAIL_SHARE / shared.group_count().max(1);
        self.group.lock_state().view.tail.release_before(index.saturating_add(1), kept_bytes);
    }

    /// Takes queue capacity, then updates the view and queues the operation in one step.
    async fn enqueue_log_operation(
        &self,
        operation: LogWriteOperation,
        done: WriteCompletionCallback,
        change: impl FnOnce(&mut GroupLogState) -> Result<(), String>,
    ) -> Result<(), StorageError> {
        let shared = self.shared_storage();
        let mut item = QueuedWrite::new(&self.group, operation, done);
        match self.serves_openraft {
            true => shared.queue.take_capacity_or_overdraw(&mut item),
            false => item.permit = shared.queue.acquire_capacity(item.bytes).await,
        }
        if item.permit.is_none() && shared.queue.is_closed() {
            item.done.complete(Err(shared.stop_error()));
            return Err(shared.stop_error());
        }
        let refused = {
            let mut state = self.group.lock_state();
            match change(&mut state) {
                Ok(()) => {
                    (item.truncations, item.times_forgotten) =
                        (state.view.truncations, state.times_forgotten);
                    shared.queue.push(item).err().map(|item| (item.done, shared.stop_error()))
                }
                Err(why) => Some((item.done, StorageError::Refused(format!("{}: {why}", self.group.id)))),
            }
        };
        let Some((done, error)) = refused else { return Ok(()) };
        done.complete(Err(error.clone()));
        Err(error)
    }

    /// Purges the entries that a snapshot has replaced. A process that dies between the install and the purge leaves entries
    /// that may be of a later term than the snapshot's; openraft compares terms first, keeps them, and could append nothing
    /// after the snapshot.
    pub(crate) async fn purge_replaced_by_snapshot(
        &mut self,
        snapshot: Option<LogId>,
    ) -> Result<(), io::Error> {
        let next = index_after(self.group.lock_state().view.last.as_ref());
        match snapshot.filter(|snapshot| next <= snapshot.index()) {
            Some(snapshot) => self.purge(snapshot).await,
            None => Ok(()),
        }
    }

    /// Fails if the last entry is of a later term than the vote. A replica saves a leader's vote before it takes its entries, so
    /// such a log is corrupt; as a leader, the replica would append earlier terms after a later one.
    pub(crate) fn check_last_term(&self) -> Result<(), String> {
        let view = &self.group.lock_state().view;
        let last_entry = view.last.filter(|_| view.last != view.purged);
        let Some((vote, last)) = view.vote.zip(last_entry) else { return Ok(()) };
        let (voted, term, index) = (vote.leader_id.term, last.committed_leader_id().term, last.index());
        if term > voted {
            return Err(format!("its log is corrupt: entry {index} is of term {term}, the vote of {voted}"));
        }
        Ok(())
    }

    /// See [`crate::storage::NodeStorage::erase_group`].
    pub(crate) async fn erase_group(&self) -> Result<(), StorageError> {
        let (tx, rx) = oneshot::channel();
        let clear = |state: &mut GroupLogState| {
            // Keep counting, so that entries still queued are not mistaken for the next log's.
            let truncations = state.view.truncations + 1;
            state.view = state::ReplicaLogView { truncations, ..state::ReplicaLogView::default() };
            state.times_forgotten += 1;
            Ok(())
        };
        self.enqueue_log_operation(LogWriteOperation::Forget, WriteCompletionCallback::Waiter(tx), clear)
            .await?;
        rx.await.unwrap_or(Err(StorageError::Closed))
    }

    /// Returns once a restart would replay every entry that is committed by now.
    pub(crate) async fn sync_committed(&self) -> Result<(), StorageError> {
        let (shared, (tx, rx)) = (self.shared_storage(), oneshot::channel());
        {
            let state = self.group.lock_state();
            let commit = LogWriteOperation::Commit(state.view.committed);
            let item = QueuedWrite::new(&self.group, commit, WriteCompletionCallback::Waiter(tx));
            shared.queue.push(item).map_err(|_| shared.stop_error())?;
        }
        rx.await.unwrap_or(Err(StorageError::Closed))
    }

    /// The damage that is still in the node's log, whichever group has found it.
    pub(crate) fn damage(&self) -> Option<StorageError> {
        self.shared_storage().damaged_segments.cause()
    }

    /// The index up to which this group must purge before that damage can go. At least 1, because 0 stands for no purge.
    pub(crate) fn last_damaged_index(&self) -> Option<u64> {
        let segment = self.shared_storage().damaged_segments.last()?;
        let state = self.group.lock_state();
        let runs = state.durable.index.runs_in_range(0, u64::MAX);
        runs.filter(|run| run.segment <= segment).map(|run| run.last.max(1)).max()
    }

    /// Frees the old segments that a replay has opened. A machine smaller than a segment leaves them to the next group, or many
    /// small groups would each open them again.
    pub(crate) async fn close_replayed_segments(&self, machine_bytes: u64) -> Result<(), StorageError> {
        let shared = Arc::clone(self.shared_storage());
        if machine_bytes >= shared.config.segment_bytes {
            run_blocking_io(&self.shared_storage().disk, async move { shared.open_segments.clear() }).await?;
        }
        Ok(())
    }

    async fn read_runs(&self, runs: Vec<LogEntryRun>) -> Result<Vec<Entry>, StorageError> {
        let (shared, group) = (Arc::clone(self.shared_storage()), self.group.id);
        let thread = shared.values.disk_reads().reserve(DiskReadKind::Log, 1).await;
        let work = async move { shared.open_segments.read_runs(group, &runs) };
        thread.read(work).await.map_err(StorageError::from).flatten()
    }

    /// Reads about `bytes_max` of the entries that exist in a range, from the first on.
    async fn read_entries(&self, start: u64, end: u64, bytes_max: usize) -> Result<Vec<Entry>, StorageError> {
        let mut plan = self.group.lock_state().plan_read(start, end, bytes_max);
        for _ in 0..READ_ATTEMPTS {
            if plan.runs.is_empty() {
                break;
            }
            increment_by(&self.shared_storage().counters.disk_reads, 1);
            match self.read_runs(plan.runs.clone()).await {
                Ok(mut entries) => {
                    entries.append(&mut plan.memory);
                    return Ok(limit_entry_bytes(entries, bytes_max));
                }
                Err(error) => {
                    let again = self.group.lock_state().plan_read(start, end, bytes_max);
                    if again.runs == plan.runs {
                        self.shared_storage().stop_with_error(error.clone());
                        return Err(error);
                    }
                    plan = again;
                }
            }
        }
        if plan.runs.is_empty() {
            return Ok(limit_entry_bytes(plan.memory, bytes_max));
        }
        Err(StorageError::Refused(format!(
            "entries of {} moved {READ_ATTEMPTS} times while being read",
            self.group.id
        )))
    }
}

impl GroupLogState {
    /// Locates the entries of a range, up to about `bytes_max`.
    fn plan_read(&self, start: u64, end: u64, bytes_max: usize) -> LogReadPlan {
        let Self { view, durable, .. } = self;
        let start = start.max(index_after(view.purged.as_ref()));
        let end = end.min(index_after(view.last.as_ref()));
        let in_memory = view.tail.first_index().unwrap_or(end);
        let mut bytes = 0;
        let mut below = |more: usize| {
            let below = bytes < bytes_max;
            bytes += more;
            below
        };
        let on_disk = durable.index.runs_in_range(start, end.min(in_memory).max(start));
        let runs: Vec<LogEntryRun> =
            on_disk.take_while(|run| below(usize::try_from(run.bytes).unwrap_or(usize::MAX))).collect();
        let complete = runs.last().is_none_or(|run| run.last + 1 >= end.min(in_memory));
        let memory = match complete {
            true if start < end => {
                view.tail.range(start, end).take_while(|entry| below(entry_bytes(entry))).cloned().collect()
            }
            _ => Vec::new(),
        };
        LogReadPlan { runs, memory }
    }
}

/// At most `bytes_max` of entries, but at least one.
fn limit_entry_bytes(mut entries: Vec<Entry>, bytes_max: usize) -> Vec<Entry> {
    let mut bytes = 0;
    let fits = |entry: &&Entry| {
        bytes += entry_bytes(entry);
        bytes <= bytes_max
    };
    let count = entries.iter().take_while(fits).count().max(1);
    entries.truncate(count);
    entries
}

fn half_open_bounds(range: &impl RangeBounds<u64>) -> (u64, u64) {
    let start = match range.start_bound() {
        Bound::Included(&start) => start,
        Bound::Excluded(&before) => before.saturating_add(1),
        Bound::Unbounded => 0,
    };
    let end = match range.end_bound() {
        Bound::Included(&last) => last.saturating_add(1),
        Bound::Excluded(&end) => end,
        Bound::Unbounded => u64::MAX,
    };
    (start, end)
}

impl RaftLogReader<TypeConfig> for GroupLog {
    async fn try_get_log_entries<RB: RangeBounds<u64> + Clone + Debug + Send>(
        &mut self,
        range: RB,
    ) -> Result<Vec<Entry>, io::Error> {
        let (start, end) = half_open_bounds(&range);
        Ok(self.read_entries(start, end, usize::MAX).await?)
    }

    /// openraft calls this only to replicate, and gets no entries while a [`ResumableRead`] waits for the disk.
    async fn limited_get_log_entries(&mut self, start: u64, end: u64) -> Result<Vec<Entry>, io::Error> {
        let bytes_max = self.shared_storage().config.read_bytes_max;
        let plan = self.group.lock_state().plan_read(start, end, bytes_max);
        if plan.runs.is_empty() {
            self.replication_read = ResumableRead::default();
            return Ok(limit_entry_bytes(plan.memory, bytes_max));
        }
        let log = self.clone();
        let read = Box::pin(async move { log.read_entries(start, end, bytes_max).await });
        match self.serves_openraft {
            true => Ok(self.replication_read.resume_or_start(start..end, read).await?),
            false => Ok(read.await?),
        }
    }

    /// Reads in chunks, so that a replica with much to apply does not hold it all in memory.
    async fn entries_stream<RB>(&mut self, range: RB) -> impl Stream<Item = io::Result<Entry>> + Send
    where
        RB: RangeBounds<u64> + Clone + Debug + Send,
    {
        let (start, end) = half_open_bounds(&range);
        let log = self.clone();
        let pieces = stream::unfold(Some(start), move |next| {
            let log = log.clone();
            async move {
                let start = next.filter(|start| *start < end)?;
                match log.read_entries(start, end, log.shared_storage().config.read_bytes_max).await {
                    Ok(entries) => {
                        let last = entries.last()?.log_id.index();
                        Some((Ok(entries), Some(last + 1)))
                    }
                    Err(error) => Some((Err(error), None)),
                }
            }
        });
        let mut budget = prefetch::PayloadBudget::new(self.serves_openraft);
        Box::pin(pieces.flat_map(move |piece| {
            let items: Vec<io::Result<Entry>> = match piece {
                Ok(entries) => entries.into_iter().map(|entry| Ok(budget.keep_or_defer(entry))).collect(),
                Err(error) => vec![Err(error.into())],
            };
            stream::iter(items)
        }))
    }

    async fn read_vote(&mut self) -> Result<Option<Vote>, io::Error> {
        Ok(self.group.lock_state().view.vote)
    }

    /// The last log id of each leader in the range, known without reading an entry.
    async fn get_key_log_ids(&mut self, range: RangeInclusive<LogId>) -> Result<Vec<LogId>, io::Error> {
        let (first, last) = (range.start().index(), *range.end());
        let state = self.group.lock_state();
        let in_memory = state.view.tail.first_index().unwrap_or(last.index() + 1).max(first);
        let on_disk = state.durable.index.runs_in_range(first, in_memory.min(last.index() + 1));
        let on_disk = on_disk.map(|run| LogId::new(crate::types::CommittedLeaderId::new(run.term), run.last));
        let memory = state.view.tail.range(in_memory, last.index() + 1).map(|entry| entry.log_id);
        let mut ids: Vec<LogId> = Vec::new();
        for id in on_disk.chain(memory) {
            match ids.last_mut().filter(|known| known.committed_leader_id() == id.committed_leader_id()) {
                Some(known) => *known = id,
                None => ids.push(id),
            }
        }
        if ids.last() == Some(&last) {
            return Ok(ids);
        }
        let why = format!("{}: the log does not hold {last} as asked for", self.group.id);
        Err(StorageError::Refused(why).into())
    }
}

impl RaftLogStorage<TypeConfig> for GroupLog {
    type LogReader = Self;

    async fn get_log_state(&mut self) -> Result<LogState<TypeConfig>, io::Error> {
        let state = self.group.lock_state();
        Ok(LogState { last_purged_log_id: state.view.purged, last_log_id: state.view.last })
    }

    async fn get_log_reader(&mut self) -> Self::LogReader {
        self.clone()
    }

    /// Returns once the vote's term and candidate are durable, which is all that Raft needs (Figure 2). openraft saves the vote
    /// again when its candidate has won, and would neither send nor answer heartbeats during that sync.
    async fn save_vote(&mut self, vote: &Vote) -> Result<(), io::Error> {
        let (operation, saved) = (LogWriteOperation::Vote(*vote), self.group.lock_state().view.vote);
        if vote.is_committed() && saved == Some(Vote::new(vote.leader_id.term, vote.leader_id.voted_for)) {
            let show = |state: &mut GroupLogState| {
                state.view.vote = Some(*vote);
                Ok(())
            };
            return Ok(self
                .enqueue_log_operation(operation, WriteCompletionCallback::Unawaited, show)
                .await?);
        }
        let (began, (tx, rx)) = (Instant::now(), oneshot::channel());
        let begin = |state: &mut GroupLogState| {
            state.view.is_syncing_vote = true;
            Ok(())
        };
        self.enqueue_log_operation(operation, WriteCompletionCallback::Waiter(tx), begin).await?;
        rx.await.unwrap_or(Err(StorageError::Closed))?;
        let view = &mut self.group.lock_state().view;
        (view.is_syncing_vote, view.last_vote_sync) = (false, Some(began..Instant::now()));
        Ok(())
    }

    /// Queues the commit index; it reaches the disk with the next write, or when the storage closes.
    async fn save_committed(&mut self, committed: Option<LogId>) -> Result<(), io::Error> {
        let shared = self.shared_storage();
        let mut state = self.group.lock_state();
        state.view.committed = committed;
        let item = QueuedWrite::new(
            &self.group,
            LogWriteOperation::Commit(committed),
            WriteCompletionCallback::Unawaited,
        );
        Ok(shared.queue.push(item).map_err(|_| shared.stop_error())?)
    }

    async fn read_committed(&mut self) -> Result<Option<LogId>, io::Error> {
        Ok(self.group.lock_state().view.committed)
    }

    /// Returns once the entries are readable; calls `callback` once they are durable.
    async fn append<I>(&mut self, entries: I, callback: IOFlushed<TypeConfig>) -> Result<(), io::Error>
    where
        I: IntoIterator<Item = Entry> + Send,
        I::IntoIter: Send,
    {
        let entries: Vec<Entry> = entries.into_iter().collect();
        let readable = entries.clone();
        let done = WriteCompletionCallback::Flushed(callback);
        Ok(self
            .enqueue_log_operation(LogWriteOperation::Append(entries), done, |state| {
                state.append_to_view(readable)
            })
            .await?)
    }

    /// Returns at once: this group's later operations are queued behind it, so no later entry is ever durable before the
    /// truncation is, and the truncation itself acknowledges nothing.
    async fn truncate_after(&mut self, last_log_id: Option<LogId>) -> Result<(), io::Error> {
        let cut = |state: &mut GroupLogState| {
            state.truncate_view(last_log_id);
            Ok(())
        };
        Ok(self
            .enqueue_log_operation(
                LogWriteOperation::Truncate(last_log_id),
                WriteCompletionCallback::Unawaited,
                cut,
            )
            .await?)
    }

    /// Returns at once: a purge that a crash undoes only leaves entries that no replica needs.
    async fn purge(&mut self, log_id: LogId) -> Result<(), io::Error> {
        let purge = |state: &mut GroupLogState| {
            state.purge_view_up_to(log_id);
            Ok(())
        };
        Ok(self
            .enqueue_log_operation(
                LogWriteOperation::Purge(log_id),
                WriteCompletionCallback::Unawaited,
                purge,
            )
            .await?)
    }
}
