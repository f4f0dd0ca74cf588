//! A write to one key, whether a client, a transaction or an expiry makes it.

use super::audit;
use super::copy::{CopyPositionInShard, CopyTracker};
use super::key_expiry::clear_key_expiry;
use super::outcome::WriteOutcome;
use super::shard::Shard;
use proto::{Operation, ShardId, SpaceId};
use std::borrow::Cow;

/// Executes a put, an append or a delete, updates the key's audit and expiry records, and marks the changes in the running copies.
pub(super) fn execute_key_write(
    id: ShardId,
    shard: &mut Shard,
    space: SpaceId,
    operation: &Operation<'_>,
    copies: &mut CopyTracker,
) -> WriteOutcome {
    let outcome = shard.execute_write(space, operation);
    if let (Some((existed, exists)), Some(key)) = (outcome.existence_change(), operation.key()) {
        copies.record_change(id, &CopyPositionInShard::Key(space, Cow::Borrowed(key)), existed, exists);
        copies.record_change(id, &CopyPositionInShard::Tail, true, true);
        audit::update_audit_record(id, shard, (space, key), outcome, copies);
        if shard.derived.has_expiring_keys() && !matches!(operation, Operation::Append { .. }) {
            clear_key_expiry(id, shard, (space, key), copies);
        }
    }
    outcome
}
