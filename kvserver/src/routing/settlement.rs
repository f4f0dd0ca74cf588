//! Drives one call of a caller without a session to final replies: it stamps the writes and retries under the same stamps
//! until the deadline. Writes beyond a session's window wait for stamps, with one queue position per shard. A write that
//! meets a full queue fails at once, because a retry would fill it further.
//!
//! Relies on the router to report whether each attempt may have taken effect, and on machines to deduplicate stamps. Must
//! never restamp a write once an attempt may have taken effect, nor report "no effect" in that case.

use crate::encoded::Encoded;
use crate::request::{ReadAfterWrite, RequestOptions};
use crate::routing::router::Route;
use crate::routing::stamps::{Stamps, Ticket, Turn};
use crate::service::{Answer, Call, IdempotencyKey, Operation, Reply};
use futures_util::StreamExt;
use futures_util::future::{BoxFuture, FutureExt};
use futures_util::stream::FuturesUnordered;
use proto::{ClientId, Code, Error, FailureOutcome, Item, Sequence, SessionStamp, ShardId, SpaceId};
use raftstore::random;
use rand::RngExt;
use sha2::{Digest, Sha256};
use std::collections::BTreeMap;
use std::time::Duration;
use tokio::task::unconstrained;
use tokio::time::{Instant, timeout_at};

/// The first backoff before a retry; it doubles, with jitter, up to [`RETRY_MAX`].
const RETRY_MIN: Duration = Duration::from_millis(5);

/// The longest backoff, which bounds how late a newly elected leader is found.
const RETRY_MAX: Duration = Duration::from_millis(100);

/// Where a write's stamp comes from.
enum Stamped {
    /// Reads have none.
    Not,
    /// It waits for a stamp of the front end's own session with this shard; no attempt so far took effect.
    Waiting(ShardId),
    /// A stamp of the front end's own session; open until dropped.
    Own(ShardId, Ticket),
    /// A stamp of a single-write session derived from the caller's idempotency key.
    Keyed(SessionStamp),
}

impl Stamped {
    fn stamp(&self) -> Option<SessionStamp> {
        match self {
            Self::Not => None,
            Self::Waiting(shard) => unreachable!("a write to {shard} that waits for its stamp is not sent"),
            Self::Own(_, ticket) => Some(ticket.stamp()),
            Self::Keyed(stamp) => Some(*stamp),
        }
    }

    /// Records that the machine has answered, and so knows the session.
    fn confirm(&self) {
        if let Self::Own(_, ticket) = self {
            ticket.confirm();
        }
    }
}

/// An operation of a call that has no final reply yet.
struct Pending {
    at: usize,
    stamped: Stamped,
    /// Whether any attempt so far may have taken effect; never cleared.
    unknown: bool,
    /// Whether the last attempt hit a moving shard, for which the router has already waited.
    moving: bool,
}

/// Whether to retry after an error.
enum Verdict {
    /// Retry until the deadline.
    Again(Error),
    /// The error is final.
    Final(Error),
}

struct Settlement<'a> {
    stamps: &'a Stamps,
    call: &'a Call,
    /// One future for each shard in `turns` that still waits for its permit.
    queue: FuturesUnordered<BoxFuture<'a, (ShardId, Turn)>>,
    /// The shards for which writes await stamps, each with its permit once granted.
    turns: BTreeMap<ShardId, Option<Turn>>,
    answers: Vec<Option<Answer>>,
    /// The remaining budget for values; `None` once one did not fit, which makes further reads pointless.
    bytes_left: Option<usize>,
}

/// Returns the reply to each operation of `call` in `space`, in order, and the largest lag of any replica read. Stale reads
/// see the writes of `after`.
pub(crate) async fn settle(
    route: &impl Route,
    stamps: &Stamps,
    shards: u32,
    space: SpaceId,
    call: &Call,
    after: Option<&ReadAfterWrite>,
) -> (Vec<Answer>, Duration) {
    let terms = RequestOptions::new(space, call.deadline, call.request_id);
    let terms = RequestOptions { consistency: call.consistency, after, ..terms };
    let (mut settlement, mut pending) = Settlement::begin(space, stamps, shards, call);
    let (mut lag, mut pause) = (Duration::ZERO, RETRY_MIN);
    while !pending.is_empty() {
        let (ready, waiting) = settlement.stamped(pending);
        if ready.is_empty() {
            settlement.wait_for_turn(terms.deadline).await;
        }
        let (mut again, of) = settlement.attempt(route, ready, terms, pause).await;
        lag = lag.max(of);
        // If everything sent is answered, waiting writes may get stamps at once.
        let at_once = again.is_empty();
        again.extend(settlement.go_on_waiting(waiting, terms.left() <= pause));
        pending = again;
        if !pending.is_empty() && !at_once {
            if pending.iter().all(|open| open.moving) {
                pause = RETRY_MIN;
            }
            tokio::time::sleep(jittered(pause)).await;
            pause = (pause * 2).min(RETRY_MAX);
        }
    }
    let answer = |answer: Option<Answer>| answer.expect("the loop ends when every operation is answered");
    (settlement.answers.into_iter().map(answer).collect(), lag)
}

