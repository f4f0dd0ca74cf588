//! The machine's part of a running [state hash](super::state_hash): the shards that remain, and the terms gathered.

use super::shard::Shard;
use proto::ShardId;
use raftstore_machine::HashStep;

/// The running hash of a machine.
#[derive(Debug)]
pub(super) struct MachineHash {
    /// What the pass has yet to do, the next last.
    pub(super) remaining: Vec<(HashPhase, ShardId)>,
    pub(super) terms: HashStep,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum HashPhase {
    Sessions,
    Keys,
}

impl MachineHash {
    /// Takes the terms of a change to a shard that the pass had not left.
    pub(super) fn collect_terms(&mut self, shard: &mut Shard) {
        match &mut shard.hash {
            Some(hash) => hash.move_terms_to(&mut self.terms),
            None => self.terms.is_interrupted = true,
        }
    }
}
