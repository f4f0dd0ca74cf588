//! The key locks of prepared transactions in one shard.
//!
//! Owns no transactions: the locks are derived from the records of prepared transactions. A key that a transaction relies on
//! has a shared lock; a key that it changes has an exclusive lock until it ends. A [range](super::ranges) that it relies on
//! is a shared lock on all its keys, including absent ones.

use super::allocation::{block_bytes, btree_bytes};
use super::ranges::{GuardTarget, RANGE};
use super::records::{
    ATTACHED, decode_prepared_part, lease_lock_key, lease_record_key, sequence_counter_key,
};
use proto::{KeyExpiry, KeyPrecondition, ShardTransactionPart, SpaceId};
use std::collections::BTreeMap;
use std::ops::Bound;

/// How many transactions lock a key.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct KeyLockHolderCounts {
    /// Shared locks.
    pub(super) readers: u32,
    /// Exclusive locks: at most one, unless a copy was corrupt.
    pub(super) writers: u32,
}

/// See the [module](self).
#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct TransactionLockTable {
    /// Only locked keys have an entry.
    keys: BTreeMap<SpaceId, BTreeMap<Box<[u8]>, KeyLockHolderCounts>>,
    count: u64,
    /// What the locked keys have allocated.
    key_bytes: usize,
}

/// A space, a key, and whether the lock is exclusive.
pub(super) type KeyLock = (SpaceId, Box<[u8]>, bool);

/// The locks of a system record, if it is that of a prepared transaction.
fn locks_of_record(key: &[u8], record: &[u8]) -> Vec<KeyLock> {
    decode_prepared_part(key, record).map_or_else(Vec::new, |part| locks_of_part(&part))
}

/// The locks that a transaction takes when it prepares this part.
pub(super) fn locks_of_part(part: &ShardTransactionPart<'_>) -> Vec<KeyLock> {
    let mut held: Vec<KeyLock> =
        part.guards.iter().map(|guard| (guard.space, guard.key.into(), false)).collect();
    for effect in &part.effects {
        held.push((effect.space, effect.key.into(), true));
        if let KeyExpiry::WithLease(lease) = effect.stay {
            held.push((SpaceId::SYSTEM, lease_record_key(ATTACHED, lease).into(), false));
        }
    }
    for tie in &part.ties {
        let (space, key) = lease_lock_key(tie.lease);
        held.push((space, key.into(), false));
    }
    held.extend(part.tallies.iter().map(|tally| (SpaceId::SYSTEM, sequence_counter_key(tally).into(), true)));
    held
}

impl TransactionLockTable {
    /// The number of locked keys.
    pub(super) fn locked_key_count(&self) -> u64 {
        self.count
    }

    pub(super) fn allocated_bytes(&self) -> usize {
        self.key_bytes + btree_bytes::<(Box<[u8]>, KeyLockHolderCounts)>(self.count as usize)
    }

    /// The locks on a key, including range locks.
    pub(super) fn key_lock_counts(&self, space: SpaceId, key: &[u8]) -> KeyLockHolderCounts {
        let mut hold = self.keys.get(&space).and_then(|keys| keys.get(key)).copied().unwrap_or_default();
        for (guard_key, of_range) in self.locked_keys_from(SpaceId::SYSTEM, &[RANGE]) {
            match GuardTarget::decode(SpaceId::SYSTEM, guard_key) {
                GuardTarget::Range(range) if range.contains(space, key) => hold.readers += of_range.readers,
                GuardTarget::Range(_) => {}
                GuardTarget::Key => break,
            }
        }
        hold
    }

    /// The locked keys of a space in order, from `start` on.
    fn locked_keys_from(
        &self,
        space: SpaceId,
        start: &[u8],
    ) -> impl Iterator<Item = (&[u8], &KeyLockHolderCounts)> {
        let from = (Bound::Included(start), Bound::Unbounded);
        let keys = self.keys.get(&space).map(|keys| keys.range::<[u8], _>(from));
        keys.into_iter().flatten().map(|(key, hold)| (&**key, hold))
    }

