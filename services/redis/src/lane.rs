//! Turns queued commands into transactions, one at a time.
//!
//! A lane [evaluates](evaluation) units against what it has read, and [commits](commit) their changes on condition that the
//! heads are unchanged. After a conflict with another lane it retries, and eventually [reserves](crate::reservation) the
//! keys.

mod commit;
mod evaluation;

use crate::read_cache::{ReadCache, StoreKey};
use crate::reply::Reply;
use crate::reservation::{HeldKeyReservations, find_reserved_heads};
use crate::script_host::SharedScriptState;
use crate::size::{CommitSizeVerdict, TAG_BYTES_MAX, TOO_LARGE, total_bytes};
use crate::store::{RedisStore, cluster_error_reply};
use crate::unit::AtomicWriteRequest;
use client::{AuditPrincipal, Error};
use commit::{BatchCommitter, CommitOutcome};
use evaluation::{BatchEvaluator, UncommittedBatch};
use service_host::Host;
use std::collections::{BTreeSet, VecDeque};
use std::time::Duration;
use tokio::task::yield_now;
use tokio::time::{Instant, sleep};

/// The backoff step after a conflict, multiplied by a random number up to the conflict count.
const CONFLICT_BACKOFF: Duration = Duration::from_micros(300);

/// The most changes of a batch of several units.
const BATCH_CHANGES_MAX: usize = 4_096;

/// After this many consecutive conflicts a batch reserves its keys. An isolated unit does so after the first.
const BATCH_CONFLICTS_BEFORE_RESERVING: u32 = 16;

/// Up to this many heads are all reserved; beyond that, only those that have changed.
const RESERVE_ALL_HEADS_MAX: usize = 64;

/// An isolated unit fails once it has had this many conflicts and exceeded the timeout below.
const ISOLATED_CONFLICTS_MIN: u32 = 4;
const ISOLATED_TIMEOUT: Duration = Duration::from_secs(10);

/// How units are evaluated.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum LaneExecutionMode {
    /// Together, on the runtime's thread. A unit that would hold up the others is handed back.
    Batched,
    /// One unit on a blocking thread, so that the node keeps running. Scripts that run out of time fail.
    Isolated,
}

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
    host: Host,
    store: RedisStore,
    schedule: LaneExecutionMode,
    evaluator: BatchEvaluator,
    committer: BatchCommitter,
    reservations: HeldKeyReservations,
}

/// The state carried between attempts at the same units.
struct RetryState {
    begun: Instant,
    conflicts: u32,
    recomputes: u32,
    /// The collections to rewrite, because their changes exceed one transaction.
    rewrites: BTreeSet<StoreKey>,
}

/// The result of one attempt.
enum BatchAttemptOutcome {
    Committed(UncommittedBatch),
    /// A head has changed since it was read, or is reserved.
    Conflict(UncommittedBatch),
    Again,
    /// The unit at this index does not belong in a batch.
    Slow(usize, ReadCache),
    /// The units exceed one transaction.
    TooLarge,
}

impl RetryState {
    fn new() -> Self {
        Self { begun: Instant::now(), conflicts: 0, recomputes: 0, rewrites: BTreeSet::new() }
    }
}

impl WriteLaneExecutor {
    pub(crate) fn new(host: Host, store: RedisStore, schedule: LaneExecutionMode) -> Self {
        Self {
            evaluator: BatchEvaluator::new(host.clone(), store.clone(), schedule),
            committer: BatchCommitter::new(host.clone(), store.clone()),
            reservations: HeldKeyReservations::new(store.clone()),
            host,
            store,
            schedule,
        }
    }

