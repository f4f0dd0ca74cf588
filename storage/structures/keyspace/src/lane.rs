//! Turns queued commands into transactions, one at a time.
//!
//! A lane [evaluates](evaluation) units against what it has read, and [commits](commit) their changes on condition that the
//! heads are unchanged. After a conflict with another lane it retries, and eventually [reserves](crate::reservation) the
//! keys. A busy lane reads [speculatively](speculation), or not at all if the state machine can [evaluate the batch](typed_batch).
//!
//! A lane never waits long for the store, because one unit's keys must not hold up the others. It returns the units to their
//! callers, which [probe](crate::outage).

mod clock;
mod commit;
mod context;
mod evaluation;
mod growth;
mod prewrite;
mod speculation;
mod stall;
mod stamp;
mod typed_batch;

pub(crate) use context::LaneContext;
pub(crate) use evaluation::LaneExecutionMode;
pub(crate) use prewrite::Prewrite;

use crate::outage::STALL_TIME;
use crate::quota::is_quota_refusal;
use crate::read_cache::{ReadCache, StoreKey};
use crate::reply::Reply;
use crate::reservation::{HeldKeyReservations, find_reserved_heads};
use crate::shared_outcome::SharedCommandOutcome;
use crate::size::{CommitSizeVerdict, TAG_BYTES_MAX, TOO_LARGE, total_bytes, transaction_memory};
use crate::store::{KeyReadMode, RedisStore, cluster_error_reply};
use crate::unit::AtomicWriteRequest;
use client::{AuditPrincipal, Error};
use commit::{BatchCommitter, CommitOutcome};
use evaluation::{BatchEvaluator, EvaluationOutcome, UncommittedBatch};
use proto::GroupId;
use speculation::SpeculationPolicy;
use stall::reporting_stall;
use std::borrow::Cow;
use std::collections::{BTreeSet, VecDeque};
use std::sync::Arc;
use std::time::Duration;
use tokio::task::yield_now;
use tokio::time::{Instant, sleep};
use typed_batch::{TypedBatch, TypedOutcomes};

/// The backoff step after a conflict, multiplied by a random number up to the conflict count.
const CONFLICT_BACKOFF: Duration = Duration::from_micros(300);

/// The most changes of a batch of several units.
const BATCH_CHANGES_MAX: usize = 4_096;

/// After this many consecutive conflicts a batch reserves its keys. An isolated unit does so after the first.
const BATCH_CONFLICTS_BEFORE_RESERVING: u32 = 16;

/// So does a batch whose attempts have taken this long: on a slow link it would lose every race against a node that is nearer.
const CONFLICT_TIME_BEFORE_RESERVING: Duration = Duration::from_millis(250);

/// For this long after that, so does any batch after its first conflict. Typed writes at another node never lose a race, so further
/// attempts would fail alike.
const EARLY_RESERVING_TIME: Duration = Duration::from_secs(1);

/// Up to this many heads are all reserved; beyond that, only those that have changed.
const RESERVE_ALL_HEADS_MAX: usize = 64;

/// A unit fails once it has had this many conflicts, in a batch or isolated, and exceeded the timeout below.
const BATCH_CONFLICTS_MIN: u32 = 2 * BATCH_CONFLICTS_BEFORE_RESERVING;
const ISOLATED_CONFLICTS_MIN: u32 = 4;
const CONFLICT_TIMEOUT: Duration = Duration::from_secs(10);

const CONTENDED: Reply = Reply::Error(Cow::Borrowed("TRYAGAIN other clients change these keys all the time"));

/// Why a lane returns a unit unexecuted. None of it has taken effect.
#[derive(Debug)]
pub(crate) enum DeferralReason {
    /// The unit reads or changes many keys, or its scripts are slow. Holds the reads made for it so far.
    Slow(ReadCache),
    /// Another lane has reserved this head, which the unit changes.
    Reserved(StoreKey),
}

/// Evaluates and commits batches of writes, one at a time.
pub(crate) struct WriteLaneExecutor {
    context: Arc<LaneContext>,
    schedule: LaneExecutionMode,
    /// The group to which its transactions are confined, if any.
    only_group: Option<GroupId>,
    reservations: HeldKeyReservations,
    speculation: SpeculationPolicy,
    /// Typed writes are a guess too: that the state machine will not decline them.
    typed_writes: SpeculationPolicy,
    /// When a batch has last lost so many races that it reserved its keys.
    starved_at: Option<Instant>,
}

