//! Collects the commands that an event loop reads into batches, and runs them.
//!
//! A lane commits one batch at a time, so writes are held back while the last batch with their key runs. They lose no time by that,
//! and reach the lane as one unit.

use crate::session::BATCH_COMMANDS_MAX;
use futures_util::future::{AbortHandle, BoxFuture, abortable};
use futures_util::stream::FuturesUnordered;
use futures_util::{FutureExt, StreamExt};
use service_host::Host;
use service_keyspace::resp::Reply;
use service_keyspace::{CommandEngine, PipelineBatchTally, SharedBatchKey, ValidatedCommand};
use std::collections::BTreeMap;
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Context, Poll};
use std::time::Duration;
use tokio::time::{Instant, Sleep, sleep};

/// How long a batch holds back the next one at most. It may have stalled on one client's key.
const HOLD_TIME_MAX: Duration = Duration::from_millis(5);

/// See the [module](self).
pub(super) struct BatchScheduler {
    host: Host,
    engine: Arc<CommandEngine>,
    open: BTreeMap<SharedBatchKey, OpenBatch>,
    running: FuturesUnordered<BoxFuture<'static, FinishedBatch>>,
    /// Until when the writes with each key are held back.
    holds: BTreeMap<SharedBatchKey, Instant>,
    hold_timer: Pin<Box<Sleep>>,
}

/// The commands for one call of the engine, while they are collected.
#[derive(Default)]
struct OpenBatch {
    commands: Vec<ValidatedCommand>,
    slots: Vec<(usize, usize)>,
    size: PipelineBatchTally,
    has_departed: Arc<AtomicBool>,
}

/// A batch that the engine is done with.
pub(super) struct FinishedBatch {
    pub(super) key: SharedBatchKey,
    pub(super) commands: Arc<[ValidatedCommand]>,
    /// Each slot with the number of its commands, in their order.
    pub(super) slots: Vec<(usize, usize)>,
    pub(super) replies: Vec<Option<Reply>>,
    pub(super) began: Instant,
    /// Whether no other connection had commands in flight when it began.
    pub(super) was_lone: bool,
}

/// A connection's place in a batch.
pub(super) enum BatchMembership {
    Put(AbortHandle),
    Shared(Arc<AtomicBool>),
}

impl BatchMembership {
    /// Keeps the connection's writes from being sent from now on. The batch still finishes, perhaps without any reply.
    pub(super) fn withdraw(&self) {
        match self {
            Self::Put(put) => put.abort(),
            Self::Shared(has_departed) => has_departed.store(true, Ordering::Relaxed),
        }
    }
}

impl BatchScheduler {
    pub(super) fn new(host: Host, engine: Arc<CommandEngine>) -> Self {
        let (open, running, holds) = Default::default();
        Self { host, engine, open, running, holds, hold_timer: Box::pin(sleep(Duration::ZERO)) }
    }

    /// Moves the commands of the connection in `slot` into one batch.
    pub(super) fn add_commands(
        &mut self,
        key: SharedBatchKey,
        slot: usize,
        commands: &mut Vec<ValidatedCommand>,
    ) -> BatchMembership {
        if key.is_put() {
            return self.start_put(key, slot, commands.drain(..).collect());
        }
        let exceeds_one_read = |batch: &OpenBatch| batch.commands.len() + commands.len() > BATCH_COMMANDS_MAX;
        if !key.is_write() && self.open.get(&key).is_some_and(exceeds_one_read) {
            self.start_batch(key);
        }
        let batch = self.open.entry(key).or_default();
        let (membership, mut has_room) = (BatchMembership::Shared(batch.has_departed.clone()), true);
        batch.slots.push((slot, commands.len()));
        for command in commands.drain(..) {
            has_room = batch.size.add_and_check_fit(&command.words);
            batch.commands.push(command);
        }
        if !has_room {
            self.start_batch(key);
        }
        membership
    }

    /// Starts the batches that are not held back.
    pub(super) fn start_due(&mut self) {
        while let Some(key) = self.find_due() {
            self.start_batch(key);
        }
    }

    /// Ready once [`start_due`](Self::start_due) has something to do.
    pub(super) fn poll_due(&mut self, context: &mut Context<'_>) -> Poll<()> {
        if self.find_due().is_some() {
            return Poll::Ready(());
        }
        let Some(first) = self.open.keys().filter_map(|key| self.holds.get(key)).min() else {
            return Poll::Pending;
        };
        if self.hold_timer.deadline() != *first {
            self.hold_timer.as_mut().reset(*first);
        }
        self.hold_timer.poll_unpin(context)
    }

    /// Drives the running batches until one finishes.
    pub(super) fn poll_finished(&mut self, context: &mut Context<'_>) -> Option<FinishedBatch> {
        let Poll::Ready(Some(batch)) = self.running.poll_next_unpin(context) else { return None };
        self.holds.remove(&batch.key);
        Some(batch)
    }

    fn find_due(&self) -> Option<SharedBatchKey> {
        self.open.keys().copied().find(|key| self.holds.get(key).is_none_or(|end| *end <= Instant::now()))
    }

    fn start_batch(&mut self, key: SharedBatchKey) {
        let Some(OpenBatch { commands, slots, has_departed, .. }) = self.open.remove(&key) else { return };
        let (mut batch, host, engine) =
            (self.begin(key, commands.into(), slots), self.host.clone(), self.engine.clone());
        if key.is_write() {
            self.holds.insert(key, batch.began + HOLD_TIME_MAX);
        }
        self.running.push(Box::pin(async move {
            let executed = pin!(engine.execute_shared_batch(key, batch.commands.clone(), Some(has_departed)));
            batch.replies = host.traced(batch.commands[0].spec.name, executed).await;
            batch
        }));
    }

    fn start_put(
        &mut self,
        key: SharedBatchKey,
        slot: usize,
        set: Arc<[ValidatedCommand]>,
    ) -> BatchMembership {
        let (mut batch, host, engine) =
            (self.begin(key, set.clone(), vec![(slot, 1)]), self.host.clone(), self.engine.clone());
        let (put, handle) = abortable(async move {
            let name = set[0].spec.name;
            host.traced(name, pin!(engine.execute_shared_batch(key, set, None))).await
        });
        self.running.push(Box::pin(put.map(move |replies| {
            batch.replies = replies.unwrap_or_else(|_| vec![None]);
            batch
        })));
        BatchMembership::Put(handle)
    }

    /// A batch that begins now, still without its replies.
    fn begin(
        &self,
        key: SharedBatchKey,
        commands: Arc<[ValidatedCommand]>,
        slots: Vec<(usize, usize)>,
    ) -> FinishedBatch {
        let was_lone = slots.len() == 1 && self.running.is_empty() && self.open.is_empty();
        FinishedBatch { key, commands, slots, replies: Vec::new(), began: Instant::now(), was_lone }
    }
}
