//! The log writer's queue: bounded in bytes and in length, with one order for all groups.
//!
//! A writer first acquires capacity, waiting if there is none, and then enqueues without waiting. Capacity is released when
//! the write is done, so the bound covers writes in flight too. Commit marks take no capacity and do not wake the writer;
//! they go out with the next write.
//!
//! openraft must not wait here, because it handles no heartbeat meanwhile. Its writes **overdraw** a full queue, and until they
//! are done, proposals and followers' appends wait before they reach openraft. So the excess is what was admitted already.
//!
//! A client's batch reaches many groups at once. If the first group's append woke the writer, it would get a sync of its own. So
//! while records hold entries of several groups, the wake-up waits for the tasks that are ready to run. There is no timer.

use super::index::LogEntryRun;
use super::record::{LogWriteOperation, OPERATION_OVERHEAD, entry_bytes};
use super::state::GroupStorage;
use crate::error::StorageError;
use crate::locks::lock_mutex;
use crate::storage::snapshot_tables::SnapshotHandle;
use crate::types::TypeConfig;
use common::batching::yield_while_queue_grows;
use openraft::storage::IOFlushed;
use std::collections::VecDeque;
use std::sync::{Arc, Mutex};
use tokio::sync::{Notify, OwnedSemaphorePermit, Semaphore, oneshot, watch};

/// The most queued or in-flight operations of all groups; each takes at least this share of the bytes.
const OPERATIONS_MAX: usize = 65_536;

/// The most queued commit marks. Further ones are dropped: a mark only shortens a restart's wait.
const MARKS_MAX: usize = 4_096;

/// A manifest's approximate size, most of which is its membership.
const MANIFEST_BYTES: usize = 1024;

/// The maximum size of a vote or log id.
const SMALL_BYTES: usize = 32;

/// How the log writer reports that an operation is durable, or never will be.
pub(crate) enum WriteCompletionCallback {
    /// No caller waits for it.
    Unawaited,
    /// openraft, for appended entries.
    Flushed(IOFlushed<TypeConfig>),
    /// A caller that waits.
    Waiter(oneshot::Sender<Result<(), StorageError>>),
}

impl WriteCompletionCallback {
    pub(crate) fn complete(self, result: Result<(), StorageError>) {
        match self {
            Self::Unawaited => {}
            Self::Flushed(callback) => callback.io_completed(result.map_err(Into::into)),
            Self::Waiter(waiter) => {
                if waiter.send(result).is_err() {
                    tracing::trace!("the caller of this write has gone");
                }
            }
        }
    }
}

/// A queued operation with its context.
pub(crate) struct QueuedWrite {
    pub(crate) group: Arc<GroupStorage>,
    pub(crate) operation: LogWriteOperation,
    /// The group's count of truncations when this was added, see [`super::state::ReplicaLogView`].
    pub(crate) truncations: u64,
    /// How often the group had been erased by then; see [`super::state::State`].
    pub(crate) times_forgotten: u64,
    pub(crate) bytes: usize,
    pub(crate) done: WriteCompletionCallback,
    /// The snapshot that a snapshot operation's manifest describes.
    pub(crate) snapshot: Option<Box<SnapshotHandle>>,
    /// Where a carry operation's entries were stored when it was queued.
    pub(crate) origin: Option<Box<LogEntryRun>>,
    /// Queue capacity, released when the item is dropped.
    pub(crate) permit: Option<OwnedSemaphorePermit>,
    /// Held in its place if the queue was full.
    pub(crate) _overdraft: Option<watch::Receiver<()>>,
}

impl QueuedWrite {
    /// Creates an item that holds no capacity yet.
    pub(crate) fn new(
        group: &Arc<GroupStorage>,
        operation: LogWriteOperation,
        done: WriteCompletionCallback,
    ) -> Self {
        let bytes = OPERATION_OVERHEAD
            + match &operation {
                LogWriteOperation::Append(entries) | LogWriteOperation::Carry(entries) => {
                    entries.iter().map(entry_bytes).sum()
                }
                LogWriteOperation::Snapshot(_) => MANIFEST_BYTES,
                _ => SMALL_BYTES,
            };
        let group = Arc::clone(group);
        Self {
            group,
            operation,
            truncations: 0,
            times_forgotten: 0,
            bytes,
            done,
            snapshot: None,
            origin: None,
            permit: None,
            _overdraft: None,
        }
    }
}

/// See the [module](self).
#[derive(Debug)]
pub(crate) struct LogWriteQueue {
    waiting: Mutex<LogWriteQueueState>,
    arrived: Notify,
    acquire_capacity: Arc<Semaphore>,
    bytes_max: u32,
    pub(super) overdrafts: watch::Sender<()>,
}

#[derive(Default)]
struct LogWriteQueueState {
    items: VecDeque<QueuedWrite>,
    /// The commit marks among them.
    marks: usize,
    /// Whether any of it must be written soon: all but commit marks.
    needs_write: bool,
    /// Whether the last batch with entries had those of several groups.
    expects_burst: bool,
    closed: bool,
}

impl std::fmt::Debug for LogWriteQueueState {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(
            f,
            "{} items, {} marks, wanted {}, closed {}",
            self.items.len(),
            self.marks,
            self.needs_write,
            self.closed
        )
    }
}

