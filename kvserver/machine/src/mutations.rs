//! Faults for mutation tests, see [`raftstore_machine::mutation`]. Without a mutation, this changes nothing.

use super::chunk::MachineStateRecord;
use super::shard::Shard;
use super::state::KvMachine;
use proto::{Error, ShardId, ShardState, SpaceId};
use raftstore_machine::mutation::{Mutation, is_on};

impl KvMachine {
    /// The shard, if it may be read here, which means that it is served.
    ///
    /// # Errors
    /// As [`served_shard`](Self::served_shard).
    pub(super) fn readable_shard(&self, id: ShardId) -> Result<&Shard, Error> {
        let shard = self.shards.get(&id).filter(|_| is_on(Mutation::ServeReadsAfterFreeze));
        match shard.filter(|shard| matches!(shard.state, ShardState::Frozen { .. })) {
            Some(frozen) => Ok(frozen),
            None => self.served_shard(id),
        }
    }

    /// Whether loading a whole-machine copy skips a record; only under a mutation.
    pub(super) fn injected_bug_skips_record(&self, space: SpaceId, record: &MachineStateRecord<'_>) -> bool {
        is_on(Mutation::RestoreSnapshotWithoutTail) && self.is_late_change(space, record)
    }

    /// Whether a record is a change made after its copy's first pass.
    fn is_late_change(&self, space: SpaceId, record: &MachineStateRecord<'_>) -> bool {
        let Some(shard) = record.shard().and_then(|shard| self.shards.get(&shard)) else { return false };
        match record {
            MachineStateRecord::Key { key, .. }
            | MachineStateRecord::KeyInFile { key, .. }
            | MachineStateRecord::KeyInExtents { key, .. } => {
                shard.keys_in_space(space).is_some_and(|keys| keys.get(key).is_some())
            }
            MachineStateRecord::Session { client, .. } => shard.sessions.contains_key(client),
            MachineStateRecord::KeyGone { .. } | MachineStateRecord::SessionGone { .. } => true,
            _ => false,
        }
    }
}
