//! The retry loop for everything except batch items: it tries one node after another until one answers.
//!
//! It resends a request that may have taken effect only if its [`RetryAndTimeoutPolicy`] allows that.

use crate::call::TRANSACTION_BYTES_MAX;
use crate::config::DEADLINE_MAX;
use crate::directory::{NodePreference, TriedNodes};
use crate::fault::{AttemptFailure, AttemptFailureCause};
use crate::health::ResponseWaitKind;
use crate::lane::{ANSWER_GRACE, AttemptTimeouts, NodeSendQueue};
use crate::request_sessions::OpenRequest;
use crate::{Client, Error};
use futures_util::future::BoxFuture;
use proto::request::{KeyAction, Operation, Reply, Request, Transaction};
use proto::{Code, FailureOutcome, GroupId, ShardId, shard_of};
use std::sync::Arc;
use std::time::{Duration, SystemTime};
use tokio::time::{Instant, sleep, sleep_until, timeout_at};

/// Every running node answers this path.
const LIVENESS_PATH: &str = "/healthz";

/// How long a node may take to start a watch.
const WATCH_START_TIME: Duration = Duration::from_secs(5);

/// How much longer than its wait a long poll may take.
const LONG_POLL_GRACE: Duration = Duration::from_secs(10);

/// The pause of a long poll after all nodes have failed.
const LONG_POLL_PAUSE: Duration = Duration::from_millis(200);

/// With this much time left, a stamped attempt leaves a part of it for a retry. Its node then still has half a second to report a timeout.
const RETRY_RESERVE_FROM: Duration = Duration::from_secs(4);

/// Whether the client retries an attempt that may have taken effect, and how long it waits for a reply.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum RetryAndTimeoutPolicy {
    /// A read that tries each node at most once.
    EachNodeOnce,
    /// A read that a node may hold for this long. The call's deadline counts from the moment that all nodes have failed.
    LongPoll(Duration),
    /// Safe to retry: an unanswered attempt has no effect that matters to the caller.
    Safe,
    /// As `Safe`, with this attempt timeout in place of the configured one.
    SafeWithin(Duration),
    /// Two attempts have the effect of one. If none is answered, the outcome is unknown.
    Idempotent,
    /// Two attempts would take effect twice, so the client waits for the first until the deadline or until its node is silent.
    Never,
    /// As `Idempotent`, thanks to a receipt. An attempt gets most of the time, because a transaction that is cut short starts over.
    Stamped,
}

impl RetryAndTimeoutPolicy {
    /// The policy of a request that has got this stamp, or none.
    pub(crate) fn with_stamp(self, open: Option<&OpenRequest<'_>>) -> Self {
        if open.is_some() { Self::Stamped } else { self }
    }
}

impl Client {
    /// Sends an operation in this client's space, within the deadline of a call. `T` is the content of the expected [`Reply`].
    pub(crate) async fn send_operation<T: TryFrom<Reply, Error = proto::Error>>(
        &self,
        operation: Operation,
        retry: RetryAndTimeoutPolicy,
    ) -> Result<T, Error> {
        self.send_operation_until(operation, retry, self.options.deadline_from_now())
            .await?
            .try_into()
            .map_err(Error::malformed_reply)
    }

