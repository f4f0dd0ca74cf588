//! The keys of one space in one shard, with their values and counters.
//!
//! Owns the effect of a change on a key, and the size accounting. The caller supplies revisions, which belong to the shard
//! and count changes in all its spaces.

use super::index::{IndexEntry, IndexPosition, IndexRangeIter, KeyIndex};
use super::usage::SpaceUsage;
use super::value::{StoredValue, VersionedValue};
use proto::{Revision, Version, WritePrecondition};
use raftstore_machine::ValueUsage;
use std::ops::Bound;

/// See the [module](self).
#[derive(Debug, Default)]
pub(super) struct SpaceShardKeyMap {
    index: KeyIndex,
    /// The bytes of all keys and values.
    bytes: u64,
    values: ValueUsage,
    /// What the pinned values have allocated.
    pinned_bytes: usize,
}

/// Why a key was not removed.
pub(super) enum DeleteFailure {
    /// The condition failed; the key has this version.
    Mismatch(Version),
    Absent,
}

impl SpaceShardKeyMap {
    pub(super) fn get(&self, key: &[u8]) -> Option<&VersionedValue> {
        self.find(key).map(|found| found.entry)
    }

    pub(super) fn find(&self, key: &[u8]) -> Option<IndexEntry<'_>> {
        self.index.get(key)
    }

    /// The keys from a bound on, in order.
    pub(super) fn keys_from(&self, from: Bound<&[u8]>) -> IndexRangeIter<'_> {
        self.index.keys_from(from)
    }

    /// The keys below `end`, or all, in descending order.
    pub(super) fn keys_before(&self, end: Option<&[u8]>) -> impl Iterator<Item = IndexEntry<'_>> + use<'_> {
        self.index.keys_before(end)
    }

    pub(super) fn index(&self) -> &KeyIndex {
        &self.index
    }

    pub(super) fn usage(&self) -> SpaceUsage {
        SpaceUsage { keys: self.index.len() as u64, bytes: self.bytes }
    }

    /// What the index has allocated, with the values that never leave it.
    pub(super) fn index_bytes(&self) -> usize {
        self.index.allocated_bytes() + self.pinned_bytes
    }

    pub(super) fn value_usage(&self) -> ValueUsage {
        self.values
    }

    /// Runs `change` on the value of `key`, which is empty if the key is new, at the shard's next `revision`; returns the new version, which is
    /// `first` for a new key.
    ///
    /// # Errors
    /// The key's current version, if it does not meet `expect`.
    pub(super) fn update_value_if(
        &mut self,
        key: &[u8],
        expect: WritePrecondition,
        revision: Revision,
        first: Version,
        change: impl FnOnce(&mut StoredValue),
    ) -> Result<Version, Version> {
        match self.index.locate(key) {
            Ok(at) => {
                let found = self.index.at(at);
                if !expect.holds_for(found.entry.version, found.entry.modified) {
                    return Err(found.entry.version);
                }
                found.mark_used();
                Ok(self.update(at, |entry| {
                    change(&mut entry.value);
                    entry.version.0 += 1;
                    // `revision` is below `created` only after a corrupt but well-formed copy; copies of this state must still load.
                    entry.created = entry.created.min(revision);
                    entry.modified = revision;
                    entry.version
                }))
            }
            Err(_) if !expect.holds_for(Version(0), Revision(0)) => Err(Version(0)),
            Err(at) => {
                let mut value = StoredValue::default();
                change(&mut value);
                self.insert(
                    at,
                    key,
                    VersionedValue { value, version: first, created: revision, modified: revision },
                );
                Ok(first)
            }
        }
    }

    /// Removes a key. The condition is checked first: `If-Match` on an absent key is a mismatch.
    ///
    /// # Errors
    /// Why it was not removed.
    pub(super) fn delete_if(&mut self, key: &[u8], expect: WritePrecondition) -> Result<(), DeleteFailure> {
        let at = self.index.locate(key).ok();
        let counters = at.map(|at| self.index.at(at).entry).map(|entry| (entry.version, entry.modified));
        let (current, modified) = counters.unwrap_or((Version(0), Revision(0)));
        if !expect.holds_for(current, modified) {
            return Err(DeleteFailure::Mismatch(current));
        }
        at.map(|at| drop(self.remove(at))).ok_or(DeleteFailure::Absent)
    }

    /// Removes a key unconditionally; returns whether it existed.
    pub(super) fn remove_unconditionally(&mut self, key: &[u8]) -> bool {
        self.take(key).is_some()
    }

    /// Removes a key, and returns its entry.
    pub(super) fn take(&mut self, key: &[u8]) -> Option<VersionedValue> {
        self.index.locate(key).ok().map(|at| self.remove(at))
    }

    pub(super) fn first_key(&self) -> Option<Vec<u8>> {
        Some(self.index.at(self.index.first_position()?).key.to_vec())
    }

    /// Removes the last key, which costs least; `false` if there is none.
    pub(super) fn remove_last(&mut self) -> bool {
        self.index.last_position().map(|at| self.remove(at)).is_some()
    }

    /// Stores a key from a copy; returns whether it existed.
    ///
    /// # Errors
    /// If the key's revision would decrease.
    pub(super) fn restore_copied_key(&mut self, key: &[u8], entry: VersionedValue) -> Result<bool, String> {
        // A copy arrives in key order, so nearly every record follows the last key.
        match self.index.locate_from_end(key) {
            Ok(at) => {
                let (from, to) = (self.index.at(at).entry.modified, entry.modified);
                if to < from {
                    return Err(format!("key goes back from revision {from} to {to}"));
                }
                self.update(at, |present| *present = entry);
                Ok(true)
            }
            Err(at) => {
                self.insert(at, key, entry);
                Ok(false)
            }
        }
    }

    /// Runs `change`, which must keep the bytes, on the value of `key`, if that exists.
    pub(super) fn move_value(&mut self, key: &[u8], change: impl FnOnce(&mut StoredValue)) {
        if let Ok(at) = self.index.locate(key) {
            self.update(at, |entry| change(&mut entry.value));
        }
    }

    /// See [`KeyIndex::sweep`]; `evict` must keep the bytes.
    pub(super) fn sweep(
        &mut self,
        from: &[u8],
        budget: &mut u64,
        mut evict: impl FnMut(&[u8], &mut VersionedValue) -> u64,
    ) -> Option<Vec<u8>> {
        self.index.sweep(from, budget, |key, entry| {
            self.values -= entry.value.usage();
            let cost = evict(key, entry);
            self.values += entry.value.usage();
            cost
        })
    }

    fn update<T>(&mut self, at: IndexPosition, change: impl FnOnce(&mut VersionedValue) -> T) -> T {
        self.index.update(at, |entry| {
            self.bytes -= entry.value.len() as u64;
            self.values -= entry.value.usage();
            self.pinned_bytes -= entry.value.pinned_bytes();
            let changed = change(entry);
            self.pinned_bytes += entry.value.pinned_bytes();
            self.bytes += entry.value.len() as u64;
            self.values += entry.value.usage();
            changed
        })
    }

    fn insert(&mut self, at: IndexPosition, key: &[u8], entry: VersionedValue) {
        self.bytes += (key.len() + entry.value.len()) as u64;
        self.values += entry.value.usage();
        self.pinned_bytes += entry.value.pinned_bytes();
        self.index.insert(at, key, entry);
    }

    fn remove(&mut self, at: IndexPosition) -> VersionedValue {
        let key_bytes = self.index.at(at).key.len();
        let entry = self.index.remove(at);
        self.bytes -= (key_bytes + entry.value.len()) as u64;
        self.values -= entry.value.usage();
        self.pinned_bytes -= entry.value.pinned_bytes();
        entry
    }
}
