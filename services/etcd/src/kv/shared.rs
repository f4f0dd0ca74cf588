//! What the service `KV` does before and after a [shared call](crate::shared_calls). Each function returns `None` or false where the
//! method's handler would wait or fail.

use super::program::{ValueSnapshot, needs_values};
use super::results::ResultReader;
use super::transaction::{Operation, Transaction};
use super::{check_write, permissions, range};
use crate::endpoint::Call;
use crate::messages::{KeyValue, PutRequest, RangeRequest, RangeResponse, TxnRequest, TxnResponse};
use client::SharedWrite;
use client::tree::{TreeEntry, TreeOutcome};
use futures_util::FutureExt;
use prost::Message;

/// Whether a range is the plain read of one current key, which the client may read.
pub(crate) fn may_look_up(call: &Call<'_>, request: &RangeRequest) -> bool {
    request.range_end.is_empty()
        && request.revision <= 0
        && !(request.keys_only || request.count_only || range::is_filtered(request))
        && range::check(request).is_ok()
        && may_read(call, request)
}

/// The key may be newer than a revocation that followed the first check, so this checks again.
pub(crate) fn range_response(
    call: &Call<'_>,
    request: &RangeRequest,
    entry: TreeEntry,
    revision: u64,
) -> Option<RangeResponse> {
    let kvs = Vec::from_iter((!entry.is_deletion()).then(|| KeyValue::from(entry)));
    may_read(call, request).then(|| RangeResponse {
        header: call.header(revision),
        count: kvs.len() as i64,
        kvs,
        more: false,
    })
}

pub(crate) fn prepare_put(call: &Call<'_>, request: &PutRequest) -> Option<SharedWrite> {
    prepare_write(call, request.encoded_len(), Transaction::of(Operation::put(request).ok()?))
}

pub(crate) fn prepare_txn(call: &Call<'_>, request: &TxnRequest) -> Option<SharedWrite> {
    let transaction = Transaction::parse(request, call.txn_ops_max).ok().filter(Transaction::has_write)?;
    prepare_write(call, request.encoded_len(), transaction)
}

/// The response to a transaction whose branch has one write, and needs no read.
pub(crate) fn txn_response(
    call: &Call<'_>,
    request: &TxnRequest,
    outcome: TreeOutcome,
) -> Option<TxnResponse> {
    let transaction = Transaction::parse(request, call.txn_ops_max).ok()?;
    let results = ResultReader::after_write(&call.tree, outcome);
    let response = results.response_without_reads(&transaction, outcome.has_succeeded)?;
    Some(TxnResponse { header: call.header(results.revision()), ..response })
}

fn may_read(call: &Call<'_>, request: &RangeRequest) -> bool {
    permissions::check_range(call, request).now_or_never() == Some(Ok(()))
}

fn prepare_write(
    call: &Call<'_>,
    request_bytes: usize,
    mut transaction: Transaction<'_>,
) -> Option<SharedWrite> {
    if needs_values(&transaction) {
        return None;
    }
    let tree = check_write(call, request_bytes, &transaction).now_or_never()?.ok()?;
    tree.prepare_shared(&ValueSnapshot::default().compile(&mut transaction, false))
}
