//! The service `KV`. A put and a deletion are transactions of one operation.
//!
//! ```text
//!   request ─▶ Transaction ─▶ read the values that it compares or keeps ─▶ program ─▶ tree ─▶ read its results
//!                               ▲                                                      │
//!                               └──────────────── one of them has changed ─────────────┘
//! ```

mod program;
mod range;
mod results;
pub(crate) mod transaction;

use crate::endpoint::{Call, REQUEST_TIMEOUT};
use crate::messages::{
    CompactionRequest, DeleteRangeRequest, DeleteRangeResponse, HeaderResponse, Message, PutRequest,
    PutResponse, RangeRequest, RangeResponse, ResponseOp, TxnRequest, TxnResponse, if_positive,
};
use crate::status::Status;
use client::tree::{TreeCommand, TreeError, TreeOutcome, TreeRefusal};
use program::ValueSnapshot;
use results::ResultReader;
use tokio::time::Instant;
use transaction::{Operation, Transaction};

/// The longest write: the longest value, with its key in a comparison and in both branches.
const WRITE_BYTES_MAX: usize = trees::VALUE_BYTES_MAX + (24 << 10);

pub(crate) async fn range(call: &Call<'_>, request: RangeRequest) -> Result<RangeResponse, Status> {
    range::check(&request)?;
    let (response, revision) =
        call.read(request.serializable, |tree| range::read(tree, &request, None)).await?;
    Ok(RangeResponse { header: call.header(revision), ..response })
}

pub(crate) async fn put(call: &Call<'_>, request: PutRequest) -> Result<PutResponse, Status> {
    let mut written = write(call, &request, Transaction::of(Operation::put(&request)?)).await;
    if request.lease != 0 && written == Err(Status::KEY_NOT_FOUND) {
        // Outside a transaction, etcd reports the lease first.
        written = Box::pin(call.tree.lease_ttl_ms(request.lease)).await.map_err(Status::from).and(written);
    }
    let TxnResponse { header, responses, .. } = written?;
    Ok(PutResponse { header, ..only(responses).response_put.unwrap_or_default() })
}

pub(crate) async fn delete_range(
    call: &Call<'_>,
    request: DeleteRangeRequest,
) -> Result<DeleteRangeResponse, Status> {
    let TxnResponse { header, responses, .. } =
        write(call, &request, Transaction::of(Operation::delete(&request)?)).await?;
    Ok(DeleteRangeResponse { header, ..only(responses).response_delete_range.unwrap_or_default() })
}

pub(crate) async fn txn(call: &Call<'_>, request: TxnRequest) -> Result<TxnResponse, Status> {
    let transaction = Transaction::parse(&request, call.txn_ops_max)?;
    if transaction.any(&|it| matches!(it, Operation::Put(_) | Operation::Delete(_))) {
        return write(call, &request, transaction).await;
    }
    Box::pin(read_only(call, transaction)).await
}

/// `physical` asks to wait for the space to be free, as before a defragmentation. Here it is freed within a minute either way.
pub(crate) async fn compact(call: &Call<'_>, request: CompactionRequest) -> Result<HeaderResponse, Status> {
    let command = TreeCommand::Compact(if_positive(request.revision).unwrap_or(0));
    Ok(call.header_response(call.writer()?.execute(&command).await?.revision))
}

async fn read_only(call: &Call<'_>, transaction: Transaction<'_>) -> Result<TxnResponse, Status> {
    let has_read = |is_serializable| {
        transaction.any(&|it| matches!(it, Operation::Range(range) if range.serializable == is_serializable))
    };
    let is_serializable = has_read(true) && !has_read(false);
    let state = call.serving_state(is_serializable).await?;
    let response =
        ResultReader::at_state(call.reader(is_serializable), state).read(&transaction, None).await?;
    Ok(TxnResponse { header: call.header(state.revision), ..response })
}

async fn write(
    call: &Call<'_>,
    request: &impl Message,
    mut transaction: Transaction<'_>,
) -> Result<TxnResponse, Status> {
    if request.encoded_len() > WRITE_BYTES_MAX {
        return Err(Status::TOO_LARGE);
    }
    let outcome = commit(call, &mut transaction).await?;
    let results =
        ResultReader::after_write(&call.tree, outcome).read(&transaction, Some(outcome.has_succeeded)).await;
    // Any other error would say that nothing was written.
    let response = results.map_err(|status| if outcome.amount > 0 { Status::TIMEOUT } else { status })?;
    Ok(TxnResponse { header: call.header(outcome.revision), ..response })
}

async fn commit(call: &Call<'_>, transaction: &mut Transaction<'_>) -> Result<TreeOutcome, Status> {
    let (tree, deadline) = (call.writer()?, Instant::now() + REQUEST_TIMEOUT);
    loop {
        let values = ValueSnapshot::read(call, transaction).await?;
        match tree.execute(&TreeCommand::Transaction(values.compile(transaction))).await {
            Err(TreeError::Refused(TreeRefusal::Changed)) if Instant::now() < deadline => {}
            Err(TreeError::Refused(TreeRefusal::Changed)) => return Err(Status::TIMEOUT),
            outcome => return Ok(outcome?),
        }
    }
}

fn only(mut responses: Vec<ResponseOp>) -> ResponseOp {
    responses.pop().expect("each operation has a response")
}
