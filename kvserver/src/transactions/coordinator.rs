//! Coordinates one transaction, from its reads to its reply.
//!
//! Owns only what no shard has yet. If a coordinator dies, its keys stay locked until the [driver](super::driver) resolves
//! them, a second or two later if the deciding shard has a leader. Must never report "no effect" after a commit request to
//! that shard went unanswered.

use super::abandoned::AbandonedReadLimit;
use super::backoff::Backoff;
use super::plan::{ConditionalWritePlan, is_cleanup};
use super::relief::{ReliefBudget, ReliefCost, ReliefRefusal};
use super::sequence_cache::LastSequenceNumberCache;
use super::stored_reply::{StoredReply, receipt_change};
use super::writes::{PlannedWrite, SpaceKey, planned_writes};
use super::{InternalShardClient, decode_transaction_status, random_transaction_id, would_delay_batch};
use crate::moves::failpoint::{Failpoint, hit_failpoint};
use crate::rejection::check_size_limits;
use crate::routing::spaces::UsageRefreshAwaitedNodes;
use crate::service::{
    Answer, BULK_ACTIONS_MAX, BULK_BYTES_MAX, BatchWithDeadline, KeyAction, KeyCondition, KeyReadResult,
    Operation, Reply, TRANSACTION_ACTIONS_MAX, Transaction, TransactionResult,
};
use common::btree::CollectBTree;
use common::task::SpawnBoxed;
use futures_util::future::{TryFutureExt, join, join_all};
use kvserver_http::{WriterIdentity, gathering};
use kvserver_machine::{BULK_ID_BITS, BULK_PREPARE_MS, SpaceUsage, meets_condition};
use operations::StepReceipt;
use proto::{
    Code, Error, FailureOutcome, GroupId, RequestStamp, Revision, ShardId, ShardTransactionStatus, SpaceId,
    SpaceLimits, TransactionId, WritePrecondition,
};
use std::collections::{BTreeMap, BTreeSet};
use std::pin::pin;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Mutex, PoisonError};
use std::time::Duration;
use tokio::sync::oneshot;
use tokio::task::JoinSet;
use tokio::time::{Instant, timeout};

/// How long a shard may take to prepare, while the others hold their locks.
const PREPARE_TIMEOUT: Duration = Duration::from_secs(1);

/// The prepare timeout if the parts together exceed one log entry, or every shard has a part.
const BULK_PREPARE_TIMEOUT: Duration = Duration::from_millis(BULK_PREPARE_MS);

/// Groups that take longer than this for a read get the bulk timeout to prepare.
const SLOW_READ_TIME: Duration = Duration::from_millis(250);

/// After this many failed attempts, a read-only transaction locks its keys while it reads.
const LOCK_FREE_ATTEMPTS: u32 = 3;

/// How long a transaction in a batch waits for its reads, which a lock or a shard move can block.
const BATCHED_READ_TIMEOUT: Duration = Duration::from_millis(50);

/// Which limits apply to a transaction.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum TransactionSizeClass {
    Ordinary,
    /// For the services in a node: [`BULK_ACTIONS_MAX`] and [`BULK_BYTES_MAX`].
    Bulk,
}

/// The value read for each key.
pub(super) type ReadSet = BTreeMap<SpaceKey, Option<KeyReadResult>>;

/// The revisions of shards during the first pass of a [validation](super::validation). A shard is missing if its leader's
/// build reports none.
pub(super) type ShardRevisions = BTreeMap<ShardId, Revision>;

/// The result of its second pass.
pub(super) enum ReadValidationOutcome {
    Snapshot,
    Changed,
    /// A shard cannot answer for an absent key; only locks can validate the reads.
    Unknown,
}

/// Runs transactions that write to completion, whether or not their callers wait.
pub(crate) struct TransactionCoordinator {
    shards: InternalShardClient,
    pub(super) numbers: LastSequenceNumberCache,
    tasks: Mutex<JoinSet<()>>,
    abandoned_reads: AbandonedReadLimit,
}

/// The execution of one transaction.
pub(super) struct TransactionExecution {
    pub(super) shards: InternalShardClient,
    pub(super) transaction: Transaction<SpaceId>,
    class: TransactionSizeClass,
    /// Whether it shares its reply with others. It then fails as `contended` instead of waiting or retrying.
    is_batched: bool,
    /// Whether an attempt has failed because a group did not answer in time.
    has_timed_out: AtomicBool,
    /// The receipt that its write leaves. Boxed, because the transactions of services have none.
    pub(super) stamp: Option<Box<RequestStamp>>,
}

/// Why an attempt failed. It had no effect, unless the error says otherwise.
pub(super) enum TransactionAttemptFailure {
    /// An immediate retry may succeed.
    Retryable(Error),
    Final(Error),
}

/// The result of committing a plan.
pub(super) enum CommitOutcome {
    /// It committed, at this revision of the deciding shard.
    Committed(Revision, PendingNotification),
    /// No effect: a guard failed.
    GuardFailed,
    /// No effect: a sequence is at this number.
    SequenceMismatch(u64),
}