/// The state carried between attempts at the same units.
struct RetryState {
    begun: Instant,
    conflicts: u32,
    recomputes: u32,
    /// The collections to rewrite, because their changes exceed one transaction.
    rewrites: BTreeSet<StoreKey>,
    /// The units are not sent as typed writes again before they have had this many conflicts.
    conflicts_before_typed: u32,
}

/// The result of one attempt.
enum BatchAttemptOutcome {
    Committed(Box<UncommittedBatch>),
    /// The units were sent as typed writes, with an outcome for each command.
    Typed(Vec<SharedCommandOutcome>),
    /// The units at these indexes, in ascending order, change heads that another lane has reserved.
    Reserved(Vec<(usize, StoreKey)>),
    /// The units have had too many conflicts.
    Contended,
    /// The units at these indexes, in ascending order, need a probe, another lane or the removal of an obstacle.
    Misplaced(Vec<usize>),
    Again,
    /// The unit at this index does not belong in a batch.
    Slow(usize, ReadCache),
    /// The units exceed one transaction.
    TooLarge,
}

impl RetryState {
    fn new() -> Self {
        Self {
            begun: Instant::now(),
            conflicts: 0,
            recomputes: 0,
            rewrites: BTreeSet::new(),
            conflicts_before_typed: 0,
        }
    }
}

impl WriteLaneExecutor {
    pub(crate) fn new(
        context: Arc<LaneContext>,
        schedule: LaneExecutionMode,
        only_group: Option<GroupId>,
    ) -> Self {
        let reservations = HeldKeyReservations::new(context.store.clone());
        let (speculation, typed_writes, starved_at) = Default::default();
        Self { context, schedule, only_group, reservations, speculation, typed_writes, starved_at }
    }

    /// Executes units, batching as many as fit into one transaction, and returns those that it did not execute. `known` was
    /// read after all of them arrived. It calls `on_stall` if a commit takes so long that later units must not wait for it.
    pub(crate) async fn execute_units(
        &mut self,
        units: &mut VecDeque<AtomicWriteRequest>,
        mut known: ReadCache,
        on_stall: &mut (dyn FnMut() + Send),
    ) -> Vec<(AtomicWriteRequest, DeferralReason)> {
        let (mut count, mut attempts, mut handed_back) = (units.len(), RetryState::new(), Vec::new());
        let mut renewed_at = attempts.begun;
        loop {
            remove_abandoned(units);
            if units.is_empty() {
                reporting_stall(self.reservations.release_heads(), on_stall).await;
                return handed_back;
            }
            let principal = units[0].principal.clone();
            count = units.iter().take(count.max(1)).take_while(|unit| unit.principal == principal).count();
            let mut later = units.split_off(count);
            let mut return_later_units = || {
                later.drain(..).for_each(|unit| unit.return_to_caller(None));
                on_stall();
            };
            let (reservations, known) = (self.reservations.clone(), std::mem::take(&mut known));
            let attempt =
                self.attempt_batch(units.make_contiguous(), known, &mut attempts, &mut return_later_units);
            let outcome = tokio::select! {
                biased;
                outcome = AuditPrincipal::run_as_principal(principal, attempt) => outcome,
                never = reservations.keep_alive(&mut renewed_at) => match never {},
            };
            units.append(&mut later);
            match outcome {
                Ok(BatchAttemptOutcome::Committed(tried)) => {
                    self.complete_batch(*tried, units.drain(..count))
                }
                Ok(BatchAttemptOutcome::Typed(outcomes)) => {
                    if !complete_typed_writes(units, count, outcomes) {
                        continue;
                    }
                }
                Ok(BatchAttemptOutcome::Again) => continue,
                Ok(BatchAttemptOutcome::Reserved(waiting)) => {
                    // Each removal moves the later units forward.
                    for (removed, (index, head)) in waiting.into_iter().enumerate() {
                        match units.remove(index - removed) {
                            Some(unit) if unit.commands.is_overdue() => unit.fail_all_commands(CONTENDED),
                            unit => {
                                handed_back.extend(unit.map(|unit| (unit, DeferralReason::Reserved(head))))
                            }
                        }
                    }
                    continue;
                }
                Ok(BatchAttemptOutcome::Misplaced(indexes)) => {
                    let misplaced = indexes.into_iter().rev().filter_map(|index| units.remove(index));
                    misplaced.for_each(|unit| unit.return_to_caller(None));
                    continue;
                }
                Ok(BatchAttemptOutcome::Slow(index, known)) => {
                    let known = if count == 1 { known } else { ReadCache::default() };
                    handed_back.extend(units.remove(index).map(|unit| (unit, DeferralReason::Slow(known))));
                    if !units.is_empty() {
                        yield_now().await;
                    }
                }
                // One unit may be the cause, and must not fail the others.
                Ok(BatchAttemptOutcome::TooLarge | BatchAttemptOutcome::Contended)
                | Err(Error::Rejected { .. })
                    if count > 1 =>
                {
                    units.iter().take(count).for_each(|unit| unit.commands.meter.restart());
                    count /= 2;
                    continue;
                }
                Err(Error::Rejected { .. }) if units[0].commands.meter.check().is_err() => {
                    units.drain(..count).for_each(|unit| unit.return_to_caller(None))
                }
                Ok(BatchAttemptOutcome::TooLarge) => {
                    units.drain(..count).for_each(|unit| unit.fail_all_commands(TOO_LARGE))
                }
                Ok(BatchAttemptOutcome::Contended) => {
                    units.drain(..count).for_each(|unit| unit.fail_all_commands(CONTENDED))
                }
                Err(error @ Error::Unavailable { .. }) => {
                    self.context.outage.record_stall();
                    units.drain(..count).for_each(|unit| unit.return_to_caller(Some(error.clone())));
                    units.drain(..).for_each(|unit| unit.return_to_caller(None));
                    // Releasing the reservations may stall, too.
                    if !self.reservations.is_empty() {
                        on_stall();
                    }
                }
                Err(error @ Error::Rejected { .. }) => {
                    units.drain(..count).for_each(|unit| unit.fail_all_commands(cluster_error_reply(&error)))
                }
                // It may have taken effect, so no unit is executed again.
                Err(error) => units
                    .drain(..count)
                    .for_each(|unit| unit.answer_all_commands(cluster_error_reply(&error))),
            }
            let mut return_later_units = || {
                units.drain(..).for_each(|unit| unit.return_to_caller(None));
                on_stall();
            };
            reporting_stall(self.reservations.release_heads(), &mut return_later_units).await;
            attempts = RetryState::new();
        }
    }

