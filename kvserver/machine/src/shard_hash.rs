//! One shard's part of a [state hash](super::state_hash): how far the pass has come, and the terms of its records.

use super::chunk::MachineStateRecord;
use super::session::ClientSession;
use super::value::VersionedValue;
use super::value_id::ValueId;
use proto::{ClientSessionId, ShardId, SpaceId};
use raftstore_machine::{ColdValue, DeferredHashTerm, HashStep, StateHash, ValueHasher, hash_record};
use std::collections::BTreeSet;

/// What passing a key counts for beside its bytes, as in the estimate of a snapshot.
const KEY_OVERHEAD_BYTES: usize = 24;

/// Kept by a shard until the pass has left it.
#[derive(Debug)]
pub(super) struct ShardHash {
    pub(super) id: ShardId,
    /// Whether the shard's state and events are hashed.
    pub(super) has_header: bool,
    /// The first session that the pass has not reached; `None` after the last.
    pub(super) next_session: Option<ClientSessionId>,
    /// The sessions from there on that were hashed before they changed, or did not exist.
    pub(super) changed_sessions: BTreeSet<ClientSessionId>,
    /// The first key that the pass has not reached.
    pub(super) next_key: (SpaceId, Vec<u8>),
    /// Those that the machine has not collected yet.
    pub(super) terms: HashStep,
    buffer: Vec<u8>,
}

/// Whether terms are added to the hash, or taken back.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum TermSign {
    Plus,
    Minus,
}

impl ShardHash {
    pub(super) fn new(id: ShardId) -> Self {
        Self {
            id,
            has_header: false,
            next_session: Some(ClientSessionId(0)),
            changed_sessions: BTreeSet::new(),
            next_key: (SpaceId::DEFAULT, Vec::new()),
            terms: HashStep::default(),
            buffer: Vec::new(),
        }
    }

    pub(super) fn is_ahead(&self, space: SpaceId, key: &[u8]) -> bool {
        (space, key) >= (self.next_key.0, &self.next_key.1[..])
    }

    /// Adds a record other than a key's.
    pub(super) fn add_record(&mut self, space: SpaceId, record: &MachineStateRecord<'_>) {
        self.buffer.clear();
        self.buffer.extend_from_slice(&space.0.to_le_bytes());
        record.encode(&mut self.buffer);
        self.terms.sum += hash_record(&self.buffer);
        self.terms.passed_bytes += self.buffer.len() as u64;
    }

    pub(super) fn add_session(&mut self, client: ClientSessionId, session: &ClientSession) {
        let (shard, answers) = (self.id, &session.encode_cached_replies());
        let (lowest, active_s) = (session.lowest_open_sequence(), session.last_active_s());
        self.add_record(
            SpaceId::DEFAULT,
            &MachineStateRecord::Session { shard, client, lowest, active_s, answers },
        );
    }

    /// Adds a session that is about to change, unless it is hashed.
    pub(super) fn add_changing_session(&mut self, client: ClientSessionId, session: Option<&ClientSession>) {
        if self.next_session.is_some_and(|next| client >= next)
            && self.changed_sessions.insert(client)
            && let Some(session) = session
        {
            self.add_session(client, session);
        }
    }

    /// Adds or takes back a key, with its value as a client would read it. Returns the value's hasher.
    pub(super) fn add_key(
        &mut self,
        sign: TermSign,
        space: SpaceId,
        key: &[u8],
        entry: &VersionedValue,
    ) -> ValueHasher {
        let (mut hasher, mut record) = self.hash_name_and_counters(space, key, entry);
        if sign == TermSign::Minus {
            (hasher, record) = (hasher.negated(), -record);
        }
        let tail = entry.value.parts().1;
        let tail = hasher.hash(entry.value.len() - tail.len(), tail);
        self.terms.sum += record + tail;
        if let Some(cold) = ValueId::cold_value(self.id, space, key, entry) {
            // An append or a refused write leaves what is in files, so it costs no read.
            let cancels = |last: &DeferredHashTerm| {
                last.hasher.negated() == hasher && last.value.extents().eq(cold.extents())
            };
            if self.terms.reads.last().is_some_and(cancels) {
                self.terms.reads.pop();
            } else {
                self.terms.reads.push(DeferredHashTerm { value: cold, hasher, tail });
            }
        }
        hasher
    }

    /// Adds a key that the pass has reached. For a cached value it also adds the difference from its copy in files. That is zero
    /// unless one of them is wrong, and has the copy read.
    pub(super) fn pass_key(&mut self, space: SpaceId, key: &[u8], entry: &VersionedValue) {
        let hasher = self.add_key(TermSign::Plus, space, key, entry);
        self.terms.passed_bytes += (KEY_OVERHEAD_BYTES + key.len() + entry.value.len()) as u64;
        let ((cold, cached), (extents, _)) = (entry.value.parts(), entry.value.written_parts());
        if cold.is_empty() && !extents.is_empty() {
            let id = ValueId::new(self.id, space, key, entry).encode();
            let copy = ColdValue::from_extents(id, &extents, 0..extents.len());
            self.terms.sum += hasher.hash(0, &cached[copy.range()]);
            self.terms.reads.push(DeferredHashTerm {
                value: copy,
                hasher: hasher.negated(),
                tail: StateHash::default(),
            });
        }
    }

    /// Moves the terms to those of the machine.
    pub(super) fn move_terms_to(&mut self, step: &mut HashStep) {
        let terms = std::mem::take(&mut self.terms);
        step.sum += terms.sum;
        step.passed_bytes += terms.passed_bytes;
        step.reads.extend(terms.reads);
    }

    fn hash_name_and_counters(
        &mut self,
        space: SpaceId,
        key: &[u8],
        entry: &VersionedValue,
    ) -> (ValueHasher, StateHash) {
        self.buffer.clear();
        self.buffer.extend_from_slice(&self.id.0.to_le_bytes());
        self.buffer.extend_from_slice(&space.0.to_le_bytes());
        self.buffer.extend_from_slice(key);
        let hasher = ValueHasher::new(&self.buffer);
        for counter in [entry.version.0, entry.created.0, entry.modified.0, entry.value.len() as u64] {
            self.buffer.extend_from_slice(&counter.to_le_bytes());
        }
        (hasher, hash_record(&self.buffer))
    }
}