/// The shards to notify after the reply: the prepared ones, then the deciding one.
pub(super) type PendingNotification = Option<(TransactionId, Vec<ShardId>, ShardId)>;

impl TransactionCoordinator {
    pub(crate) fn new(shards: InternalShardClient) -> Self {
        Self {
            shards,
            numbers: LastSequenceNumberCache::default(),
            tasks: Mutex::default(),
            abandoned_reads: AbandonedReadLimit::default(),
        }
    }

    pub(super) fn shard_client(&self) -> &InternalShardClient {
        &self.shards
    }

    /// Executes a transaction; `contended` if others keep changing what it reads. One that `is_batched` gets a single attempt,
    /// so that it does not delay the reply to the others.
    pub(crate) async fn execute_transaction(
        &self,
        transaction: Transaction<SpaceId>,
        class: TransactionSizeClass,
        is_batched: bool,
        stamp: Option<Box<RequestStamp>>,
    ) -> Result<TransactionResult, Error> {
        self.run_execution(self.begin_execution(transaction, class, is_batched, stamp)?).await
    }

    /// Checks everything about a transaction that needs no reads.
    pub(super) fn begin_execution(
        &self,
        transaction: Transaction<SpaceId>,
        class: TransactionSizeClass,
        is_batched: bool,
        stamp: Option<Box<RequestStamp>>,
    ) -> Result<TransactionExecution, Error> {
        validate_transaction(&transaction, class)?;
        let (shards, has_timed_out) = (self.shards.clone(), AtomicBool::new(false));
        let execution = TransactionExecution { shards, transaction, class, is_batched, has_timed_out, stamp };
        execution.check_limits().map(|()| execution)
    }

    pub(super) async fn run_execution(
        &self,
        execution: TransactionExecution,
    ) -> Result<TransactionResult, Error> {
        // Boxed, or the large future would be copied into each wrapper on its way to the task.
        self.run_in_task(execution.has_writes(), Box::pin(execution.execute())).await
    }

    /// Creates an empty transaction for reading and committing plans.
    pub(super) fn new_execution(
        &self,
        deadline: Instant,
        request_id: u128,
        stamp: Option<Box<RequestStamp>>,
    ) -> TransactionExecution {
        let (conditions, then, otherwise) = (Vec::new(), Vec::new(), Vec::new());
        let transaction =
            Transaction { leases: Vec::new(), conditions, then, otherwise, deadline, request_id };
        TransactionExecution {
            shards: self.shards.clone(),
            transaction,
            class: TransactionSizeClass::Ordinary,
            is_batched: false,
            has_timed_out: AtomicBool::new(false),
            stamp,
        }
    }

    /// Runs `work`; if it `has_writes`, to completion whether or not the caller waits. Replies as soon as it has taken effect, and
    /// notifies the other shards afterwards.
    pub(super) async fn run_in_task<T: Send + 'static>(
        &self,
        has_writes: bool,
        work: impl Future<Output = Result<(T, PendingNotification), Error>> + Send + 'static,
    ) -> Result<T, Error> {
        let (mut tx, hear) = oneshot::channel();
        let (shards, limit) = (self.shards.clone(), (!has_writes).then(|| self.abandoned_reads.clone()));
        let task = async move {
            let result = match limit {
                Some(limit) => limit.run(pin!(work), tx.closed()).await,
                None => Some(work.await),
            };
            let (answer, rest) = match result {
                Some(Ok((done, rest))) => (Ok(done), rest),
                Some(Err(error)) => (Err(error), None),
                None => return,
            };
            if tx.send(answer).is_err() {
                tracing::debug!("a transaction has ended, but its caller did not wait for it");
            }
            if let Some((transaction, others, decider)) = rest {
                shards.broadcast_decision(transaction, &others, Some(decider)).await;
            }
        };
        {
            let mut tasks = self.tasks.lock().unwrap_or_else(PoisonError::into_inner);
            while tasks.try_join_next().is_some() {}
            tasks.spawn_boxed(WriterIdentity::run_as_writer(
                WriterIdentity::current_writer(),
                gathering::inherit(task),
            ));
        }
        let stopped =
            || Error::unknown(Code::Unavailable, "the node stopped in the middle of the transaction");
        hear.await.unwrap_or_else(|_| Err(stopped()))
    }
}