    async fn attempt_batch(
        &mut self,
        units: &mut [AtomicWriteRequest],
        known: ReadCache,
        attempts: &mut RetryState,
        on_stall: &mut (dyn FnMut() + Send),
    ) -> Result<BatchAttemptOutcome, Error> {
        if let Some(outcomes) = self.try_typed_writes(units, attempts, on_stall).await? {
            return Ok(BatchAttemptOutcome::Typed(outcomes));
        }
        // A script's time limit covers all its runs, so it gets none that may be wasted.
        let mut key_reads = match self.schedule {
            LaneExecutionMode::Isolated => KeyReadMode::Separate,
            LaneExecutionMode::Batched if units.iter().any(|unit| unit.commands.has_script()) => {
                KeyReadMode::Separate
            }
            LaneExecutionMode::Batched
                if attempts.conflicts == 0
                    && !self.context.outage.is_suspected()
                    && self.speculation.begin_attempt(Instant::now()) =>
            {
                KeyReadMode::Stale
            }
            LaneExecutionMode::Batched => KeyReadMode::Together,
        };
        let outcome = self.evaluate_and_commit(units, known, &mut key_reads, attempts, on_stall).await;
        let was_speculative = key_reads == KeyReadMode::Stale;
        match &outcome {
            Ok(BatchAttemptOutcome::Committed(_)) => {
                self.speculation.record_commit(Instant::now(), was_speculative);
                self.typed_writes.record_commit(Instant::now(), false);
            }
            Ok(_) | Err(Error::Rejected { .. }) if was_speculative => {
                self.speculation.record_miss();
                return Ok(BatchAttemptOutcome::Again);
            }
            Ok(_) | Err(_) => {}
        }
        outcome
    }

