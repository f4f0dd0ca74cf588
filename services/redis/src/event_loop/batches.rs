//! Collects the commands that an event loop reads into batches, and runs them.
//!
//! A lane commits one batch at a time, so writes are held back while the last batch with their key runs. They lose no time by that,
//! and reach the lane as one unit.

use crate::session::BATCH_COMMANDS_MAX;
use futures_util::future::BoxFuture;
use futures_util::stream::FuturesUnordered;
use futures_util::{FutureExt, StreamExt};
use service_host::Host;
use service_keyspace::{
    CommandEngine, PipelineBatchTally, SharedBatchKey, SharedCommandOutcome, ValidatedCommand,
};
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
    pub(super) outcomes: Vec<SharedCommandOutcome>,
    pub(super) began: Instant,
    /// Whether no other connection had commands in flight when it began.
    pub(super) was_lone: bool,
}

/// A connection's place in a batch.
pub(super) struct BatchMembership(Arc<AtomicBool>);

impl BatchMembership {
    /// Keeps the connection's writes from being sent from now on. The batch still finishes, perhaps without any reply.
    pub(super) fn withdraw(&self) {
        self.0.store(true, Ordering::Release);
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
        let exceeds_one_read = |batch: &OpenBatch| batch.commands.len() + commands.len() > BATCH_COMMANDS_MAX;
        if !key.is_write() && self.open.get(&key).is_some_and(exceeds_one_read) {
            self.start_batch(key);
        }
        let batch = self.open.entry(key).or_default();
        let (membership, mut has_room) = (BatchMembership(batch.has_departed.clone()), true);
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

    /// Retries the unsettled write of the connection in `slot` as a batch of its own, which began with the last one.
    pub(super) fn settle(
        &mut self,
        (key, began): (SharedBatchKey, Instant),
        slot: usize,
        (command, outcome): (ValidatedCommand, SharedCommandOutcome),
    ) -> BatchMembership {
        let membership = BatchMembership(Arc::default());
        let has_departed = Some(membership.0.clone());
        self.running.push(Box::pin(async move {
            let outcomes = vec![outcome.settle(has_departed).await];
            FinishedBatch {
                key,
                commands: [command].into(),
                slots: vec![(slot, 1)],
                outcomes,
                began,
                was_lone: false,
            }
        }));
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
        let was_lone = slots.len() == 1 && self.running.is_empty() && self.open.is_empty();
        let (commands, began) = (Arc::<[_]>::from(commands), Instant::now());
        if key.is_write() {
            self.holds.insert(key, began + HOLD_TIME_MAX);
        }
        let (host, engine) = (self.host.clone(), self.engine.clone());
        self.running.push(Box::pin(async move {
            let executed = engine.execute_shared_batch(key, (commands.clone(), slots.len()), has_departed);
            let outcomes = host.traced(commands[0].spec.name, pin!(executed)).await;
            FinishedBatch { key, commands, slots, outcomes, began, was_lone }
        }));
    }
}