    /// Executes units, batching as many as fit into one transaction, and returns those that it did not execute. `known` was
    /// read after all of them arrived.
    pub(crate) async fn execute_units(
        &mut self,
        units: &mut VecDeque<AtomicWriteRequest>,
        mut known: ReadCache,
    ) -> Vec<(AtomicWriteRequest, DeferralReason)> {
        let (mut count, mut attempts, mut handed_back) = (units.len(), RetryState::new(), Vec::new());
        loop {
            units.retain(|unit| !unit.is_abandoned());
            if units.is_empty() {
                self.reservations.release_heads().await;
                return handed_back;
            }
            let principal = units[0].principal.clone();
            count = units.iter().take(count.max(1)).take_while(|unit| unit.principal == principal).count();
            let batch = &mut units.make_contiguous()[..count];
            let reservations = self.reservations.clone();
            let outcome = tokio::select! {
                biased;
                outcome = AuditPrincipal::run_as_principal(principal, self.attempt_batch(batch, std::mem::take(&mut known), &mut attempts)) => outcome,
                never = reservations.keep_alive() => match never {},
            };
            match outcome {
                Ok(BatchAttemptOutcome::Committed(tried)) => self.complete_batch(tried, units.drain(..count)),
                Ok(BatchAttemptOutcome::Again) => continue,
                Ok(BatchAttemptOutcome::Conflict(tried)) => {
                    match self.resolve_conflict(&tried, units, &mut attempts).await {
                        Ok(waiting) => {
                            handed_back.extend(waiting);
                            continue;
                        }
                        Err(refusal) => {
                            units.drain(..count).for_each(|unit| unit.fail_all_commands(refusal.clone()))
                        }
                    }
                }
                Ok(BatchAttemptOutcome::Slow(index, known)) => {
                    let known = if count == 1 { known } else { ReadCache::default() };
                    handed_back.extend(units.remove(index).map(|unit| (unit, DeferralReason::Slow(known))));
                    if !units.is_empty() {
                        yield_now().await;
                    }
                }
                // One unit may be the cause, and must not fail the others.
                Ok(BatchAttemptOutcome::TooLarge) | Err(Error::Rejected { .. }) if count > 1 => {
                    count /= 2;
                    continue;
                }
                Ok(BatchAttemptOutcome::TooLarge) => {
                    units.drain(..count).for_each(|unit| unit.fail_all_commands(TOO_LARGE))
                }
                Err(error) => {
                    units.drain(..count).for_each(|unit| unit.fail_all_commands(cluster_error_reply(&error)))
                }
            }
            self.reservations.release_heads().await;
            attempts = RetryState::new();
        }
    }

    async fn attempt_batch(
        &mut self,
        units: &mut [AtomicWriteRequest],
        known: ReadCache,
        attempts: &mut RetryState,
    ) -> Result<BatchAttemptOutcome, Error> {
        let tried = match self.evaluator.evaluate_batch(units, known, &attempts.rewrites).await? {
            Ok(tried) => tried,
            Err((index, known)) => return Ok(BatchAttemptOutcome::Slow(index, known)),
        };
        let viewed = &tried.effects;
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
        let yields = self.reservations.is_empty();
        Ok(match self.committer.commit_batch(&tried, &ahead, units, attempts.recomputes, yields).await? {
            CommitOutcome::Applied => BatchAttemptOutcome::Committed(tried),
            CommitOutcome::Conflict => BatchAttemptOutcome::Conflict(tried),
            CommitOutcome::Abandoned => BatchAttemptOutcome::Again,
            CommitOutcome::Outdated => {
                attempts.recomputes += 1;
                BatchAttemptOutcome::Again
            }
        })
    }

    fn complete_batch(&self, tried: UncommittedBatch, units: impl Iterator<Item = AtomicWriteRequest>) {
        let not_before = tried.commit_wait_end();
        SharedScriptState::for_host(&self.host).flush_output(&self.host, tried.effects.script);
        units.zip(tried.replies).for_each(|(unit, unit_replies)| unit.send_replies(unit_replies, not_before));
    }

    /// Prepares the next attempt. It takes out and returns the units that wait for a reservation; an error is the reply to all.
    async fn resolve_conflict(
        &mut self,
        tried: &UncommittedBatch,
        units: &mut VecDeque<AtomicWriteRequest>,
        attempts: &mut RetryState,
    ) -> Result<Vec<(AtomicWriteRequest, DeferralReason)>, Reply> {
        let guarded =
            if self.reservations.is_empty() { tried.reservation_checked_heads() } else { Vec::new() };
        let reserved =
            find_reserved_heads(&self.store, &guarded).await.map_err(|error| cluster_error_reply(&error))?;
        if !reserved.is_empty() {
            let waiting = tried.units_changing(&reserved).into_iter().rev();
            let waiting = waiting
                .filter_map(|(index, head)| Some((units.remove(index)?, DeferralReason::Reserved(head))));
            return Ok(waiting.collect::<Vec<_>>().into_iter().rev().collect());
        }
        attempts.conflicts += 1;
        let is_isolated = self.schedule == LaneExecutionMode::Isolated;
        if is_isolated
            && attempts.conflicts >= ISOLATED_CONFLICTS_MIN
            && attempts.begun.elapsed() > ISOLATED_TIMEOUT
        {
            return Err(Reply::Error("TRYAGAIN other clients change these keys all the time".into()));
        }
        if is_isolated || attempts.conflicts >= BATCH_CONFLICTS_BEFORE_RESERVING {
            let heads = &tried.effects.heads;
            let contended = match heads.len() {
                ..=RESERVE_ALL_HEADS_MAX => heads.iter().cloned().collect(),
                _ => self
                    .store
                    .find_changed_heads(heads, &tried.cache)
                    .await
                    .map_err(|error| cluster_error_reply(&error))?,
            };
            self.reservations.try_reserve_heads(contended).await;
        }
        sleep(CONFLICT_BACKOFF * rand::random_range(0..=attempts.conflicts)).await;
        Ok(Vec::new())
    }
}
