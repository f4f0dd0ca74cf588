//! Builds a transaction's response from the tree's history: each operation reads at its own position in the revision. A plain put or
//! deletion needs no read, and the other operations read concurrently.

use super::range::read_all;
use super::transaction::{Condition, Operation, Step, Transaction};
use crate::messages::{
    DeleteRangeResponse, KeyValue, PutResponse, RangeResponse, ResponseHeader, ResponseOp, TxnResponse,
    key_range,
};
use crate::status::Status;
use client::tree::{HistoryPosition, KeyRange, RangeOptions, Tree, TreeOutcome, TreeState};
use futures_util::future::BoxFuture;

#[derive(Clone, Copy)]
pub(super) struct ResultReader<'a> {
    pub(super) tree: &'a Tree,
    /// The revision before the transaction.
    base: u64,
    /// How many versions it wrote.
    changes: u64,
    /// Judges the revisions that ranges name, unless the state machine has.
    pub(super) state: Option<TreeState>,
    has_keys: bool,
}

impl<'a> ResultReader<'a> {
    pub(super) fn after_write(tree: &'a Tree, outcome: TreeOutcome) -> Self {
        Self {
            tree,
            base: outcome.revision - u64::from(outcome.amount > 0),
            changes: outcome.amount,
            state: None,
            has_keys: true,
        }
    }

    pub(super) fn at_state(tree: &'a Tree, state: TreeState) -> Self {
        Self { tree, base: state.revision, changes: 0, state: Some(state), has_keys: true }
    }

    /// A reader that leaves out previous values, and all but the headers of ranges.
    pub(super) fn without_keys(self) -> Self {
        Self { has_keys: false, ..self }
    }

    /// The tree's revision after the transaction.
    pub(super) fn revision(&self) -> u64 {
        self.base + u64::from(self.changes > 0)
    }

    /// What the client is told of a failure. After a change, any other error would say that nothing was written.
    pub(super) fn reported(&self, status: Status) -> Status {
        if self.changes > 0 && status != Status::CANCELLED { Status::TIMEOUT } else { status }
    }

    /// Where `step` reads.
    pub(super) fn position_of(&self, step: &Step<'_>) -> HistoryPosition {
        match step.operation {
            Operation::Range(request) if request.revision > 0 => {
                HistoryPosition::end_of(request.revision.cast_unsigned())
            }
            _ if self.changes == 0 => HistoryPosition::end_of(self.base),
            _ => HistoryPosition { revision: self.base + 1, step: step.offset as u16 },
        }
    }

    /// Evaluates the conditions unless it is known whether the transaction `has_succeeded`.
    pub(super) async fn read(
        &self,
        transaction: &Transaction<'_>,
        has_succeeded: Option<bool>,
    ) -> Result<TxnResponse, Status> {
        if let Some(response) = has_succeeded.and_then(|it| self.response_without_reads(transaction, it)) {
            return Ok(response);
        }
        let mut response = self.read_transaction(transaction, has_succeeded).await?;
        self.set_headers(&mut response.responses, &mut false);
        Ok(response)
    }

    /// The same, if the outcome says it all.
    pub(super) fn response_without_reads(
        &self,
        transaction: &Transaction<'_>,
        succeeded: bool,
    ) -> Option<TxnResponse> {
        let mut responses = vec![self.lone_write(branch(transaction, succeeded))?];
        self.set_headers(&mut responses, &mut false);
        Some(TxnResponse { header: None, succeeded, responses })
    }

