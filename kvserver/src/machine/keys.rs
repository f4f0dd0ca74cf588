//! The keys of one space in one shard, with their values and counters.
//!
//! Owns the effect of a change on a key, and the size accounting. The caller supplies revisions, which belong to the shard
//! and count changes in all its spaces.

use super::usage::SpaceUsage;
use proto::{Record, Revision, Version, WritePrecondition};
use std::collections::BTreeMap;

/// A key's value and counters. Keys and values are exact-size boxes to save memory; in return an append moves the value if
/// the allocator cannot grow it in place.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct VersionedValue {
    pub(super) value: Box<[u8]>,
    /// From 1 at creation.
    pub(super) version: Version,
    /// The shard's revision at the key's creation; `created <= modified`.
    pub(super) created: Revision,
    /// The shard's revision at the key's last change; at most the shard's.
    pub(super) modified: Revision,
}

impl VersionedValue {
    pub(super) fn to_record<'a>(&'a self, key: &'a [u8]) -> Record<'a> {
        Record { key, value: &self.value, version: self.version, revision: self.modified }
    }
}

/// See the [module](self).
#[derive(Debug, Default)]
pub(super) struct SpaceShardKeyMap {
    entries: BTreeMap<Box<[u8]>, VersionedValue>,
    /// The bytes of all keys and values.
    bytes: u64,
}

/// Why a key was not removed.
pub(super) enum DeleteFailure {
    /// The condition failed; the key has this version.
    Mismatch(Version),
    Absent,
}

impl SpaceShardKeyMap {
    /// All entries, in key order.
    pub(super) fn entries(&self) -> &BTreeMap<Box<[u8]>, VersionedValue> {
        &self.entries
    }

    pub(super) fn get(&self, key: &[u8]) -> Option<&VersionedValue> {
        self.entries.get(key)
    }

    pub(super) fn usage(&self) -> SpaceUsage {
        SpaceUsage { keys: self.entries.len() as u64, bytes: self.bytes }
    }

    /// Replaces the value of `key` with the result of `change`, at the shard's next `revision`; returns the new version.
    ///
    /// # Errors
    /// The key's current version, if it does not meet `expect`.
    pub(super) fn update_value_if(
        &mut self,
        key: &[u8],
        expect: WritePrecondition,
        revision: Revision,
        change: impl FnOnce(Box<[u8]>) -> Box<[u8]>,
    ) -> Result<Version, Version> {
        if let Some(entry) = self.entries.get_mut(key) {
            if !meets_condition(expect, entry.version, entry.modified) {
                return Err(entry.version);
            }
            self.bytes -= entry.value.len() as u64;
            entry.value = change(std::mem::take(&mut entry.value));
            self.bytes += entry.value.len() as u64;
            entry.version.0 += 1;
            // `revision` is below `created` only after a corrupt but well-formed copy; copies of this state must still load.
            entry.created = entry.created.min(revision);
            entry.modified = revision;
            return Ok(entry.version);
        }
        if !meets_condition(expect, Version(0), Revision(0)) {
            return Err(Version(0));
        }
        let (value, version) = (change(Box::default()), Version(1));
        self.bytes += (key.len() + value.len()) as u64;
        self.entries
            .insert(key.into(), VersionedValue { value, version, created: revision, modified: revision });
        Ok(version)
    }

    /// Removes a key. The condition is checked first: `If-Match` on an absent key is a mismatch.
    ///
    /// # Errors
    /// Why it was not removed.
    pub(super) fn delete_if(&mut self, key: &[u8], expect: WritePrecondition) -> Result<(), DeleteFailure> {
        // The lookup dominates a delete's cost, and an unconditional delete needs only one.
        if expect != WritePrecondition::Any {
            let at = |entry: &VersionedValue| (entry.version, entry.modified);
            let (current, modified) = self.get(key).map_or((Version(0), Revision(0)), at);
            if !meets_condition(expect, current, modified) {
                return Err(DeleteFailure::Mismatch(current));
            }
        }
        if self.remove_unconditionally(key) { Ok(()) } else { Err(DeleteFailure::Absent) }
    }

    /// Removes a key unconditionally; returns whether it existed.
    pub(super) fn remove_unconditionally(&mut self, key: &[u8]) -> bool {
        let removed = self.entries.remove(key);
        self.bytes -= removed.as_ref().map_or(0, |entry| key.len() + entry.value.len()) as u64;
        removed.is_some()
    }

    /// Removes and returns the first key.
    pub(super) fn pop_first(&mut self) -> Option<(Box<[u8]>, VersionedValue)> {
        let (key, entry) = self.entries.pop_first()?;
        self.bytes -= (key.len() + entry.value.len()) as u64;
        Some((key, entry))
    }

    /// Stores a key from a copy; returns whether it existed.
    ///
    /// # Errors
    /// If the key's revision would decrease.
    pub(super) fn restore_copied_key(&mut self, key: &[u8], entry: VersionedValue) -> Result<bool, String> {
        let bytes = entry.value.len() as u64;
        // A copy arrives in key order, so nearly every record follows the last key, which needs no search.
        let is_beyond_all = self.entries.last_key_value().is_none_or(|(last, _)| **last < *key);
        if let Some(present) = if is_beyond_all { None } else { self.entries.get_mut(key) } {
            if entry.modified < present.modified {
                let (from, to) = (present.modified, entry.modified);
                return Err(format!("key goes back from revision {from} to {to}"));
            }
            self.bytes -= present.value.len() as u64;
            self.bytes += bytes;
            *present = entry;
            return Ok(true);
        }
        self.bytes += key.len() as u64 + bytes;
        self.entries.insert(key.into(), entry);
        Ok(false)
    }
}

/// Whether a key with version `current` (0: absent), last changed at revision `modified`, meets the condition.
pub(crate) fn meets_condition(expect: WritePrecondition, current: Version, modified: Revision) -> bool {
    match expect {
        WritePrecondition::Any => true,
        WritePrecondition::Absent => current == Version(0),
        WritePrecondition::Present => current > Version(0),
        WritePrecondition::Version(version) => current == version,
        WritePrecondition::Exactly { version, revision } => (current, modified) == (version, revision),
    }
}