impl LogWriteQueue {
    pub(crate) fn new(bytes_max: usize) -> Self {
        let bytes_max = u32::try_from(bytes_max).unwrap_or(u32::MAX);
        Self {
            waiting: Mutex::default(),
            arrived: Notify::new(),
            overdrafts: watch::Sender::new(()),
            acquire_capacity: Arc::new(Semaphore::new(bytes_max as usize)),
            bytes_max,
        }
    }

    /// Waits for capacity for `bytes`; `None` once the queue is closed. An operation larger than the queue takes all of it.
    pub(crate) async fn acquire_capacity(&self, bytes: usize) -> Option<OwnedSemaphorePermit> {
        Arc::clone(&self.acquire_capacity).acquire_many_owned(self.permits_for(bytes)).await.ok()
    }

    pub(super) fn take_capacity_or_overdraw(&self, item: &mut QueuedWrite) {
        match Arc::clone(&self.acquire_capacity).try_acquire_many_owned(self.permits_for(item.bytes)) {
            Ok(permit) => item.permit = Some(permit),
            Err(_) => item._overdraft = Some(self.overdrafts.subscribe()),
        }
    }

    fn permits_for(&self, bytes: usize) -> u32 {
        let share = self.bytes_max / u32::try_from(OPERATIONS_MAX).unwrap_or(u32::MAX);
        u32::try_from(bytes).unwrap_or(u32::MAX).max(share).clamp(1, self.bytes_max)
    }

    pub(super) fn is_closed(&self) -> bool {
        self.acquire_capacity.is_closed()
    }

    /// Whether anything but commit marks is queued or in flight.
    pub(crate) fn has_pending_writes(&self) -> bool {
        self.acquire_capacity.available_permits() < self.bytes_max as usize
    }

    /// Adds an item.
    ///
    /// # Errors
    /// The item, if the queue is closed.
    pub(crate) fn push(self: &Arc<Self>, item: QueuedWrite) -> Result<(), Box<QueuedWrite>> {
        let mut waiting = lock_mutex(&self.waiting);
        if waiting.closed {
            return Err(Box::new(item));
        }
        if is_commit_mark(&item) {
            if waiting.marks < MARKS_MAX {
                waiting.marks += 1;
                waiting.items.push_back(item);
            }
            return Ok(());
        }
        let begins_burst = waiting.expects_burst && is_append(&item);
        waiting.items.push_back(item);
        let was_needed = std::mem::replace(&mut waiting.needs_write, true);
        drop(waiting);
        match (was_needed, begins_burst) {
            (true, _) => {}
            (false, true) => drop(common::task::spawn(Arc::clone(self).wake_writer_after_burst())),
            (false, false) => self.arrived.notify_one(),
        }
        Ok(())
    }

    /// Wakes the writer once the queue stops growing. A writer that returns from a sync meanwhile does not wait for this.
    async fn wake_writer_after_burst(self: Arc<Self>) {
        yield_while_queue_grows(|| lock_mutex(&self.waiting).items.len()).await;
        if lock_mutex(&self.waiting).needs_write {
            self.arrived.notify_one();
        }
    }

    /// Wakes the writer though nothing was added.
    pub(crate) fn wake_writer(&self) {
        lock_mutex(&self.waiting).needs_write = true;
        self.arrived.notify_one();
    }

    /// Waits until a write is needed, then takes all queued items, up to about `bytes_max` (at least one item, if any).
    /// `None` once the queue is closed and empty.
    pub(crate) async fn next_batch(&self, bytes_max: usize) -> Option<Vec<QueuedWrite>> {
        loop {
            let arrived = self.arrived.notified();
            {
                let mut waiting = lock_mutex(&self.waiting);
                if waiting.needs_write || waiting.closed {
                    let batch = waiting.take_batch(bytes_max);
                    return (!batch.is_empty() || !waiting.closed).then_some(batch);
                }
            }
            arrived.await;
        }
    }

    /// Rejects further items.
    pub(crate) fn close(&self) {
        lock_mutex(&self.waiting).closed = true;
        self.acquire_capacity.close();
        self.arrived.notify_one();
    }

    /// Closes the queue and returns everything in it.
    pub(crate) fn close_and_drain(&self) -> Vec<QueuedWrite> {
        self.close();
        lock_mutex(&self.waiting).items.drain(..).collect()
    }
}

impl LogWriteQueueState {
    fn take_batch(&mut self, bytes_max: usize) -> Vec<QueuedWrite> {
        let mut bytes = 0;
        let fits = |item: &&QueuedWrite| {
            let fits = bytes == 0 || bytes + item.bytes <= bytes_max;
            bytes += item.bytes;
            fits
        };
        let count = self.items.iter().take_while(fits).count();
        let batch: Vec<QueuedWrite> = self.items.drain(..count).collect();
        self.marks -= batch.iter().filter(|item| is_commit_mark(item)).count();
        self.needs_write = self.items.len() > self.marks;
        let mut groups = batch.iter().filter(|item| is_append(item)).map(|item| item.group.id);
        if let Some(first) = groups.next() {
            self.expects_burst = groups.any(|group| group != first);
        }
        batch
    }
}

/// One that a caller waits for counts as an ordinary write.
fn is_commit_mark(item: &QueuedWrite) -> bool {
    matches!(
        (&item.operation, &item.done),
        (LogWriteOperation::Commit(_), WriteCompletionCallback::Unawaited)
    )
}

fn is_append(item: &QueuedWrite) -> bool {
    matches!(item.operation, LogWriteOperation::Append(_))
}