    /// Whether a key that a guard relies on is locked exclusively.
    fn is_guard_write_locked(&self, guard: &KeyPrecondition<'_>) -> bool {
        match GuardTarget::decode(guard.space, guard.key) {
            GuardTarget::Key => self.key_lock_counts(guard.space, guard.key).writers > 0,
            GuardTarget::Range(range) => {
                let keys = self.locked_keys_from(range.space, range.lower_bound());
                keys.take_while(|(key, _)| range.contains(range.space, key)).any(|(_, hold)| hold.writers > 0)
            }
        }
    }

    /// Whether a key under `prefix` is locked exclusively.
    pub(super) fn is_prefix_write_locked(&self, space: SpaceId, prefix: &[u8]) -> bool {
        let keys = self.locked_keys_from(space, prefix);
        keys.take_while(|(key, _)| key.starts_with(prefix)).any(|(_, hold)| hold.writers > 0)
    }

    /// Whether a part conflicts with the prepared transactions.
    pub(super) fn conflicts_with_prepared(&self, part: &ShardTransactionPart<'_>) -> bool {
        let of_sequence = |tally| self.key_lock_counts(SpaceId::SYSTEM, &sequence_counter_key(tally));
        self.count > 0
            && (part.guards.iter().any(|guard| self.is_guard_write_locked(guard))
                || part.effects.iter().any(|effect| {
                    self.key_lock_counts(effect.space, effect.key) != KeyLockHolderCounts::default()
                })
                || part.tallies.iter().any(|tally| of_sequence(tally) != KeyLockHolderCounts::default()))
    }

    /// Whether each lock of `part` is compatible with those that are held on its key.
    pub(super) fn can_grant(&self, part: &ShardTransactionPart<'_>) -> bool {
        self.count == 0
            || locks_of_part(part).iter().all(|(space, key, is_exclusive)| {
                let held = self.key_lock_counts(*space, key);
                held.writers == 0 && (!is_exclusive || held.readers == 0)
            })
    }

    /// Whether the keys that `part` relies on have a shared lock, and those that it changes an exclusive one.
    pub(super) fn protects(&self, part: &ShardTransactionPart<'_>) -> bool {
        part.guards.iter().all(|guard| self.key_lock_counts(guard.space, guard.key).readers > 0)
            && part.effects.iter().all(|effect| self.key_lock_counts(effect.space, effect.key).writers > 0)
    }

    /// Whether these are exactly the locks of `records`.
    pub(super) fn matches_records<'a>(&self, records: impl Iterator<Item = (&'a [u8], &'a [u8])>) -> bool {
        let mut expected = Self::default();
        records.for_each(|(key, record)| expected.add_record_locks(key, record));
        *self == expected
    }

    /// Adds the locks of a new system record.
    pub(super) fn add_record_locks(&mut self, key: &[u8], record: &[u8]) {
        for (space, key, writes) in locks_of_record(key, record) {
            let keys = self.keys.entry(space).or_default();
            let (before, key_bytes) = (keys.len(), block_bytes(key.len()));
            let hold = keys.entry(key).or_default();
            if writes {
                hold.writers += 1;
            } else {
                hold.readers += 1;
            }
            self.count += (keys.len() - before) as u64;
            self.key_bytes += (keys.len() - before) * key_bytes;
        }
    }

    /// Releases the locks of a removed system record.
    pub(super) fn release_record_locks(&mut self, key: &[u8], record: &[u8]) {
        for (space, key, writes) in locks_of_record(key, record) {
            let keys = self.keys.get_mut(&space).expect("what is freed was held");
            let hold = keys.get_mut(&key).expect("what is freed was held");
            if writes {
                hold.writers -= 1;
            } else {
                hold.readers -= 1;
            }
            if *hold == KeyLockHolderCounts::default() {
                keys.remove(&key);
                self.count -= 1;
                self.key_bytes -= block_bytes(key.len());
            }
            if keys.is_empty() {
                self.keys.remove(&space);
            }
        }
    }
}
