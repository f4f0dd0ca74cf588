//! Hashes the state that the machine had at one log index, while it applies later commands. It covers all that a copy holds.
//!
//! A pass adds each record as it finds it. A command that changes a key ahead of the pass adds the old entry and takes back the new one,
//! which the pass or the next change adds again. Only the first entry is left in the sum, and nothing is kept for the key.
//!
//! A session changes with every write of its client, so it is hashed once, before its first change, and remembered. The pass therefore
//! takes the sessions of all shards first, which needs no disk. Clearing a shard that it has not left interrupts the hash.

use super::chunk::MachineStateRecord;
use super::machine_hash::{HashPhase, MachineHash};
use super::shard::Shard;
use super::shard_hash::ShardHash;
use super::state::KvMachine;
use proto::{Revision, ShardId, SpaceId};
use raftstore_machine::{HashStep, hash_record};
use std::ops::Bound;

/// What entering a shard counts for, so that a step through empty ones ends too.
const SHARD_OVERHEAD_BYTES: u64 = 16;

impl KvMachine {
    /// Begins the hash of one shard, or of the whole machine.
    pub(super) fn begin_hash(&mut self, only: Option<ShardId>) {
        let (mut terms, mut remaining) = (HashStep::default(), Vec::new());
        terms.sum += hash_record(&proto::encode(&(self.time_ms, &self.spaces)));
        let range = only.unwrap_or(ShardId(0))..=only.unwrap_or(ShardId(u32::MAX));
        for phase in [HashPhase::Keys, HashPhase::Sessions] {
            remaining.extend(self.shards.range(range.clone()).rev().map(|(id, _)| (phase, *id)));
        }
        for (id, shard) in self.shards.range_mut(range) {
            shard.hash = Some(Box::new(ShardHash::new(*id)));
        }
        self.hash = Some(MachineHash { remaining, terms });
    }

    /// Passes about `bytes_max`, and returns the terms since the last call.
    pub(super) fn continue_hash(&mut self, bytes_max: u64) -> HashStep {
        let mut step = HashStep::default();
        let Some(MachineHash { remaining, terms }) = &mut self.hash else {
            step.is_interrupted = true;
            return step;
        };
        std::mem::swap(&mut step, terms);
        while !step.is_interrupted
            && step.passed_bytes < bytes_max
            && let Some(&(phase, id)) = remaining.last()
        {
            let shard = self.shards.get_mut(&id).expect("a machine forgets no shard");
            shard.hash_header();
            let mut hash = shard.hash.take().expect("a cleared shard interrupts the hash");
            let has_ended = match phase {
                HashPhase::Sessions => shard.pass_sessions(&mut hash, bytes_max - step.passed_bytes),
                HashPhase::Keys => shard.pass_keys(&mut hash, bytes_max - step.passed_bytes),
            };
            hash.move_terms_to(&mut step);
            step.passed_bytes += SHARD_OVERHEAD_BYTES;
            if !has_ended || phase == HashPhase::Sessions {
                shard.hash = Some(hash);
            }
            if has_ended {
                remaining.pop();
            }
        }
        step.is_complete = remaining.is_empty();
        step
    }

    pub(super) fn end_hash(&mut self) {
        for (_, id) in self.hash.take().into_iter().flat_map(|hash| hash.remaining) {
            self.shards.get_mut(&id).expect("a machine forgets no shard").hash = None;
        }
    }
}

impl Shard {
    /// Hashes the state and the events, once. Precedes every change.
    pub(super) fn hash_header(&mut self) {
        let Some(hash) = self.hash.as_mut().filter(|hash| !hash.has_header) else { return };
        hash.has_header = true;
        let (shard, floor, revision) = (hash.id, self.events.window_floor(), self.events.shard_revision());
        hash.add_record(SpaceId::DEFAULT, &MachineStateRecord::State { shard, state: self.state });
        hash.add_record(SpaceId::DEFAULT, &MachineStateRecord::Tail { shard, floor, revision });
        for event in self.events.window_events_after(Revision(0)) {
            let (revision, change, key) = (event.revision, event.change, event.key);
            hash.add_record(event.space, &MachineStateRecord::Event { shard, revision, change, key });
        }
    }

    /// Returns whether it has passed the last session.
    fn pass_sessions(&self, hash: &mut ShardHash, bytes_max: u64) -> bool {
        let Some(first) = hash.next_session.take() else { return true };
        for (&client, session) in self.sessions.range(first..) {
            if hash.terms.passed_bytes >= bytes_max {
                hash.next_session = Some(client);
                return false;
            }
            if !hash.changed_sessions.contains(&client) {
                hash.add_session(client, session);
            }
        }
        hash.changed_sessions.clear();
        true
    }

    /// Returns whether it has passed the last key.
    fn pass_keys(&self, hash: &mut ShardHash, bytes_max: u64) -> bool {
        let (first_space, first_key) = hash.next_key.clone();
        for (space, keys) in self.key_maps_from_space(first_space) {
            let from = if space == first_space { Bound::Included(&first_key[..]) } else { Bound::Unbounded };
            for found in keys.keys_from(from) {
                if hash.terms.passed_bytes >= bytes_max {
                    hash.next_key = (space, found.key.to_vec());
                    return false;
                }
                hash.pass_key(space, found.key, found.entry);
            }
        }
        true
    }
}