impl<'a> Settlement<'a> {
    /// Starts with no replies; writes under the front end's own sessions await their stamps.
    fn begin(space: SpaceId, stamps: &'a Stamps, shards: u32, call: &'a Call) -> (Self, Vec<Pending>) {
        let stamped =
            |at: usize, operation: &Operation| match (operation.to_wire().key(), &call.idempotency_key) {
                (Some(_), Some(key)) if !operation.is_read() => {
                    Stamped::Keyed(keyed(key, space, at, operation))
                }
                (Some(key), None) if !operation.is_read() => Stamped::Waiting(proto::shard_of(key, shards)),
                _ => Stamped::Not,
            };
        let pending = call.operations.iter().enumerate();
        let pending = pending.map(|(at, operation)| Pending {
            at,
            stamped: stamped(at, operation),
            unknown: false,
            moving: false,
        });
        let answers = vec![None; call.operations.len()];
        let (queue, turns, bytes_left) =
            (FuturesUnordered::new(), BTreeMap::new(), Some(call.answer_bytes_max));
        (Self { stamps, call, queue, turns, answers, bytes_left }, pending.collect())
    }

    /// Stamps waiting writes as far as the windows allow; returns those ready to send and those still waiting.
    fn stamped(&mut self, pending: Vec<Pending>) -> (Vec<Pending>, Vec<Pending>) {
        self.note_turns();
        let (mut ready, mut waiting) = (Vec::with_capacity(pending.len()), Vec::new());
        for mut open in pending {
            if let Stamped::Waiting(shard) = open.stamped {
                let Some(ticket) = self.ticket(shard) else {
                    waiting.push(open);
                    continue;
                };
                open.stamped = Stamped::Own(shard, ticket);
            }
            ready.push(open);
        }
        (ready, waiting)
    }

    /// Takes a stamp from the session with `shard`, or joins its queue.
    fn ticket(&mut self, shard: ShardId) -> Option<Ticket> {
        let turn = match self.turns.get_mut(&shard) {
            Some(turn) => Some(turn.take()?),
            None => None,
        };
        self.turns.remove(&shard);
        let ticket = turn.and_then(|turn| self.stamps.take(shard, turn));
        let ticket = ticket.or_else(|| self.stamps.open(shard));
        if ticket.is_none() {
            let stamps = self.stamps;
            // Otherwise tokio may defer a task that has used its budget, before it has even joined the queue.
            let turn = unconstrained(async move { (shard, stamps.turn(shard).await) });
            self.queue.push(turn.boxed());
            self.turns.insert(shard, None);
            self.note_turns();
        }
        ticket
    }

    /// Collects the granted permits, and joins each new queue.
    fn note_turns(&mut self) {
        while let Some(Some((shard, turn))) = self.queue.next().now_or_never() {
            self.turns.insert(shard, Some(turn));
        }
    }

    /// Waits for a permit or until `deadline`. A permit that has already arrived is used first, because it blocks others
    /// until then.
    async fn wait_for_turn(&mut self, deadline: Instant) {
        if self.turns.values().any(Option::is_some) {
            return;
        }
        if let Ok(Some((shard, turn))) = timeout_at(deadline, self.queue.next()).await {
            self.turns.insert(shard, Some(turn));
        }
    }

    /// Sends all of `ready` once; returns those to send again, and the largest lag.
    async fn attempt(
        &mut self,
        route: &impl Route,
        ready: Vec<Pending>,
        terms: RequestOptions<'_>,
        pause: Duration,
    ) -> (Vec<Pending>, Duration) {
        if ready.is_empty() {
            return (ready, Duration::ZERO);
        }
        let operations = &self.call.operations;
        let items: Vec<Item<'_>> = ready
            .iter()
            .map(|open| Item { stamp: open.stamped.stamp(), operation: operations[open.at].to_wire() })
            .collect();
        let routed = route.route(&items, terms).await;
        assert_eq!(routed.answers.len(), ready.len(), "every item is answered");
        let last = terms.left() <= pause;
        let judged = ready.into_iter().zip(routed.answers);
        let mut again = judged.filter_map(|(open, answer)| self.judge(open, &answer, last)).collect();
        self.give_up_reads(&mut again);
        (again, routed.lag)
    }

    /// Keeps unstamped writes waiting or, if it is too late, fails them without effect.
    fn go_on_waiting(&mut self, waiting: Vec<Pending>, last: bool) -> Vec<Pending> {
        if !last {
            return waiting;
        }
        for open in waiting {
            let error = Error::new(Code::Overloaded, "in-flight writes to the shard reached their limit");
            self.answers[open.at] = Some(Err(error));
        }
        Vec::new()
    }

