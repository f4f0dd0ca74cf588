//! Adds the keys to a transaction's response while it is sent.

use super::key_list::KeyList;
use super::results::{ResultReader, branch};
use super::transaction::{Operation, Step, Transaction};
use crate::framing::Encoding;
use crate::messages::{Empty, RangeRequest, ResponseOp, TxnResponse};
use crate::pages::PageReader;
use crate::status::Status;
use crate::streamed_message::{ProtobufField, StreamedMessage};
use bytes::Bytes;
use futures_util::future::BoxFuture;

const RESPONSES: ProtobufField = ProtobufField::repeated(3, "responses");
const PREV_KV: ProtobufField = ProtobufField::single(2, "prev_kv");
const PREV_KVS: ProtobufField = ProtobufField::repeated(3, "prev_kvs");

pub(super) struct StreamedResults<'a> {
    pub(super) results: &'a ResultReader<'a>,
    pub(super) pages: &'a PageReader<'a>,
    pub(super) encoding: Encoding,
}

impl<'a> StreamedResults<'a> {
    /// `head` was read [without keys](ResultReader::without_keys).
    pub(super) fn measure_transaction<'f>(
        &'f self,
        transaction: &'f Transaction<'_>,
        mut head: TxnResponse,
    ) -> BoxFuture<'f, Result<StreamedMessage<'a>, Status>> {
        Box::pin(async move {
            let (steps, mut responses) = (branch(transaction, head.succeeded), Vec::new());
            for (step, response) in steps.iter().zip(std::mem::take(&mut head.responses)) {
                let field = match step.operation {
                    Operation::Range(_) => ProtobufField::single(1, "response_range"),
                    Operation::Put(_) => ProtobufField::single(2, "response_put"),
                    Operation::Delete(_) => ProtobufField::single(3, "response_delete_range"),
                    Operation::Nested(_) => ProtobufField::single(4, "response_txn"),
                };
                let response = self.measure_step(step, response).await?;
                responses.push(
                    StreamedMessage::new(self.encoding, &Empty {}).with_messages(field, vec![response]),
                );
            }
            Ok(StreamedMessage::new(self.encoding, &head).with_messages(RESPONSES, responses))
        })
    }

    /// The response of the step's own method.
    pub(super) async fn measure_step(
        &self,
        step: &Step<'_>,
        head: ResponseOp,
    ) -> Result<StreamedMessage<'a>, Status> {
        let (encoding, at) = (self.encoding, self.results.position_of(step));
        let (head, previous) = match &step.operation {
            Operation::Range(request) => {
                let list = KeyList::measure(self.pages, RangeRequest::clone(request), at).await?;
                return Ok(list.into_response(encoding, head.response_range.unwrap_or_default().header));
            }
            Operation::Nested(nested) => {
                return self.measure_transaction(nested, head.response_txn.unwrap_or_default()).await;
            }
            Operation::Put(put) => (
                StreamedMessage::new(encoding, &head.response_put.unwrap_or_default()),
                put.prev_kv.then(|| (PREV_KV, put.key.clone(), Bytes::new())),
            ),
            Operation::Delete(delete) => (
                StreamedMessage::new(encoding, &head.response_delete_range.unwrap_or_default()),
                delete.prev_kv.then(|| (PREV_KVS, delete.key.clone(), delete.range_end.clone())),
            ),
        };
        let Some((field, key, range_end)) = previous else { return Ok(head) };
        let list =
            KeyList::measure(self.pages, RangeRequest { key, range_end, ..Default::default() }, at).await?;
        Ok(head.with_rows(field, Box::new(list)))
    }
}