    /// `None` if the units must be evaluated. A conflict shows that the group has a quorum, and that their transaction would have to
    /// compete, perhaps with another node's typed writes.
    async fn try_typed_writes(
        &mut self,
        units: &[AtomicWriteRequest],
        attempts: &mut RetryState,
        on_stall: &mut (dyn FnMut() + Send),
    ) -> Result<Option<Vec<SharedCommandOutcome>>, Error> {
        let is_possible = self.schedule == LaneExecutionMode::Batched
            && attempts.conflicts >= attempts.conflicts_before_typed
            && self.reservations.is_empty()
            && !self.context.outage.is_suspected();
        let batch = is_possible.then(|| TypedBatch::new(&self.context, units)).flatten();
        let batch =
            batch.filter(|_| attempts.conflicts > 0 || self.typed_writes.begin_attempt(Instant::now()));
        let Some(batch) = batch else { return Ok(None) };
        let Some(TypedOutcomes { outcomes, executed, refused }) = batch.execute(on_stall).await? else {
            return Ok(None);
        };
        attempts.conflicts_before_typed = if refused > 0 { u32::MAX } else { attempts.conflicts + 1 };
        self.typed_writes.record_guesses(Instant::now(), executed, refused);
        if executed > 0 {
            self.speculation.record_commit(Instant::now(), false);
        }
        Ok(Some(outcomes))
    }

    /// Leaves `key_reads` at `Stale` only if the outcome may depend on such reads.
    async fn evaluate_and_commit(
        &mut self,
        units: &mut [AtomicWriteRequest],
        known: ReadCache,
        key_reads: &mut KeyReadMode,
        attempts: &mut RetryState,
        on_stall: &mut (dyn FnMut() + Send),
    ) -> Result<BatchAttemptOutcome, Error> {
        let read_timeout = units.iter().map(|unit| unit.commands.read_timeout).max().unwrap_or(STALL_TIME);
        let settings = self.context.monitor.settings.get();
        let store =
            self.context.store.with_read_timeout(read_timeout).with_expiry_grace(settings.expiry_reports());
        let (context, schedule, only_group) = (&*self.context, self.schedule, self.only_group);
        let known = if known.read_count == 0 { ReadCache::new(&units[0].commands.meter) } else { known };
        let reader = store.with_key_reads(*key_reads);
        let evaluator =
            BatchEvaluator { context, store: &reader, schedule, only_group, read_timeout, settings };
        let tried = match evaluator.evaluate_batch(units, known, &attempts.rewrites).await? {
            EvaluationOutcome::Evaluated(tried) => tried,
            EvaluationOutcome::Slow(index, known) => return Ok(BatchAttemptOutcome::Slow(index, known)),
            EvaluationOutcome::Misplaced(indexes) => return Ok(BatchAttemptOutcome::Misplaced(indexes)),
        };
        if tried.cache.read_count == 0 {
            *key_reads = KeyReadMode::Together;
        }
        let (viewed, is_speculative) = (&tried.effects, *key_reads == KeyReadMode::Stale);
        // Without a commit, nothing confirms the reads.
        if is_speculative && viewed.changes.is_empty() {
            return Ok(BatchAttemptOutcome::Again);
        }
        if units.len() > 1
            && (viewed.changes.len() > BATCH_CHANGES_MAX || total_bytes(viewed) > TAG_BYTES_MAX)
        {
            return Ok(BatchAttemptOutcome::TooLarge);
        }
        let ahead = match CommitSizeVerdict::for_effects(viewed) {
            CommitSizeVerdict::Commit { ahead } => ahead,
            CommitSizeVerdict::Rewrite(_) if self.schedule == LaneExecutionMode::Batched => {
                return Ok(BatchAttemptOutcome::Slow(0, ReadCache::default()));
            }
            CommitSizeVerdict::Rewrite(heads) if !heads.is_subset(&attempts.rewrites) => {
                attempts.rewrites.extend(heads);
                return Ok(BatchAttemptOutcome::Again);
            }
            CommitSizeVerdict::Rewrite(_) | CommitSizeVerdict::TooLarge => {
                return Ok(BatchAttemptOutcome::TooLarge);
            }
        };
        viewed.memory.add(transaction_memory(viewed, &ahead))?;
        growth::record_uses(units, &settings, &context.monitor);
        let yields = self.reservations.is_empty();
        let recomputes = attempts.recomputes;
        let committer = BatchCommitter {
            context,
            store: &store,
            tried: &tried,
            units,
            recomputes,
            yields,
            is_speculative,
            read_timeout,
        };
        let outcome = committer.commit_batch(&ahead, on_stall).await;
        if !is_speculative && outcome.as_ref().is_err_and(is_quota_refusal) {
            let growing = growth::mark_growing_units(units, &tried, &settings);
            if !growing.is_empty() {
                return Ok(BatchAttemptOutcome::Misplaced(growing));
            }
        }
        Ok(match outcome? {
            CommitOutcome::Applied => BatchAttemptOutcome::Committed(tried),
            CommitOutcome::Conflict if is_speculative => BatchAttemptOutcome::Again,
            CommitOutcome::Conflict => self.resolve_conflict(&store, &tried, attempts, on_stall).await?,
            CommitOutcome::Abandoned => BatchAttemptOutcome::Again,
            CommitOutcome::Outdated => {
                attempts.recomputes += 1;
                BatchAttemptOutcome::Again
            }
        })
    }