    /// Stores a final reply, or returns the operation for a retry.
    fn judge(&mut self, mut open: Pending, encoded: &Encoded, last: bool) -> Option<Pending> {
        let answer = match encoded.answer() {
            Ok(reply) => {
                open.stamped.confirm();
                self.bounded(Reply::from_wire(encoded.bytes(), &reply))
            }
            Err(error) => match self.verdict(&mut open, error) {
                Verdict::Again(_) if !last => return Some(open),
                Verdict::Again(error) | Verdict::Final(error) => Err(error),
            },
        };
        self.answers[open.at] = Some(answer);
        None
    }

    /// Classifies one attempt's error in the light of all attempts of the operation.
    fn verdict(&self, open: &mut Pending, error: Error) -> Verdict {
        let is_read = self.call.operations[open.at].is_read();
        open.moving = matches!(error.code, Code::WrongGroup { .. });
        match error.code {
            // Only the machine returns these, and it repeats its first reply to a stamp, so this is the outcome regardless
            // of earlier attempts.
            Code::NotFound | Code::VersionMismatch { .. } | Code::LeaseEnded
                if error.outcome == FailureOutcome::None =>
            {
                open.stamped.confirm();
                Verdict::Final(error)
            }
            Code::SessionExpired if !is_read => self.renew(open),
            _ => {
                open.unknown |= !is_read && error.outcome == FailureOutcome::Unknown;
                // That the last attempt had no effect says nothing about earlier ones.
                let outcome = if open.unknown { FailureOutcome::Unknown } else { FailureOutcome::None };
                let again = match error.code {
                    Code::TooStale => false,
                    // Retrying a write would add to the overload, and its caller can wait just as well.
                    Code::Overloaded => is_read,
                    Code::Contended => !self.call.operations[open.at].to_wire().is_internal(),
                    _ => error.retryable(),
                };
                let error = Error { outcome, ..error };
                if again { Verdict::Again(error) } else { Verdict::Final(error) }
            }
        }
    }

    /// Replaces a session that the machine has expired; this attempt had no effect. If an earlier attempt may have had one,
    /// that can no longer be detected, so the write is not retried.
    fn renew(&self, open: &mut Pending) -> Verdict {
        let forgotten = "the session that the write was sent under is forgotten";
        if open.unknown {
            let why = format!("{forgotten}, and an earlier attempt was not answered");
            return Verdict::Final(Error::unknown(Code::Unavailable, why));
        }
        let Stamped::Own(shard, ticket) = &open.stamped else {
            return Verdict::Final(Error::new(Code::SessionExpired, forgotten));
        };
        let shard = *shard;
        self.stamps.replace(shard, ticket.stamp());
        open.stamped = Stamped::Waiting(shard);
        Verdict::Again(Error::new(Code::Unavailable, forgotten))
    }

    /// `reply`, unless its value exceeds the remaining budget.
    fn bounded(&mut self, reply: Reply) -> Answer {
        let Reply::Value { value, .. } = &reply else { return Ok(reply) };
        let left = self.bytes_left.and_then(|left| left.checked_sub(value.len()));
        self.bytes_left = left;
        match left {
            Some(_) => Ok(reply),
            None => Err(self.too_large()),
        }
    }

    fn too_large(&self) -> Error {
        let most = self.call.answer_bytes_max;
        Error::new(Code::BatchTooLarge, format!("values of the answer exceed its limit of {most} bytes"))
    }

    /// Fails the pending reads once the budget is exhausted.
    fn give_up_reads(&mut self, pending: &mut Vec<Pending>) {
        if self.bytes_left.is_some() {
            return;
        }
        let error = self.too_large();
        pending.retain(|open| {
            let give_up = self.call.operations[open.at].is_read();
            if give_up {
                self.answers[open.at] = Some(Err(error.clone()));
            }
            !give_up
        });
    }
}

/// The stamp for an idempotency key, identical on every node. The session derives from that name, the position in the
/// request and the written key; the sequence from the whole operation. The written key is included because another key may
/// live in a group that does not know this one.
fn keyed(name: &IdempotencyKey, space: SpaceId, at: usize, operation: &Operation) -> SessionStamp {
    let operation = operation.to_wire();
    let named = Sha256::new().chain_update(name.as_str());
    // No idempotency key contains a byte 0 or 1.
    let named = match space {
        SpaceId::DEFAULT => named.chain_update([0]),
        _ => named.chain_update([1]).chain_update(space.0.to_le_bytes()),
    };
    let named = named.chain_update((at as u64).to_le_bytes());
    let named = named.chain_update(operation.key().unwrap_or_default()).finalize();
    let asked = Sha256::digest(proto::encode(&operation));
    let enough = "a sha256 digest has 32 bytes";
    let client = u128::from_le_bytes(*named.first_chunk().expect(enough));
    let sequence = Sequence(u64::from_le_bytes(*asked.first_chunk().expect(enough)).max(1));
    SessionStamp { client: ClientId::named(client), sequence, lowest_open: sequence }
}

fn jittered(pause: Duration) -> Duration {
    pause.mul_f64(random().random_range(0.5..1.0))
}

#[cfg(test)]
mod tests;
