//! The per-operation methods of [`NodeApi`], which [`execute_request`](NodeApi::execute_request) replaces.
//!
//! A program may implement or call either form. Defaults that called each other would recurse, so only the node answers the
//! old methods through the new one:
//!
//! ```text
//!   execute_request (default) ──▶ old method (default) ──▶ execute_for_old_method: the node executes, the default refuses
//! ```

#![expect(deprecated, reason = "this module serves the deprecated methods")]

use super::{BatchWithDeadline, NodeApi, Transaction, WatchOptions, wait_for_changes};
use crate::read_barrier::ReadAfterWriteBarrier;
use bytes::Bytes;
use futures_util::future::BoxFuture;
use proto::request::{self, Operation, Reply, Request, SessionlessBatch, WatchRequest};
use proto::{Code, Consistency, DEFAULT_SPACE, Error, SpaceId, WriteToken};
use tokio::time::Instant;

/// Declares the methods within the trait.
macro_rules! per_operation_methods {
    () => {
        #[doc(hidden)]
        fn execute_for_old_method<'a>(
            &'a self,
            request: Request<'a>,
        ) -> per_operation::Call<'a, request::Reply> {
            Box::pin(std::future::ready(per_operation::unimplemented_reply(&request)))
        }

        #[doc(hidden)]
        #[deprecated = "use `execute_request` with `Operation::Batch`"]
        fn batch(&self, message: bytes::Bytes) -> per_operation::Call<'_, EncodedBatchReply> {
            per_operation::send_batch(self, proto::DEFAULT_SPACE, message)
        }

        #[doc(hidden)]
        #[deprecated = "use `execute_request` with `Operation::Batch`"]
        #[expect(deprecated)]
        fn batch_in<'a>(
            &'a self,
            space: &'a str,
            message: bytes::Bytes,
        ) -> per_operation::Call<'a, EncodedBatchReply> {
            if space == proto::DEFAULT_SPACE {
                self.batch(message)
            } else {
                per_operation::send_batch(self, space, message)
            }
        }

        #[doc(hidden)]
        #[deprecated = "use `execute_request` with `Operation::Items`"]
        fn execute(&self, call: BatchWithDeadline) -> per_operation::Call<'_, BatchResults> {
            per_operation::send_items(self, proto::DEFAULT_SPACE, call)
        }

        #[doc(hidden)]
        #[deprecated = "use `execute_request` with `Operation::Items`"]
        #[expect(deprecated)]
        fn execute_in<'a>(
            &'a self,
            space: &'a str,
            call: BatchWithDeadline,
        ) -> per_operation::Call<'a, BatchResults> {
            if space == proto::DEFAULT_SPACE {
                self.execute(call)
            } else {
                per_operation::send_items(self, space, call)
            }
        }

        #[doc(hidden)]
        #[deprecated = "pass write tokens to `execute_request` as `after`"]
        fn has_come_to(
            &self,
            _: proto::ShardId,
            _: proto::Revision,
            _deadline: Instant,
        ) -> BoxFuture<'_, bool> {
            Box::pin(async { false })
        }

        #[doc(hidden)]
        #[deprecated = "use `execute_request` with `Operation::Transaction`"]
        fn transact<'a>(
            &'a self,
            space: &'a str,
            transaction: Transaction,
        ) -> per_operation::Call<'a, TransactionResult> {
            let Transaction { leases, conditions, then, otherwise, deadline, request_id } = transaction;
            let transaction =
                request::Transaction { leases, conditions, then, otherwise, ..Default::default() };
            per_operation::send(
                self,
                space,
                deadline,
                request_id,
                request::Operation::Transaction(transaction),
            )
        }

        #[doc(hidden)]
        #[deprecated = "use `execute_request` with `Operation::Lease`"]
        fn lease(
            &self,
            lease: LeaseRequest,
            deadline: Instant,
            id: u128,
        ) -> per_operation::Call<'_, LeaseTtlStatus> {
            per_operation::send(self, proto::DEFAULT_SPACE, deadline, id, request::Operation::Lease(lease))
        }

        #[doc(hidden)]
        #[deprecated = "use `execute_request` with `Operation::LeaseKeys`"]
        fn keys_of_lease(
            &self,
            lease: proto::LeaseId,
            limit: u32,
            deadline: Instant,
        ) -> per_operation::Call<'_, Vec<QualifiedKey<String>>> {
            per_operation::send(
                self,
                proto::DEFAULT_SPACE,
                deadline,
                0,
                request::Operation::LeaseKeys { lease, limit },
            )
        }

        #[doc(hidden)]
        #[deprecated = "use `execute_request` with `Operation::LeasedWrite`"]
        fn write_leased<'a>(
            &'a self,
            space: &'a str,
            write: Operation,
            terms: WriteLeaseOptions,
            deadline: Instant,
            id: u128,
        ) -> BoxFuture<'a, Answer> {
            per_operation::send(self, space, deadline, id, request::Operation::LeasedWrite { write, terms })
        }

        #[doc(hidden)]
        #[deprecated = "use `execute_request` with `Operation::PutNext`"]
        fn write_numbered<'a>(
            &'a self,
            space: &'a str,
            (prefix, value): (bytes::Bytes, bytes::Bytes),
            terms: WriteLeaseOptions,
            deadline: Instant,
            id: u128,
        ) -> per_operation::Call<'a, SequencedKey> {
            per_operation::send(
                self,
                space,
                deadline,
                id,
                request::Operation::PutNext { prefix, value, terms },
            )
        }

        #[doc(hidden)]
        #[deprecated = "use `execute_request` with `Operation::ForgetSequence`"]
        fn forget_sequence<'a>(
            &'a self,
            space: &'a str,
            prefix: bytes::Bytes,
            deadline: Instant,
            id: u128,
        ) -> per_operation::Call<'a, ()> {
            per_operation::send(self, space, deadline, id, request::Operation::ForgetSequence { prefix })
        }

        #[doc(hidden)]
        #[deprecated = "use `execute_request` with `Operation::RaiseSequence`"]
        fn raise_sequence<'a>(
            &'a self,
            space: &'a str,
            prefix: bytes::Bytes,
            last: u64,
            deadline: Instant,
            id: u128,
        ) -> per_operation::Call<'a, u64> {
            per_operation::send(self, space, deadline, id, request::Operation::RaiseSequence { prefix, last })
        }

        #[doc(hidden)]
        #[deprecated = "use `execute_request` with `Operation::ResolveSpace`"]
        fn space<'a>(&'a self, name: &'a str, deadline: Instant) -> per_operation::Call<'a, proto::SpaceId> {
            per_operation::send(self, name, deadline, 0, request::Operation::ResolveSpace)
        }

        #[doc(hidden)]
        #[deprecated = "use `execute_request` with `Operation::Watch`"]
        fn watch<'a>(
            &'a self,
            space: &'a str,
            options: WatchOptions<'a>,
            deadline: Instant,
        ) -> per_operation::Call<'a, Box<dyn WatchStream>> {
            per_operation::send(self, space, deadline, 0, options.into())
        }

        #[doc(hidden)]
        #[deprecated = "use `execute_request` with `Operation::Backup`"]
        fn back_up(&self, message: bytes::Bytes, deadline: Instant) -> per_operation::Call<'_, bytes::Bytes> {
            per_operation::send(self, proto::DEFAULT_SPACE, deadline, 0, request::Operation::Backup(message))
        }
    };
}
pub(super) use per_operation_methods;