/// Rejects a transaction that is invalid in any cluster.
pub(super) fn validate_transaction(
    transaction: &Transaction<SpaceId>,
    class: TransactionSizeClass,
) -> Result<(), Error> {
    let Transaction { leases, conditions, then, otherwise, .. } = transaction;
    let lists = [
        ("leases", leases.len()),
        ("conditions", conditions.len()),
        ("actions in then", then.len()),
        ("actions in else", otherwise.len()),
    ];
    let most = match class {
        TransactionSizeClass::Ordinary => TRANSACTION_ACTIONS_MAX,
        TransactionSizeClass::Bulk => BULK_ACTIONS_MAX,
    };
    if let Some((what, count)) = lists.into_iter().find(|(_, count)| *count > most) {
        let why = format!("transaction has {count} {what}, limit is {most}");
        return Err(Error::new(Code::BatchTooLarge, why));
    }
    for actions in [then, otherwise] {
        let changes = actions.iter().filter(|action| !matches!(action, KeyAction::Get(_)));
        let mut changed: Vec<&SpaceKey> = changes.map(KeyAction::qualified_key).collect();
        // The stable sort takes linear time for the few sorted runs that large transactions consist of.
        changed.sort();
        if let Some([twice, _]) = changed.windows(2).find(|pair| pair[0] == pair[1]) {
            let why = format!("key is changed twice: {}", String::from_utf8_lossy(&twice.key));
            return Err(Error::new(Code::BadRequest, why));
        }
    }
    Ok(())
}

impl TransactionExecution {
    async fn execute(self) -> Result<(TransactionResult, PendingNotification), Error> {
        let end_retries = |failure| match failure {
            TransactionAttemptFailure::Retryable(error) if self.is_batched => error.into(),
            other => other,
        };
        self.retry_attempts(|attempt| self.run_attempt(attempt).map_err(end_retries)).await
    }

    /// Repeats `attempt`, which gets its number, until it succeeds, fails for good or has no time left.
    pub(super) async fn retry_attempts<T, F: Future<Output = Result<T, TransactionAttemptFailure>>>(
        &self,
        attempt: impl Fn(u32) -> F,
    ) -> Result<T, Error> {
        let mut backoff = Backoff::with_deadline(self.transaction.deadline);
        for number in 0.. {
            match attempt(number).await {
                Ok(done) => return Ok(done),
                Err(setback) => setback.back_off(&mut backoff).await?,
            }
        }
        unreachable!("there is always another attempt, until the deadline")
    }

    /// Checks key and value sizes and the rules of their spaces.
    pub(super) fn check_limits(&self) -> Result<(), Error> {
        let Transaction { conditions, then, otherwise, .. } = &self.transaction;
        let (router, expect) = (&self.shards.router, WritePrecondition::Any);
        for (place, _) in conditions {
            self.check_operation_limits(place, &operations::Operation::get(&place.key))?;
        }
        let mut total = 0;
        for action in then.iter().chain(otherwise) {
            let key = &action.qualified_key().key;
            let operation = match action {
                KeyAction::Get(_) => operations::Operation::get(key),
                KeyAction::Put(_, value, _) => operations::Operation::put(key, value, expect),
                KeyAction::Delete(_) => operations::Operation::delete(key, expect),
            };
            self.check_operation_limits(action.qualified_key(), &operation)?;
            total += operation.payload_bytes();
        }
        let most = match self.class {
            TransactionSizeClass::Ordinary => router.limits.batch_bytes_max,
            TransactionSizeClass::Bulk => router.limits.batch_bytes_max.max(BULK_BYTES_MAX),
        };
        if total > most {
            let why = format!("transaction has {total} bytes of keys and values, limit is {most}");
            return Err(Error::new(Code::BatchTooLarge, why));
        }
        Ok(())
    }

    /// Checks one operation's sizes and the rules of its space.
    pub(super) fn check_operation_limits(
        &self,
        place: &SpaceKey,
        operation: &operations::Operation<'_>,
    ) -> Result<(), Error> {
        let router = &self.shards.router;
        check_size_limits(&router.limits, operation)?;
        router.space_rules(place.space)?.map_or(Ok(()), |rules| rules.check_operation_allowed(operation))
    }

    async fn run_attempt(
        &self,
        attempt: u32,
    ) -> Result<(TransactionResult, PendingNotification), TransactionAttemptFailure> {
        if let Some(mut plan) = self.plan_without_reads() {
            plan.receipt = self.plan_receipt(|| StoredReply::Transaction { held: true, found: Vec::new() });
            return Ok(match self.commit_if_guards_hold(&plan, None).await? {
                CommitOutcome::Committed(_, rest) => (self.result_without_reads(), rest),
                CommitOutcome::GuardFailed | CommitOutcome::SequenceMismatch(_) => {
                    (TransactionResult::default(), None)
                }
            });
        }
        let keys = self.keys_to_read();
        let (seen, revisions) = match attempt {
            0..=LOCK_FREE_ATTEMPTS if keys.len() > 1 && self.is_read_only() => {
                self.read_keys_and_revisions(&keys).await?
            }
            0..=LOCK_FREE_ATTEMPTS => (self.read_keys(&keys).await?, ShardRevisions::new()),
            _ => (self.read_under_locks(&keys).await?, ShardRevisions::new()),
        };
        let (answer, mut plan) = self.build_result_and_plan(&seen);
        if plan.changes.is_empty() && plan.leases.is_empty() {
            // A single read is atomic, and so are reads under locks.
            if plan.guards.len() < 2 || attempt > LOCK_FREE_ATTEMPTS {
                return Ok((answer, None));
            }
            match self.validate_reads(&seen, &revisions).await? {
                ReadValidationOutcome::Snapshot => return Ok((answer, None)),
                ReadValidationOutcome::Changed => return Err(TransactionAttemptFailure::read_conflict()),
                ReadValidationOutcome::Unknown => {}
            }
        }
        self.check_quota(&plan.changes, &seen).await?;
        if !plan.changes.is_empty() {
            plan.receipt = self.plan_receipt(|| StoredReply::from_transaction(&answer));
        }
        match self.commit_if_guards_hold(&plan, None).await? {
            CommitOutcome::Committed(_, rest) => Ok((answer, rest)),
            CommitOutcome::GuardFailed | CommitOutcome::SequenceMismatch(_) => {
                Err(TransactionAttemptFailure::read_conflict())
            }
        }
    }