    fn complete_batch(&self, tried: UncommittedBatch, units: impl Iterator<Item = AtomicWriteRequest>) {
        let not_before = tried.commit_wait_end();
        let monitor = &self.context.monitor;
        monitor.record_commit(tried.effects.changes.iter().map(|(at, change)| (at, change.value.as_ref())));
        tried.effects.events.into_iter().for_each(|event| monitor.publish(event));
        self.context.scripts.flush_output(tried.effects.script);
        units.zip(tried.replies).for_each(|(unit, unit_replies)| unit.send_replies(unit_replies, not_before));
    }

    /// Prepares the next attempt.
    async fn resolve_conflict(
        &mut self,
        store: &RedisStore,
        tried: &UncommittedBatch,
        attempts: &mut RetryState,
        on_stall: &mut (dyn FnMut() + Send),
    ) -> Result<BatchAttemptOutcome, Error> {
        self.reservations.forget_lost_heads(store).await?;
        let guarded =
            if self.reservations.is_empty() { tried.reservation_checked_heads() } else { Vec::new() };
        let waiting = tried.units_changing(&find_reserved_heads(store, &guarded).await?);
        if !waiting.is_empty() {
            return Ok(BatchAttemptOutcome::Reserved(waiting));
        }
        attempts.conflicts += 1;
        let is_isolated = self.schedule == LaneExecutionMode::Isolated;
        let conflicts_min = if is_isolated { ISOLATED_CONFLICTS_MIN } else { BATCH_CONFLICTS_MIN };
        if attempts.conflicts >= conflicts_min && attempts.begun.elapsed() > CONFLICT_TIMEOUT {
            return Ok(BatchAttemptOutcome::Contended);
        }
        if attempts.conflicts >= BATCH_CONFLICTS_BEFORE_RESERVING
            || attempts.begun.elapsed() >= CONFLICT_TIME_BEFORE_RESERVING
        {
            self.starved_at = Some(Instant::now());
        }
        if is_isolated || self.starved_at.is_some_and(|at| at.elapsed() < EARLY_RESERVING_TIME) {
            let heads = &tried.effects.heads;
            let contended = match heads.len() {
                ..=RESERVE_ALL_HEADS_MAX => heads.iter().cloned().collect(),
                _ => store.find_changed_heads(heads, &tried.cache).await?,
            };
            reporting_stall(self.reservations.try_reserve_heads(contended), on_stall).await;
        }
        sleep(CONFLICT_BACKOFF * rand::random_range(0..=attempts.conflicts)).await;
        Ok(BatchAttemptOutcome::Again)
    }
}

/// Hands the first `count` units their outcomes, and returns whether that is all of them. One that has had no effect at all stays.
fn complete_typed_writes(
    units: &mut VecDeque<AtomicWriteRequest>,
    count: usize,
    outcomes: Vec<SharedCommandOutcome>,
) -> bool {
    let (mut outcomes, mut unanswered) = (outcomes.into_iter(), Vec::new());
    for unit in units.drain(..count) {
        let own = Vec::from_iter(outcomes.by_ref().take(unit.commands.requests.len()));
        match own.iter().all(|outcome| matches!(outcome, SharedCommandOutcome::NotExecuted)) {
            true => unanswered.push(unit),
            false => unit.send_outcomes(own),
        }
    }
    let is_complete = unanswered.is_empty();
    unanswered.into_iter().rev().for_each(|unit| units.push_front(unit));
    is_complete
}

/// A shared unit is returned, since its other clients still wait.
fn remove_abandoned(units: &mut VecDeque<AtomicWriteRequest>) {
    for _ in 0..units.len() {
        match units.pop_front() {
            Some(unit) if !unit.is_abandoned() => units.push_back(unit),
            Some(unit) if unit.commands.is_shared => unit.return_to_caller(None),
            _ => {}
        }
    }
}