    /// As [`send_operation`](Self::send_operation), with another deadline and any reply.
    pub(crate) fn send_operation_until(
        &self,
        operation: Operation,
        retry: RetryAndTimeoutPolicy,
        deadline: Instant,
    ) -> BoxFuture<'_, Result<Reply, Error>> {
        Box::pin(async move {
            let (space, request_id) =
                (self.options.space.checked_name()?, self.core.shared.random.new_request_id());
            // Only a service's own node grants it the higher limits of a transaction.
            let pinned = self
                .core
                .directory
                .local_node_queue()
                .filter(|_| matches!(operation, Operation::Transaction(_)));
            let shared = &self.core.shared;
            let open = match retry {
                RetryAndTimeoutPolicy::Never => {
                    shared.requests.open(&shared.random, |shards| receipt_shard(&operation, shards))
                }
                _ => None,
            };
            let (open, retry) = (open.as_ref(), retry.with_stamp(open.as_ref()));
            let preferred_group = match &operation {
                // A node that takes all writes of a sequence knows its last number.
                Operation::PutNext { prefix, .. } if open.is_some() => Some(self.core.group_of(prefix)),
                // An embedded client reaches its own node without a copy.
                Operation::Transaction(transaction) if self.core.directory.local_node_queue().is_none() => {
                    self.group_of_large_puts(transaction)
                }
                _ => None,
            };
            let request = &Request {
                trace: self.options.trace(),
                ..Request::new(space, deadline, request_id, operation)
            };
            let group = self.batching_group(request).filter(|_| pinned.is_none());
            let attempt = |lane| async move {
                let lane = pinned.cloned().unwrap_or(lane);
                let timing = self.prepare_attempt_timing(&lane, retry, deadline).await?;
                let request = Request { deadline: timing.deadline.into_std(), ..request.clone() };
                let stamp = open.map(OpenRequest::next_stamp);
                let Some(group) = group else {
                    return lane.send_request(request, stamp.as_ref(), timing, || {}).await;
                };
                let bytes_max = self.core.shared.limits().batch_bytes_max;
                let reply = self
                    .core
                    .transactions
                    .send(&self.core.directory, (group, &lane), request, stamp.as_ref(), timing, bytes_max)
                    .await;
                reply.inspect_err(|fault| {
                    self.core.directory.update_view_after_failure(
                        NodePreference::Leader(group),
                        &lane,
                        fault,
                    );
                })
            };
            let aim = group.or(preferred_group).map_or(NodePreference::Any, NodePreference::Leader);
            self.run_with_failover_from(aim, retry, deadline, attempt).await
        })
    }

    /// The group of the first put, if the puts are so large that forwarding them would cost more than the rest of the request.
    fn group_of_large_puts(&self, transaction: &Transaction) -> Option<GroupId> {
        let mut puts = transaction.then.iter().filter_map(|action| match action {
            KeyAction::Put(place, value, _) => Some((&place.key, value)),
            KeyAction::Get(_) | KeyAction::Delete(_) => None,
        });
        let bytes: usize = puts.clone().map(|(key, value)| key.len() + value.len()).sum();
        puts.next().filter(|_| bytes > TRANSACTION_BYTES_MAX).map(|(key, _)| self.core.group_of(key))
    }

    /// The group whose leader gets `request`, if that is a transaction that may join a batch. A batch carries no trace.
    fn batching_group(&self, request: &Request<'_>) -> Option<GroupId> {
        let (Operation::Transaction(transaction), None) = (&request.operation, &request.trace) else {
            return None;
        };
        self.core.transactions.group_for(transaction, &self.core.directory.cached_topology())
    }

    /// Runs `attempt` on one node after another, until it succeeds or `retry` and `deadline` allow no further one.
    pub(crate) fn run_with_failover<T, F>(
        &self,
        retry: RetryAndTimeoutPolicy,
        deadline: Instant,
        attempt: impl Fn(Arc<NodeSendQueue>) -> F,
    ) -> impl Future<Output = Result<T, Error>>
    where
        F: Future<Output = Result<T, AttemptFailure>>,
    {
        self.run_with_failover_from(NodePreference::Any, retry, deadline, attempt)
    }

    /// As [`run_with_failover`](Self::run_with_failover), starting with the node that suits `aim`.
    async fn run_with_failover_from<T, F>(
        &self,
        aim: NodePreference,
        retry: RetryAndTimeoutPolicy,
        deadline: Instant,
        attempt: impl Fn(Arc<NodeSendQueue>) -> F,
    ) -> Result<T, Error>
    where
        F: Future<Output = Result<T, AttemptFailure>>,
    {
        let directory = &self.core.directory;
        let is_long_poll = matches!(retry, RetryAndTimeoutPolicy::LongPoll(_));
        let is_read = is_long_poll || retry == RetryAndTimeoutPolicy::EachNodeOnce;
        let (spin, mut tried) = (self.core.shared.random.tie_break_offset(), TriedNodes::default());
        let (mut attempts, mut last, mut all_failed_at) = (0, None::<String>, None);
        // Whether a node of this round may serve the request later.
        let mut may_recover = false;
        // Whether an unanswered attempt may have taken effect.
        let mut is_unsettled = false;
        let mut next = None;
        let stamped_at = (retry == RetryAndTimeoutPolicy::Stamped).then(wall_time);
        while is_long_poll || Instant::now() < deadline {
            if is_unsettled && stamped_at.is_some_and(has_slept_since) {
                break;
            }
            let lane = next.take().unwrap_or_else(|| directory.pick_node(aim, &tried, spin));
            tried.count_attempt(&lane);
            attempts += 1;
            let fault = match attempt(lane.clone()).await {
                Ok(answer) => return Ok(answer),
                Err(fault) => fault,
            };
            // Only a service's own node creates a missing space for it.
            let lacks_space = fault.code == Code::UnknownSpace && fault.outcome == FailureOutcome::None;
            next = directory.local_node_queue().filter(|_| lacks_space && !lane.is_local()).cloned();
            // A refusal of this attempt says nothing about an earlier one.
            let is_in_doubt = is_unsettled && retry == RetryAndTimeoutPolicy::Stamped;
            match fault.cause {
                _ if next.is_some() => continue,
                AttemptFailureCause::NotFound if !is_read && !is_in_doubt => return Err(Error::NotFound),
                AttemptFailureCause::Malformed if is_long_poll => return Err(fault.into_error()),
                AttemptFailureCause::Malformed => return Err(Error::malformed_reply(fault.message)),
                AttemptFailureCause::UnknownPath => tried.allow_silent_nodes(),
                // One node that is down does not explain why the others have failed.
                AttemptFailureCause::ConnectionRefused if last.is_some() => {}
                _ => last = Some(format!("{}: {}", lane.address(), fault.describe_failure())),
            }
            is_unsettled |= fault.outcome == FailureOutcome::Unknown
                && matches!(
                    retry,
                    RetryAndTimeoutPolicy::Idempotent
                        | RetryAndTimeoutPolicy::Never
                        | RetryAndTimeoutPolicy::Stamped
                );
            may_recover |= fault.retryable;
            let has_untried = directory.has_untried_node(&tried);
            // Another node may have a later build or more services.
            let may_retry = if fault.cause == AttemptFailureCause::UnknownPath {
                may_recover || has_untried
            } else {
                fault.retryable
            };
            if is_unsettled && (retry == RetryAndTimeoutPolicy::Never || !may_retry) {
                break;
            }
            if !may_retry {
                return Err(fault.into_error());
            }
            if let Some(delay) =
                fault.rate_limit_delay().filter(|_| retry != RetryAndTimeoutPolicy::EachNodeOnce)
            {
                let until = Instant::now() + delay + self.core.shared.backoff_delay(attempts);
                sleep_until(if is_long_poll { until } else { until.min(deadline) }).await;
                (tried, next) = (TriedNodes::default(), Some(lane));
                continue;
            }
            if !has_untried {
                (tried, may_recover) = (TriedNodes::default(), false);
                let failing_for = all_failed_at.get_or_insert_with(Instant::now).elapsed();
                match retry {
                    RetryAndTimeoutPolicy::LongPoll(_) if failing_for < self.options.deadline => {
                        sleep(LONG_POLL_PAUSE).await
                    }
                    RetryAndTimeoutPolicy::LongPoll(_) | RetryAndTimeoutPolicy::EachNodeOnce => break,
                    _ => self.back_off(attempts, deadline).await,
                }
            }
        }
        Err(Error::unanswered(attempts, last.unwrap_or_else(|| "deadline passed".to_owned()), is_unsettled))
    }

    /// The timing of an attempt that starts now. Before a write that it waits long for, it checks that the node responds.
    pub(crate) async fn prepare_attempt_timing(
        &self,
        lane: &NodeSendQueue,
        retry: RetryAndTimeoutPolicy,
        deadline: Instant,
    ) -> Result<AttemptTimeouts, AttemptFailure> {
        let shared = &self.core.shared;
        let left = || deadline.saturating_duration_since(Instant::now());
        if matches!(retry, RetryAndTimeoutPolicy::Never | RetryAndTimeoutPolicy::Stamped)
            && !lane.is_local()
            && lane.health.may_hang_unnoticed()
        {
            let timing = AttemptTimeouts::new(
                left().min(shared.answer_timeout()),
                Duration::ZERO,
                Some(ResponseWaitKind::REPLY),
            );
            if let Err(fault) = lane.call_http_route(LIVENESS_PATH, None, None, timing).await
                && !fault.has_response()
            {
                return Err(AttemptFailure::not_sent(format!("liveness check failed: {}", fault.message)));
            }
        }
        let attempt_timeout = shared.config.attempt_timeout;
        let within =
            |most| AttemptTimeouts::new(left().min(most), ANSWER_GRACE, lane.reply_wait_kind(Duration::ZERO));
        Ok(match retry {
            RetryAndTimeoutPolicy::EachNodeOnce => {
                AttemptTimeouts { wait: Some(ResponseWaitKind::REPLY), ..within(attempt_timeout) }
            }
            RetryAndTimeoutPolicy::LongPoll(wait) => {
                let wait_kind = ResponseWaitKind::LongPoll { keep_alive_at: Arc::default() };
                AttemptTimeouts::new(
                    WATCH_START_TIME,
                    wait + LONG_POLL_GRACE - WATCH_START_TIME,
                    Some(wait_kind),
                )
            }
            RetryAndTimeoutPolicy::Safe | RetryAndTimeoutPolicy::Idempotent => within(attempt_timeout),
            RetryAndTimeoutPolicy::SafeWithin(most) => within(most),
            RetryAndTimeoutPolicy::Never | RetryAndTimeoutPolicy::Stamped => {
                let (left, wait) = (left(), lane.reply_wait_kind(shared.detector.silent_node_timeout()));
                match retry == RetryAndTimeoutPolicy::Stamped && left >= RETRY_RESERVE_FROM {
                    true => AttemptTimeouts::new(left - left / 4, left / 8, wait),
                    false => AttemptTimeouts::new(left, shared.answer_timeout(), wait),
                }
            }
        })
    }

    /// Backs off before the next attempt, at most until `deadline`.
    pub(crate) async fn back_off(&self, attempts: u32, deadline: Instant) {
        // If the deadline comes first, the caller sees that it has passed.
        drop(timeout_at(deadline, sleep(self.core.shared.backoff_delay(attempts))).await);
    }
}

#[expect(clippy::disallowed_methods, reason = "the monotonic clock stops while a host is suspended")]
fn wall_time() -> SystemTime {
    SystemTime::now()
}

/// Whether a call is older than any deadline allows. Its receipt may be gone, and a retry would take effect again. A clock that jumps
/// ahead costs only that retry.
fn has_slept_since(began: SystemTime) -> bool {
    wall_time().duration_since(began).is_ok_and(|age| age > DEADLINE_MAX)
}

/// The shard that keeps an operation's receipt: one that it needs anyway.
fn receipt_shard(operation: &Operation, shards: u32) -> Option<ShardId> {
    match operation {
        Operation::Transaction(transaction) => Some(transaction.receipt_shard(shards)),
        Operation::PutNext { prefix, .. } => Some(shard_of(prefix, shards)),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Only a wall clock that has run past every deadline ends the retries, and not one that was set back.
    #[test]
    fn a_long_sleep_is_noticed() {
        let (now, hour) = (wall_time(), Duration::from_secs(3_600));
        assert_eq!([now - hour, now, now + hour].map(has_slept_since), [true, false, false]);
    }
}