    /// [`ConditionalWritePlan::receipt`] for a plan whose commit is answered with `reply`.
    pub(super) fn plan_receipt<'r>(&self, reply: impl FnOnce() -> StoredReply<'r>) -> Option<Vec<u8>> {
        self.stamp.is_some().then(|| reply().to_body())
    }

    /// Makes the commit of `plan` store its receipt, and fail if another attempt has stored one.
    fn step_receipt<'p>(&self, plan: &'p ConditionalWritePlan) -> StepReceipt<'p> {
        let (Some(stamp), Some(body)) = (&self.stamp, plan.receipt.as_deref()) else {
            return StepReceipt::None;
        };
        receipt_change(stamp.session, (None, Some(body)), &self.shards.router.limits)
    }

    fn is_read_only(&self) -> bool {
        self.transaction.leases.is_empty() && !self.has_writes()
    }

    pub(super) fn has_writes(&self) -> bool {
        let Transaction { then, otherwise, .. } = &self.transaction;
        then.iter().chain(otherwise).any(|action| !matches!(action, KeyAction::Get(_)))
    }

    /// A plan that needs no reads, if the shards can check all conditions and the reply is only whether they held.
    pub(super) fn plan_without_reads(&self) -> Option<ConditionalWritePlan> {
        let Transaction { conditions, then, otherwise, .. } = &self.transaction;
        let guards = conditions.iter().map(|(place, test)| match test {
            KeyCondition::Is(expect) => Some((place.clone(), *expect)),
            KeyCondition::Holds(_) => None,
        });
        let reads = then.iter().any(|action| matches!(action, KeyAction::Get(_)));
        if !otherwise.is_empty()
            || then.is_empty()
            || reads
            || then
                .chunk_by(|one, next| one.qualified_key().space == next.qualified_key().space)
                .filter_map(|of_space| of_space.iter().find(|action| matches!(action, KeyAction::Put(..))))
                .any(|put| self.has_space_limits(put.qualified_key()))
        {
            return None;
        }
        Some(self.plan_actions(guards.collect::<Option<_>>()?, then))
    }

    /// The reply once that plan has committed.
    pub(super) fn result_without_reads(&self) -> TransactionResult {
        TransactionResult { held: true, results: vec![None; self.transaction.then.len()] }
    }

    fn plan_actions(
        &self,
        guards: Vec<(SpaceKey, WritePrecondition)>,
        actions: &[KeyAction<SpaceId>],
    ) -> ConditionalWritePlan {
        let (changes, leases) = (planned_writes(actions), self.transaction.leases.clone());
        let rules = |space| self.shards.router.space_rules(space).ok().flatten();
        let is_cleanup = is_cleanup(&changes, |space| rules(space).is_some_and(|rules| rules.is_protected));
        ConditionalWritePlan { guards, changes, leases, is_cleanup, ..ConditionalWritePlan::default() }
    }

    /// Whether a key's space has limits.
    pub(super) fn has_space_limits(&self, place: &SpaceKey) -> bool {
        let rules = self.shards.router.space_rules(place.space).ok().flatten();
        rules.is_some_and(|rules| rules.limits != SpaceLimits::default())
    }

    /// The keys to read before it is known which branch runs.
    fn keys_to_read(&self) -> BTreeSet<SpaceKey> {
        let Transaction { conditions, then, otherwise, .. } = &self.transaction;
        let read = |action: &&KeyAction<SpaceId>| match action {
            KeyAction::Get(_) => true,
            KeyAction::Put(place, ..) => self.has_space_limits(place),
            KeyAction::Delete(_) => false,
        };
        let actions = then.iter().chain(otherwise).filter(read).map(KeyAction::qualified_key);
        conditions.iter().map(|(place, _)| place).chain(actions).cloned().collect_set()
    }

    /// Reads keys linearizably.
    pub(super) async fn read_keys(
        &self,
        keys: &BTreeSet<SpaceKey>,
    ) -> Result<ReadSet, TransactionAttemptFailure> {
        let mut by_space: BTreeMap<SpaceId, Vec<&SpaceKey>> = BTreeMap::new();
        keys.iter().for_each(|key| by_space.entry(key.space).or_default().push(key));
        let reads = by_space.into_iter().map(|(space, keys)| async move {
            let gets = keys.iter().map(|key| Operation::Get { key: key.key.clone() }).collect();
            let answers = self.read_in_space(space, gets).await;
            let seen = keys.into_iter().zip(answers);
            seen.map(|(key, answer)| Ok((key.clone(), parse_get_reply(answer)?)))
                .collect::<Result<Vec<_>, Error>>()
        });
        let read = self.unless_batch_waits(join_all(reads)).await?;
        let read: Result<Vec<_>, Error> = read.into_iter().collect();
        Ok(read?.into_iter().flatten().collect_map())
    }

    /// Awaits reads, but only briefly if other transactions wait for the same reply.
    pub(super) async fn unless_batch_waits<T>(&self, reads: impl Future<Output = T>) -> Result<T, Error> {
        match self.is_batched {
            true => timeout(BATCHED_READ_TIMEOUT, reads).await.map_err(|_| would_delay_batch()),
            false => Ok(reads.await),
        }
    }

    /// Executes linearizable reads, whose answers may take as many bytes as one message between nodes.
    pub(super) async fn read_in_space(&self, space: SpaceId, reads: Vec<Operation>) -> Vec<Answer> {
        let call = BatchWithDeadline::new(reads, self.transaction.deadline, self.transaction.request_id);
        self.shards
            .execute_in_space(
                space,
                &BatchWithDeadline { answer_bytes_max: self.shards.router.payload_bytes_max, ..call },
            )
            .await
    }

    /// The transaction's reply and plan for the values in `seen`.
    fn build_result_and_plan(&self, seen: &ReadSet) -> (TransactionResult, ConditionalWritePlan) {
        let Transaction { conditions, then, otherwise, .. } = &self.transaction;
        let holds = |(place, test): &(SpaceKey, KeyCondition)| match test {
            KeyCondition::Holds(value) => seen[place].as_ref().is_some_and(|found| found.value == value),
            KeyCondition::Is(expect) => meets_precondition(seen[place].as_ref(), *expect),
        };
        let held = conditions.iter().all(holds);
        let actions = if held { then } else { otherwise };
        let results = actions.iter().map(|action| match action {
            KeyAction::Get(place) => seen[place].clone(),
            KeyAction::Put(..) | KeyAction::Delete(_) => None,
        });
        let results = results.collect();
        let read =
            actions.iter().filter(|action| matches!(action, KeyAction::Get(_))).map(KeyAction::qualified_key);
        let rests_on: BTreeSet<&SpaceKey> =
            conditions.iter().map(|(place, _)| place).chain(read).collect_set();
        let guard = |place: &SpaceKey| (place.clone(), unchanged_precondition(seen[place].as_ref()));
        let guards = rests_on.into_iter().map(guard).collect();
        (TransactionResult { held, results }, self.plan_actions(guards, actions))
    }

    /// Refuses changes that would take a space beyond its limits. The deletion of a key that is in `seen` makes room for the others.
    pub(super) async fn check_quota(&self, changes: &[PlannedWrite], seen: &ReadSet) -> Result<(), Error> {
        let router = &self.shards.router;
        let mut usage = BTreeMap::<SpaceId, (SpaceUsage, SpaceUsage)>::new();
        for (place, value, _) in changes.iter().filter(|(place, ..)| self.has_space_limits(place)) {
            let size = |length: usize| SpaceUsage { keys: 1, bytes: (place.key.len() + length) as u64 };
            let (before, after) = usage.entry(place.space).or_default();
            // A key in a space that has gained limits meanwhile was not read, and counts as new.
            if let Some(found) = seen.get(place).and_then(Option::as_ref) {
                *before += size(found.value.len());
            }
            if let Some(value) = value {
                *after += size(value.len());
            }
        }
        let held = |space| router.spaces.cached_usage_by_space().get(&space).copied().unwrap_or_default();
        for (space, (before, after)) in usage {
            let adds = SpaceUsage {
                keys: after.keys.saturating_sub(before.keys),
                bytes: after.bytes.saturating_sub(before.bytes),
            };
            if adds == SpaceUsage::default() {
                continue;
            }
            let Some(rules) = router.space_rules(space)? else { continue };
            if rules.is_nearly_full(held(space)) {
                let map = router.routes.cluster_map()?;
                router
                    .spaces
                    .refresh_usage(
                        &router.host,
                        &router.replicas,
                        &map,
                        UsageRefreshAwaitedNodes::ResponsiveNodes,
                    )
                    .await;
            }
            rules.check_quota(held(space), adds)?;
        }
        Ok(())
    }

    /// Commits a plan if all its guards hold; `decider` selects the deciding shard if that matters. The shard of a receipt always
    /// decides, and reports revision 0 unless its group writes a key in the same step.
    pub(super) async fn commit_if_guards_hold(
        &self,
        plan: &ConditionalWritePlan,
        decider: Option<ShardId>,
    ) -> Result<CommitOutcome, TransactionAttemptFailure> {
        match self.commit_plan(plan, decider).await {
            Err(TransactionAttemptFailure::Final(refusal))
                if refusal.code == Code::InsufficientStorage
                    && refusal.outcome == FailureOutcome::None
                    && plan.adds_data() =>
            {
                Box::pin(self.commit_as_relief(plan, decider, refusal)).await
            }
            Ok(committed @ CommitOutcome::Committed(..)) if plan.adds_data() => {
                if !self.shards.lock_relief_budgets().iter().all(ReliefBudget::is_unused) {
                    let groups = self.groups_with_puts(plan);
                    self.shards.lock_relief_budgets().iter_mut().for_each(|it| it.end_shortage(&groups));
                }
                Ok(committed)
            }
            outcome => outcome,
        }
    }

    /// Reads what `changes` replace, but only as many deleted values as one answer holds. The others earn no credit.
    async fn read_replaced_values(
        &self,
        changes: &[PlannedWrite],
    ) -> Result<ReadSet, TransactionAttemptFailure> {
        let (puts, mut deletes): (Vec<_>, Vec<_>) = changes.iter().partition(|(_, value, _)| value.is_some());
        loop {
            let keys = puts.iter().chain(&deletes).map(|(place, ..)| place.clone()).collect();
            match self.read_keys(&keys).await {
                Err(TransactionAttemptFailure::Final(error))
                    if error.code == Code::BatchTooLarge && deletes.len() > 1 =>
                {
                    deletes.truncate(deletes.len() / 2)
                }
                read => return read,
            }
        }
    }

    /// Commits a plan that was refused as new data, if [`relief`](super::relief) lets it pass.
    async fn commit_as_relief(
        &self,
        plan: &ConditionalWritePlan,
        decider: Option<ShardId>,
        refusal: Error,
    ) -> Result<CommitOutcome, TransactionAttemptFailure> {
        let seen = self.read_replaced_values(&plan.changes).await?;
        let keys = seen.keys().cloned().collect();
        let stored = |place: &SpaceKey| seen.get(place)?.as_ref().map(|found| &found.value[..]);
        let rules = |space| self.shards.router.space_rules(space).ok().flatten().unwrap_or_default();
        let Some(cost) = ReliefCost::of(&plan.changes, stored, rules) else { return Err(refusal.into()) };
        let (groups, budget) = (self.groups_with_puts(plan), usize::from(cost.is_internal));
        let charged = self.shards.lock_relief_budgets()[budget].charge(&groups, cost, Instant::now());
        match charged {
            Ok(()) => {}
            Err(ReliefRefusal::TooFast) if self.is_batched => return Err(would_delay_batch().into()),
            Err(ReliefRefusal::TooFast) => return Err(TransactionAttemptFailure::Retryable(refusal)),
            Err(ReliefRefusal::Exhausted) => return Err(refusal.into()),
        }
        // Otherwise many transactions could each count the same old value as freed.
        let mut relief = ConditionalWritePlan { is_cleanup: true, ..plan.clone() };
        let replaced = seen.iter().filter(|(_, found)| found.is_some());
        relief
            .guards
            .extend(replaced.map(|(place, found)| (place.clone(), unchanged_precondition(found.as_ref()))));
        let outcome = self.commit_plan(&relief, decider).await;
        let refund = match &outcome {
            Ok(CommitOutcome::Committed(..)) => -cost.growth_bytes,
            Err(TransactionAttemptFailure::Final(error)) if error.outcome != FailureOutcome::None => 0,
            _ => cost.growth_bytes,
        };
        self.shards.lock_relief_budgets()[budget].refund(&groups, refund.max(0));
        // A guard that was added here says nothing about the caller's conditions.
        if matches!(outcome, Ok(CommitOutcome::GuardFailed)) && self.read_keys(&keys).await? != seen {
            return Err(TransactionAttemptFailure::read_conflict());
        }
        outcome
    }

    fn groups_with_puts(&self, plan: &ConditionalWritePlan) -> BTreeSet<GroupId> {
        let puts = plan.changes.iter().filter(|(_, value, _)| value.is_some());
        let shards = puts.map(|(place, ..)| proto::shard_of(&place.key, self.shards.router.shards));
        shards.filter_map(|shard| self.shards.group_of(shard)).collect_set()
    }

    async fn commit_plan(
        &self,
        plan: &ConditionalWritePlan,
        decider: Option<ShardId>,
    ) -> Result<CommitOutcome, TransactionAttemptFailure> {
        let (shards, request_id) = (&self.shards, self.transaction.request_id);
        let began_ms = shards.router.host.clock_ms();
        let decider = self.stamp.as_ref().filter(|_| plan.receipt.is_some()).map(|it| it.shard).or(decider);
        let split = || {
            let mut parts = plan.split_by_shard(shards.router.shards);
            let decided = decider.map(|shard| (shard, parts.remove(&shard).unwrap_or_default()));
            let decided = decided.or_else(|| parts.pop_last());
            (decided.expect("a plan changes something"), parts)
        };
        let ((decider, mut last), mut parts) = split();
        let highest = parts.keys().next_back().map_or(decider, |other| decider.max(*other));
        if highest.0 >= shards.router.shards {
            let why = format!("there is no such lease: it would be in {highest}");
            return Err(TransactionAttemptFailure::Final(Error::new(Code::LeaseEnded, why)));
        }
        let others: Vec<ShardId> = parts.keys().copied().collect();
        // Its commit checks and applies its part at once, and would conflict with its own locks.
        debug_assert!(!parts.contains_key(&decider), "the deciding shard does not prepare");
        // A bulk transaction that is too large for one log entry prepares each shard in an entry of its own.
        let fits_one_entry = self.class == TransactionSizeClass::Ordinary
            || plan.encoded_bytes() <= shards.router.limits.batch_bytes_max;
        let is_slow = self.wait_for_groups_after_timeout(&others, decider).await?;
        let is_quick = fits_one_entry && !plan.is_gated && !is_slow;
        let transaction = if is_quick {
            random_transaction_id()
        } else {
            TransactionId(random_transaction_id().0 | BULK_ID_BITS)
        };
        if !others.is_empty()
            && fits_one_entry
            && shards.are_in_one_group(others.iter().copied().chain([decider]))
        {
            let commit = last.commit_together_operation(shards, decider, parts, &self.step_receipt(plan));
            // An abort here means that one of the shards has moved.
            if let Some(committed) =
                self.commit_at_decider(commit, began_ms, (transaction, &[], decider)).await?
            {
                return Ok(committed);
            }
            ((_, last), parts) = split();
        }
        if !others.is_empty() {
            if self.is_batched {
                return Err(would_delay_batch().into());
            }
            let time = if is_quick { PREPARE_TIMEOUT } else { BULK_PREPARE_TIMEOUT };
            let time = time + self.shards.router.host.link_allowance(None);
            let until = self.transaction.deadline.min(Instant::now() + time);
            let mut prepares = parts
                .into_iter()
                .map(|(at, part)| part.build_prepare_operation(shards, at, transaction, decider));
            let mut answers = Vec::new();
            if plan.is_gated {
                answers = shards
                    .execute_operations_with_retries(prepares.by_ref().take(1).collect(), until, request_id)
                    .await;
            }
            let mut silent_decider = None;
            if answers.iter().all(Result::is_ok) {
                // A commit that goes unanswered leaves the other shards locked until the deciding one has a quorum again.
                let (prepared, probed) = join(
                    shards.execute_operations_with_retries(prepares.collect(), until, request_id),
                    shards.probe_groups(&[decider], until, request_id),
                )
                .await;
                answers.extend(prepared);
                silent_decider = probed.err();
            }
            let contacted = &others[..answers.len()];
            let answers: Vec<Result<ShardTransactionStatus, Error>> =
                answers.into_iter().map(|answer| Ok(decode_transaction_status(answer)?.0)).collect();
            let overtaken = answers.iter().find_map(|answer| match answer {
                Ok(ShardTransactionStatus::Overtaken { last }) => Some(*last),
                _ => None,
            });
            let refused = answers.into_iter().find_map(Result::err).or(silent_decider);
            // Only this attempt can commit this id, and it has not asked to. So it may abort even if a reply was lost: a shard that
            // prepares late asks the deciding one, which answers with an abort.
            if overtaken.is_some() || refused.is_some() {
                shards.broadcast_decision(transaction, contacted, None).await;
            }
            if let Some(last) = overtaken {
                return Ok(CommitOutcome::SequenceMismatch(last));
            }
            if let Some(refused) = refused {
                let is_conflict = matches!(refused.code, Code::Contended | Code::VersionMismatch { .. });
                self.has_timed_out.store(!is_conflict, Ordering::Relaxed);
                return classify_rejection(Error { outcome: FailureOutcome::None, ..refused });
            }
            debug_assert_eq!(contacted.len(), others.len(), "every other shard prepares before the commit");
            hit_failpoint(shards.router.host.node(), decider, Failpoint::TransactionPrepared).await;
        }
        let commit = last.commit_operation(shards, decider, transaction, &others, &self.step_receipt(plan));
        let called_off = || Error::new(Code::Contended, "the transaction took too long and was called off");
        let decided = self.commit_at_decider(commit, began_ms, (transaction, &others, decider)).await?;
        self.has_timed_out.store(decided.is_none(), Ordering::Relaxed);
        decided.ok_or_else(|| TransactionAttemptFailure::Retryable(called_off()))
    }

    /// After a timeout, waits until all groups answer, so that one without a quorum does not keep the others' keys locked
    /// by one attempt after another. Returns whether they answer slowly.
    async fn wait_for_groups_after_timeout(
        &self,
        others: &[ShardId],
        decider: ShardId,
    ) -> Result<bool, Error> {
        if others.is_empty() || !self.has_timed_out.load(Ordering::Relaxed) {
            return Ok(false);
        }
        let all = [others, &[decider]].concat();
        // The first reads may have waited for an election.
        for _ in 0..2 {
            let began = Instant::now();
            self.shards.probe_groups(&all, self.transaction.deadline, self.transaction.request_id).await?;
            if began.elapsed() < SLOW_READ_TIME {
                return Ok(false);
            }
        }
        Ok(true)
    }

    /// Asks the last shard to decide; the others have prepared since `began_ms`. `None` if it has aborted the transaction.
    async fn commit_at_decider(
        &self,
        commit: Operation,
        began_ms: u64,
        (transaction, others, decider): (TransactionId, &[ShardId], ShardId),
    ) -> Result<Option<CommitOutcome>, TransactionAttemptFailure> {
        let (shards, Transaction { deadline, request_id, .. }) = (&self.shards, &self.transaction);
        let decided = match decode_transaction_status(
            shards.send_commit(commit, began_ms, *deadline, *request_id, self.is_batched).await,
        ) {
            Ok((ShardTransactionStatus::Committed, revision)) => {
                let rest = (!others.is_empty()).then(|| (transaction, others.to_vec(), decider));
                if rest.is_some() {
                    hit_failpoint(shards.router.host.node(), decider, Failpoint::TransactionCommitted).await;
                }
                return Ok(Some(CommitOutcome::Committed(revision, rest)));
            }
            // It may have committed; the other shards will ask the deciding one.
            Err(error) if error.outcome == FailureOutcome::Unknown => {
                return Err(TransactionAttemptFailure::Final(error));
            }
            Ok((ShardTransactionStatus::Overtaken { last }, _)) => {
                Ok(Some(CommitOutcome::SequenceMismatch(last)))
            }
            Ok(_) => Ok(None),
            Err(error) => classify_rejection(error).map(Some),
        };
        // The deciding shard has not committed, and no copy of the request is in doubt, so the others may discard their parts.
        shards.broadcast_decision(transaction, others, None).await;
        decided
    }
}