pub(super) type Call<'a, T> = BoxFuture<'a, Result<T, Error>>;

pub(super) fn send<'a, T: TryFrom<Reply, Error = Error>>(
    node: &'a (impl NodeApi + ?Sized),
    space: &'a str,
    deadline: Instant,
    id: u128,
    operation: Operation,
) -> Call<'a, T> {
    let reply = node.execute_for_old_method(Request::new(space, deadline, id, operation));
    Box::pin(async { reply.await?.try_into() })
}

pub(super) fn send_batch<'a>(
    node: &'a (impl NodeApi + ?Sized),
    space: &'a str,
    message: Bytes,
) -> Call<'a, request::EncodedBatchReply> {
    // The message holds the deadline and the id that count.
    send(node, space, Instant::now(), 0, Operation::Batch { message, after: Vec::new() })
}

pub(super) fn send_items<'a>(
    node: &'a (impl NodeApi + ?Sized),
    space: &'a str,
    call: BatchWithDeadline,
) -> Call<'a, request::BatchResults> {
    let BatchWithDeadline {
        operations,
        consistency,
        deadline,
        request_id,
        idempotency_key,
        answer_bytes_max,
    } = call;
    let items =
        SessionlessBatch { operations, consistency, after: Vec::new(), idempotency_key, answer_bytes_max };
    send(node, space, deadline, request_id, Operation::Items(items))
}

