//! Hands an admitted write to the module that executes its kind.

use super::copy::CopyTracker;
use super::key_write::execute_key_write;
use super::outcome::WriteOutcome;
use super::shard::Shard;
use super::tree_store::ShardTreeStore;
use super::{leases, transactions};
use proto::{Operation, ShardId, SpaceId, TransactionId, TransactionStep};

/// A write to a served shard that meets no lock.
pub(super) struct AdmittedWrite<'a> {
    pub(super) space: SpaceId,
    pub(super) operation: &'a Operation<'a>,
    pub(super) step: Option<&'a TransactionStep<'a>>,
    /// Its outcome, if one of its parts in other shards cannot be applied.
    pub(super) refused: Option<WriteOutcome>,
}

impl AdmittedWrite<'_> {
    pub(super) fn execute(
        &self,
        id: ShardId,
        shard: &mut Shard,
        context: (u64, &mut CopyTracker),
    ) -> WriteOutcome {
        match (self.refused, self.operation, self.step) {
            (Some(refused), ..) => refused,
            (None, Operation::Transact { step: bytes, .. }, Some(step)) => {
                transactions::apply_transaction_step(id, shard, (step, bytes), context)
            }
            (None, operation, _) => execute_write(id, shard, self.space, operation, context),
        }
    }
}

/// Executes a write other than a transaction step in its shard, and marks the changes in the running copies.
#[inline]
pub(super) fn execute_write(
    id: ShardId,
    shard: &mut Shard,
    space: SpaceId,
    operation: &Operation<'_>,
    (now_ms, copies): (u64, &mut CopyTracker),
) -> WriteOutcome {
    match *operation {
        Operation::Conclude { transaction, word, .. } => {
            let transaction = TransactionId(u128::from_le_bytes(transaction));
            transactions::apply_resolution_message(id, shard, (transaction, word), (now_ms, copies))
        }
        Operation::Lease { word, .. } => leases::execute_lease_operation(id, shard, word, (now_ms, copies)),
        Operation::Transact { .. } if operation.is_tree_command() => {
            ShardTreeStore { id, shard, space, now_ms, copies }.execute(operation)
        }
        Operation::Expire { .. } => leases::apply_due_expirations(id, shard, (now_ms, copies)),
        _ => execute_key_write(id, shard, space, operation, copies),
    }
}
