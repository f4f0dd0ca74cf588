//! Writes a shard's system [records](super::records) and marks them in the running copies.

use super::copy::{CopyPositionInShard, CopyTracker};
use super::shard::Shard;
use super::value::StoredValue;
use proto::{Revision, ShardId, SpaceId, WritePrecondition};
use std::borrow::Cow;

/// Stores or deletes a system record. Clients cannot see it, so it produces no event.
pub(super) fn set_system_record(
    id: ShardId,
    shard: &mut Shard,
    key: &[u8],
    record: Option<&[u8]>,
    copies: &mut CopyTracker,
) {
    let revision = shard.events.shard_revision().max(Revision(1));
    let existed = shard.system_record(key).is_some();
    shard
        .change_system_record(key, |keys| match record {
            Some(record) => keys
                .update_value_if(key, WritePrecondition::Any, revision, |value| {
                    *value = StoredValue::resident(record)
                })
                .map(drop),
            None => {
                keys.remove_unconditionally(key);
                Ok(())
            }
        })
        .expect("no condition can fail");
    copies.record_change(
        id,
        &CopyPositionInShard::Key(SpaceId::SYSTEM, Cow::Borrowed(key)),
        existed,
        record.is_some(),
    );
}