/// The reply of an implementation that has no method for `request`. It has only the default space.
pub(super) fn unimplemented_reply(request: &Request<'_>) -> Result<Reply, Error> {
    match request.operation {
        Operation::Batch { .. } | Operation::Items(_) | Operation::ResolveSpace
            if request.space != DEFAULT_SPACE =>
        {
            Err(Error::new(Code::UnknownSpace, format!("there is no space {}", request.space)))
        }
        Operation::ResolveSpace => Ok(Reply::Space(SpaceId::DEFAULT)),
        _ => Err(unimplemented()),
    }
}

fn unimplemented() -> Error {
    Error::new(Code::Unavailable, "this node does not implement the operation")
}

/// Executes `request` by the method for its operation.
pub(super) async fn dispatch(node: &(impl NodeApi + ?Sized), request: Request<'_>) -> Result<Reply, Error> {
    let (space, deadline, request_id) = (request.space, Instant::from(request.deadline), request.request_id);
    Ok(match request.operation {
        Operation::Batch { message, after } => match has_writes(node, &after).await {
            true => Reply::Batch(node.batch_in(space, message).await?),
            false => {
                return Err(Error::new(Code::TooStale, "this node lacks a write that the reads must see"));
            }
        },
        Operation::Items(items) => {
            let SessionlessBatch { operations, consistency, after, idempotency_key, answer_bytes_max } =
                items;
            let consistency =
                if has_writes(node, &after).await { consistency } else { Consistency::Linearizable };
            let call = BatchWithDeadline {
                operations,
                consistency,
                deadline,
                request_id,
                idempotency_key,
                answer_bytes_max,
            };
            Reply::Items(node.execute_in(space, call).await?)
        }
        Operation::Transaction(transaction) if transaction.reliance.is_none() => Reply::Transaction(
            node.transact(space, Transaction::from_request(transaction, deadline, request_id)).await?,
        ),
        Operation::Lease(lease) => Reply::Lease(node.lease(lease, deadline, request_id).await?),
        Operation::LeaseKeys { lease, limit } => {
            Reply::Keys(node.keys_of_lease(lease, limit, deadline).await?)
        }
        Operation::LeasedWrite { write, terms } => {
            Reply::Item(node.write_leased(space, write, terms, deadline, request_id).await?)
        }
        Operation::PutNext { prefix, value, terms } => {
            Reply::Numbered(node.write_numbered(space, (prefix, value), terms, deadline, request_id).await?)
        }
        Operation::ForgetSequence { prefix } => {
            node.forget_sequence(space, prefix, deadline, request_id).await.map(Reply::Done)?
        }
        Operation::RaiseSequence { prefix, last } => {
            Reply::Number(node.raise_sequence(space, prefix, last, deadline, request_id).await?)
        }
        Operation::Watch(WatchRequest { watched, values, token, wait }) => {
            let (began, options) =
                (Instant::now(), WatchOptions { watched, values, token: token.as_deref() });
            match (node.watch(space, options, deadline).await?, wait) {
                (watch, Some(wait)) => {
                    Reply::Changes(wait_for_changes(watch, began, wait, token.is_some()).await?)
                }
                (watch, None) => Reply::Watch(watch),
            }
        }
        Operation::Cluster => {
            Reply::Cluster(super::topology::topology_for_clients(node.cluster(), node.limits())?)
        }
        Operation::ResolveSpace => Reply::Space(node.space(space, deadline).await?),
        Operation::Backup(message) => Reply::Backup(node.back_up(message, deadline).await?),
        Operation::Transaction(_) | Operation::LastChange { .. } => return Err(unimplemented()),
    })
}

async fn has_writes(node: &(impl NodeApi + ?Sized), writes: &[WriteToken]) -> bool {
    let Some(barrier) = ReadAfterWriteBarrier::from_tokens(writes) else { return true };
    for (shard, revision) in barrier.revisions {
        if !node.has_come_to(shard, revision, barrier.until).await {
            return false;
        }
    }
    true
}