    /// The response of a branch whose outcome says it all.
    fn lone_write(&self, steps: &[Step<'_>]) -> Option<ResponseOp> {
        let mut response = ResponseOp::default();
        match steps {
            [Step { operation: Operation::Put(put), .. }] if !put.prev_kv => {
                response.response_put = Some(PutResponse::default())
            }
            [Step { operation: Operation::Delete(delete), .. }] if !delete.prev_kv => {
                response.response_delete_range =
                    Some(DeleteRangeResponse { deleted: self.changes.cast_signed(), ..Default::default() });
            }
            _ => return None,
        }
        Some(response)
    }

    fn read_transaction<'f>(
        &'f self,
        transaction: &'f Transaction<'_>,
        has_succeeded: Option<bool>,
    ) -> BoxFuture<'f, Result<TxnResponse, Status>> {
        Box::pin(async move {
            let succeeded = match has_succeeded {
                Some(succeeded) => succeeded,
                None => !read_all(transaction.conditions.iter().map(|it| self.evaluate(it)).collect())
                    .await?
                    .contains(&false),
            };
            let steps = branch(transaction, succeeded).iter().map(|step| self.read_step(step));
            let responses = read_all(steps.collect()).await?;
            Ok(TxnResponse { header: Some(ResponseHeader::default()), succeeded, responses })
        })
    }

    async fn evaluate(&self, condition: &Condition<'_>) -> Result<bool, Status> {
        let options = RangeOptions::default()
            .at_position(HistoryPosition::end_of(self.base))
            .with_values(matches!(condition, Condition::Value { .. }));
        let mut holds = None;
        let visit = |entry| {
            holds = Some(holds != Some(false) && condition.holds_for(&[entry]));
            0
        };
        self.tree.visit_range(condition.range(), options, visit).await?;
        Ok(holds.unwrap_or_else(|| condition.holds_for(&[])))
    }

    async fn read_step(&self, step: &Step<'_>) -> Result<ResponseOp, Status> {
        let at = self.position_of(step);
        let (before, mut response) = (RangeOptions::default().at_position(at), ResponseOp::default());
        match &step.operation {
            Operation::Range(request) => {
                self.state
                    .zip(request.required_revision())
                    .map_or(Ok(()), |(state, revision)| state.check_revision(revision))?;
                response.response_range = Some(match self.has_keys {
                    true => super::range::read(self.tree, request, Some(at)).await?.0,
                    false => RangeResponse::default(),
                });
            }
            Operation::Put(put) if put.prev_kv && self.has_keys => {
                let previous = self.tree.range(KeyRange::Key(&put.key), before).await?.entries.pop();
                response.response_put =
                    Some(PutResponse { header: None, prev_kv: previous.map(KeyValue::from) });
            }
            Operation::Put(_) => response.response_put = Some(PutResponse::default()),
            Operation::Delete(delete) => {
                let options =
                    if delete.prev_kv && self.has_keys { before } else { before.limit(0).count_all() };
                let read = self.tree.range(key_range(&delete.key, &delete.range_end), options).await?;
                let prev_kvs = read.entries.into_iter().map(KeyValue::from).collect();
                response.response_delete_range =
                    Some(DeleteRangeResponse { header: None, deleted: read.count.cast_signed(), prev_kvs });
            }
            Operation::Nested(nested) => {
                response.response_txn = Some(self.read_transaction(nested, None).await?)
            }
        }
        Ok(response)
    }

    /// An operation's header has the new revision from the transaction's first change on.
    fn set_headers(&self, responses: &mut [ResponseOp], has_changed: &mut bool) {
        for response in responses {
            let (header, changes) = match response {
                ResponseOp { response_range: Some(range), .. } => (&mut range.header, false),
                ResponseOp { response_put: Some(put), .. } => (&mut put.header, true),
                ResponseOp { response_delete_range: Some(delete), .. } => {
                    (&mut delete.header, delete.deleted > 0)
                }
                ResponseOp { response_txn, .. } => {
                    response_txn
                        .iter_mut()
                        .for_each(|nested| self.set_headers(&mut nested.responses, has_changed));
                    continue;
                }
            };
            *has_changed |= changes;
            *header = Some(ResponseHeader {
                revision: self.base.cast_signed() + i64::from(*has_changed),
                ..Default::default()
            });
        }
    }
}

pub(super) fn branch<'t, 'a>(transaction: &'t Transaction<'a>, has_succeeded: bool) -> &'t [Step<'a>] {
    if has_succeeded { &transaction.success } else { &transaction.failure }
}
