//! Running size counters of a shard or a machine.
//!
//! Owns the counters only. They are derived from the state: two machines of equal state count alike.

use bincode::{Decode, Encode};
use raftstore_machine::ValueUsage;
use std::ops::AddAssign;

/// What a key takes in memory beyond its record in a copy.
const KEY_MEMORY_OVERHEAD_BYTES: u64 = 40;

/// What a location adds to a key's record in a copy.
const LOCATION_BYTES: u64 = 10;

/// The size of one space.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Encode, Decode)]
pub struct SpaceUsage {
    /// Keys present.
    pub keys: u64,
    /// Bytes of keys and values, without any overhead.
    pub bytes: u64,
}

impl AddAssign for SpaceUsage {
    fn add_assign(&mut self, other: Self) {
        self.keys += other.keys;
        self.bytes += other.bytes;
    }
}

/// The size of a shard or, summed over its shards, of a machine.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct StoreUsage {
    /// Keys present.
    pub keys: u64,
    /// Bytes of keys and values, without any overhead.
    pub bytes: u64,
    /// Client sessions, counted once for each shard that the client writes to.
    pub sessions: u64,
    /// The sessions of named requests among them.
    pub named_sessions: u64,
    /// Replies cached by these sessions.
    pub answers: u64,
    /// Keys locked by prepared transactions.
    pub held: u64,
}

impl StoreUsage {
    /// Updates this sum for a part that changed from `before` to `after`.
    pub(super) fn replace_part_usage(&mut self, before: StoreUsage, after: StoreUsage) {
        self.keys = self.keys - before.keys + after.keys;
        self.bytes = self.bytes - before.bytes + after.bytes;
        self.sessions = self.sessions - before.sessions + after.sessions;
        self.named_sessions = self.named_sessions - before.named_sessions + after.named_sessions;
        self.answers = self.answers - before.answers + after.answers;
        self.held = self.held - before.held + after.held;
    }

    /// Updates this sum for a space that changed from `before` to `after`.
    pub(super) fn apply_key_delta(&mut self, before: SpaceUsage, after: SpaceUsage) {
        self.keys = self.keys - before.keys + after.keys;
        self.bytes = self.bytes - before.bytes + after.bytes;
    }

    /// About how many bytes a copy of this takes.
    pub(super) fn estimated_snapshot_bytes(&self) -> u64 {
        self.bytes + 24 * self.keys + 32 * self.sessions + 12 * self.answers
    }

    /// About how many bytes a copy takes that refers to files, with the values that it appends to them.
    pub(super) fn estimated_bytes_beside_files(&self, values: ValueUsage) -> u64 {
        self.estimated_snapshot_bytes() - values.file_bytes + LOCATION_BYTES * values.file_values
    }

    /// About how much memory this takes.
    pub(super) fn estimated_memory_bytes(&self, values: ValueUsage) -> u64 {
        self.estimated_snapshot_bytes() + KEY_MEMORY_OVERHEAD_BYTES * self.keys + values.extent_list_bytes
            - values.cold_bytes()
    }

    /// About how many bytes one record of a copy takes.
    pub(super) fn estimated_bytes_per_record(&self) -> u64 {
        self.estimated_snapshot_bytes() / (self.keys + self.sessions).max(1) + 1
    }
}
