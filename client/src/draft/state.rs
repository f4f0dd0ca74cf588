//! The read set and the write set of a draft. Nothing here talks to the cluster.

use crate::Error;
use crate::fence::Fence;
use crate::log::InboxWriteBuffer;
use crate::operation::{Value, copy_to_bytes};
use crate::space::SelectedSpaceName;
use crate::transaction::Key;
use bytes::Bytes;
use proto::request::ScannedRangeCondition;
use proto::{KeyExpiry, LeaseId, SequenceCounterState, Version, WritePrecondition};
use std::collections::{BTreeMap, BTreeSet};

#[derive(Debug, Default)]
pub(super) struct DraftState {
    /// The state of each key at its first read.
    pub(super) reads: BTreeMap<Key, Option<Value>>,
    pub(super) ranges: Vec<ScannedRangeCondition<SelectedSpaceName>>,
    /// By prefix. `next` advances as the draft takes numbers.
    pub(super) sequences: BTreeMap<Key, SequenceCounterState>,
    pub(super) writes: BTreeMap<Key, BufferedWrite>,
    /// Records for topics, which become `writes` just before the commit.
    pub(super) produced: InboxWriteBuffer,
    pub(super) preconditions: Vec<DraftPrecondition>,
    pub(super) leases: BTreeSet<LeaseId>,
    /// Whether a read returned an error to the closure.
    pub(super) has_failed_read: bool,
}

#[derive(Clone, Debug)]
pub(super) enum BufferedWrite {
    Put(Bytes, KeyExpiry),
    /// A suffix to append to the stored value.
    Append(Bytes),
    Delete,
}

/// A condition that the caller set. Unlike a conflict, its failure ends the transaction.
#[derive(Clone, Debug)]
pub(super) enum DraftPrecondition {
    Key(Key, WritePrecondition),
    Held(Fence),
}

impl DraftState {
    /// The value of a key as the draft sees it; `None` where the stored value has to be read first.
    pub(super) fn visible_value(&self, key: &Key) -> Option<Option<Bytes>> {
        let stored = || self.reads.get(key).map(|found| found.as_ref().map(|found| found.bytes.clone()));
        match self.writes.get(key) {
            Some(write @ BufferedWrite::Append(_)) => Some(write.apply_to_value(stored()?)),
            Some(write) => Some(write.apply_to_value(None)),
            None => stored(),
        }
    }

    pub(super) fn buffer_append(&mut self, key: Key, suffix: &[u8]) {
        let write = match self.writes.get(&key) {
            None => BufferedWrite::Append(copy_to_bytes(suffix)),
            Some(BufferedWrite::Append(earlier)) => BufferedWrite::Append(concat_bytes(earlier, suffix)),
            Some(BufferedWrite::Put(value, stay)) => BufferedWrite::Put(concat_bytes(value, suffix), *stay),
            Some(BufferedWrite::Delete) => BufferedWrite::Put(copy_to_bytes(suffix), KeyExpiry::Forever),
        };
        self.writes.insert(key, write);
    }

    /// How many stored keys the scans cover.
    pub(super) fn scanned_key_count(&self) -> u64 {
        self.ranges.iter().flat_map(|range| &range.digests).map(|(_, digest)| digest.keys).sum()
    }

    /// Leaves only the read set, so that a commit validates it and changes nothing.
    pub(super) fn discard_writes_keep_reads(&mut self) {
        let Self { reads, ranges, .. } = std::mem::take(self);
        *self = Self { reads, ranges, ..Self::default() };
    }
}

impl BufferedWrite {
    /// The value of a key after this write.
    pub(super) fn apply_to_value(&self, stored: Option<Bytes>) -> Option<Bytes> {
        match self {
            Self::Put(value, _) => Some(value.clone()),
            Self::Append(suffix) => Some(concat_bytes(&stored.unwrap_or_default(), suffix)),
            Self::Delete => None,
        }
    }

    pub(super) fn key_expiry(&self) -> KeyExpiry {
        match self {
            Self::Put(_, stay) => *stay,
            Self::Append(_) => KeyExpiry::AsBefore,
            Self::Delete => KeyExpiry::Forever,
        }
    }
}

impl DraftPrecondition {
    pub(super) fn to_key_condition(&self) -> (Key, WritePrecondition) {
        match self {
            Self::Key(key, expect) => (key.clone(), *expect),
            Self::Held(fence) => fence.holder_precondition(),
        }
    }

    /// Fails if the key, as it was `found`, violates this condition.
    pub(super) fn check_against_value(&self, found: Option<&Value>) -> Result<(), Error> {
        let current = found.map_or(Version(0), |found| found.version);
        let modified = found.map(|found| found.revision).unwrap_or_default();
        let holds = self.to_key_condition().1.holds_for(current, modified);
        match self {
            _ if holds => Ok(()),
            Self::Key(..) => Err(Error::VersionMismatch { current }),
            Self::Held(fence) => Err(fence.lock_lost_error()),
        }
    }
}

fn concat_bytes(value: &[u8], suffix: &[u8]) -> Bytes {
    [value, suffix].concat().into()
}
