//! The frequent requests, which share their calls into the node with those of all other connections.
//!
//! ```text
//!   connection ─ reads and checks a request ─▶ turn ─ one lookup, or one call with writes ─▶ connection ─ encodes the response
//! ```
//! These are the read of one current key, and a small put or transaction that needs no stored value. Nothing here waits for rights,
//! memory or a second page. Whatever would is returned to the method's handler, which serves any request and reports every error.

use crate::endpoint::{Call, EtcdEndpoint};
use crate::framing::{Encoding, check_transaction_parts, grpc_frame};
use crate::kv;
use crate::messages::{PutRequest, RangeRequest, TxnRequest};
use crate::shared_queues::{OutcomeSender, QueuedWrite, TurnOutcome};
use crate::turns::ExecuteTurn;
use bytes::Bytes;
use client::SharedWriteReply;
use client::tree::Tree;
use futures_util::TryFutureExt;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;
use tokio::time::{Instant, timeout};

/// How long one key, whose value may be on a failing disk, can delay the others of its turn.
const READ_TIMEOUT: Duration = Duration::from_millis(500);

/// After that, reads share no call for this long. This bounds the extra delay in a cluster that is merely slow.
const RECOVERY_TIME: Duration = Duration::from_secs(10);

/// The methods whose requests may share a call.
#[derive(Clone, Copy)]
pub(crate) enum SharedMethod {
    Range,
    Put,
    Txn,
}

/// A request in a turn, as its connection keeps it.
pub(crate) enum SharedRequest {
    Range(RangeRequest),
    /// Whether its response needs the previous value.
    Put(bool),
    Txn(TxnRequest),
}

impl SharedMethod {
    /// Adds the request in `message` to a turn. `None` if its handler must serve it.
    pub(crate) fn try_share(
        self,
        (endpoint, call): (&Arc<EtcdEndpoint>, &Call<'_>),
        message: Bytes,
        sender: impl FnOnce() -> OutcomeSender,
        cancel_flag: impl FnOnce() -> Arc<AtomicBool>,
    ) -> Option<SharedRequest> {
        let turns = &endpoint.shared_calls;
        let (write, request) = match self {
            Self::Range => {
                let request: RangeRequest = Encoding::Protobuf.decode(message).ok()?;
                let (reads, execute): (_, ExecuteTurn<_, _>) = match request.serializable {
                    true => (&turns.serializable_reads, |endpoint, reads| {
                        Box::pin(execute_reads(endpoint, reads, true))
                    }),
                    false => {
                        (&turns.reads, |endpoint, reads| Box::pin(execute_reads(endpoint, reads, false)))
                    }
                };
                let is_shared = kv::shared::may_look_up(call, &request)
                    && turns.read_stalled_at.lock().is_none_or(|at| at.elapsed() >= RECOVERY_TIME)
                    && reads.try_push((endpoint, execute), || (request.key.clone(), sender()));
                return is_shared.then_some(SharedRequest::Range(request));
            }
            Self::Put => {
                let request: PutRequest = Encoding::Protobuf.decode(message).ok()?;
                (kv::shared::prepare_put(call, &request)?, SharedRequest::Put(request.prev_kv))
            }
            Self::Txn => {
                check_transaction_parts(&message).ok()?;
                let request: TxnRequest = Encoding::Protobuf.decode(message).ok()?;
                (kv::shared::prepare_txn(call, &request)?, SharedRequest::Txn(request))
            }
        };
        let execute: ExecuteTurn<_, _> = |endpoint, writes| Box::pin(execute_writes(endpoint, writes));
        let is_cancelled = cancel_flag();
        turns
            .writes
            .try_push((endpoint, execute), || QueuedWrite { write, is_cancelled, sender: sender() })
            .then_some(request)
    }
}

impl SharedRequest {
    /// The framed response; `None` if the handler must go on from this outcome.
    pub(crate) fn respond(&self, call: &Call<'_>, outcome: &mut TurnOutcome) -> Option<Vec<u8>> {
        match (self, outcome) {
            (Self::Range(request), TurnOutcome::Read(entry, revision)) => {
                grpc_frame(&kv::shared::range_response(call, request, std::mem::take(entry), *revision)?).ok()
            }
            (Self::Put(false), TurnOutcome::Written(SharedWriteReply::TreeOutcome(Ok(written)))) => {
                grpc_frame(&call.header_response(written.revision)).ok()
            }
            (Self::Txn(request), TurnOutcome::Written(SharedWriteReply::TreeOutcome(Ok(written)))) => {
                grpc_frame(&kv::shared::txn_response(call, request, *written)?).ok()
            }
            _ => None,
        }
    }
}

async fn execute_reads(endpoint: &EtcdEndpoint, reads: Vec<(Bytes, OutcomeSender)>, is_serializable: bool) {
    endpoint.shared_calls.count_turn(reads.len());
    let keys = Vec::from_iter(reads.iter().map(|(key, _)| &key[..]));
    let reading = endpoint.read(is_serializable, |tree: &Tree| {
        tree.look_up_page(&keys).map_ok(|page| (page.entries, page.state.revision)).err_into()
    });
    let (entries, revision) = match timeout(READ_TIMEOUT, endpoint.host.traced("Range", reading)).await {
        // Each handler meets the error again, and reports it.
        Ok(read) => read.unwrap_or_default(),
        Err(_) => {
            *endpoint.shared_calls.read_stalled_at.lock() = Some(Instant::now());
            Default::default()
        }
    };
    let mut whole =
        entries.into_iter().map(|entry| Some(entry).filter(|it| it.value.len() == it.value_bytes));
    for (_, mut sender) in reads {
        sender.send(
            whole.next().flatten().map_or(TurnOutcome::NotRead, |entry| TurnOutcome::Read(entry, revision)),
        );
    }
}

async fn execute_writes(endpoint: &EtcdEndpoint, mut queued: Vec<QueuedWrite>) {
    endpoint.shared_calls.count_turn(queued.len());
    // A cancellation after this returns the whole turn to the handlers, unless it has been sent.
    for mut cancelled in queued.extract_if(.., |it| it.is_cancelled.load(Ordering::Acquire)) {
        cancelled.sender.send(TurnOutcome::Written(SharedWriteReply::NotExecuted));
    }
    let (writes, flags, senders): (_, _, Vec<_>) =
        queued.into_iter().map(|it| (it.write, it.is_cancelled, it.sender)).collect();
    let replies = endpoint.host.traced("Txn", endpoint.tree.try_execute_together(writes, flags)).await;
    for (mut sender, reply) in senders.into_iter().zip(replies) {
        sender.send(TurnOutcome::Written(reply));
    }
}