impl From<Error> for TransactionAttemptFailure {
    fn from(error: Error) -> Self {
        Self::Final(error)
    }
}

impl TransactionAttemptFailure {
    /// Waits before the next attempt.
    ///
    /// # Errors
    /// This attempt's error, if it is final or no time is left.
    pub(super) async fn back_off(self, backoff: &mut Backoff) -> Result<(), Error> {
        match self {
            Self::Retryable(error) => backoff.wait_or_fail(error).await,
            Self::Final(error) => Err(error),
        }
    }

    pub(super) fn read_conflict() -> Self {
        Self::Retryable(Error::new(
            Code::Contended,
            "other writers kept changing the keys that the transaction read",
        ))
    }
}

/// Classifies a shard's rejection of a transaction that had no effect.
fn classify_rejection(error: Error) -> Result<CommitOutcome, TransactionAttemptFailure> {
    // A retry has a new id and a new stamp, so nothing would keep it from taking effect a second time.
    debug_assert!(
        error.outcome != FailureOutcome::Unknown,
        "a transaction that may have committed is neither aborted nor retried: {error}"
    );
    match error.code {
        Code::VersionMismatch { .. } => Ok(CommitOutcome::GuardFailed),
        Code::Contended
        | Code::Unavailable
        | Code::Timeout
        | Code::NoLeader
        | Code::NotLeader { .. }
        | Code::WrongGroup { .. } => Err(TransactionAttemptFailure::Retryable(error)),
        _ => Err(TransactionAttemptFailure::Final(error)),
    }
}

fn parse_get_reply(answer: Answer) -> Result<Option<KeyReadResult>, Error> {
    match answer {
        Ok(Reply::Value { value, version, revision }) => Ok(Some(KeyReadResult { value, version, revision })),
        Ok(other) => unreachable!("a read of a key is answered with its value, not {other:?}"),
        Err(error) if error.code == Code::NotFound => Ok(None),
        Err(error) => Err(error),
    }
}

/// The condition that a key is unchanged since it was read.
pub(super) fn unchanged_precondition(found: Option<&KeyReadResult>) -> WritePrecondition {
    found.map_or(WritePrecondition::Absent, |found| WritePrecondition::Exactly {
        version: found.version,
        revision: found.revision,
    })
}

/// Whether a key as read meets a condition.
pub(super) fn meets_precondition(found: Option<&KeyReadResult>, expect: WritePrecondition) -> bool {
    let (version, revision) = found.map_or_else(Default::default, |found| (found.version, found.revision));
    meets_condition(expect, version, revision)
}
