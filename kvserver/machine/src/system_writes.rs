//! Writes a shard's system [records](super::records) and marks them in the running copies.

use super::copy::{CopyPositionInShard, CopyTracker};
use super::shard::Shard;
use proto::{ShardId, SpaceId};
use std::borrow::Cow;

/// Stores or deletes a system record. Clients cannot see it, so it produces no event.
pub(super) fn set_system_record(
    id: ShardId,
    shard: &mut Shard,
    key: &[u8],
    record: Option<&[u8]>,
    copies: &mut CopyTracker,
) {
    let existed = shard.replace_system_record(key, record);
    copies.record_change(
        id,
        &CopyPositionInShard::Key(SpaceId::SYSTEM, Cow::Borrowed(key)),
        existed,
        record.is_some(),
    );
}
