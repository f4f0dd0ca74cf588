//! The keys that transactions under way hold in one shard.
//!
//! Owns no transactions: everything here is derived from the records of those that have prepared, and kept up as they come
//! and go. A key whose value a transaction relies on may be read by all and relied on by others; one that it changes is its
//! own until it has ended. A [range](super::ranges) that it relies on is a shared lock on all its keys, also on those that do not exist.

use super::ranges::{KeyRange, RANGE};
use super::records::{ATTACHED, lease_key, place_of, prepared_part, sequence_key};
use proto::{Guard, Part, SpaceId, Stay};
use std::collections::BTreeMap;
use std::ops::Bound;

/// How many transactions hold a key.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Hold {
    /// Those that rely on it.
    pub(super) readers: u32,
    /// Those that change it: one at most, unless a copy was damaged.
    pub(super) writers: u32,
}

/// See the [module](self).
#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct Locks {
    /// None is kept that nothing holds.
    keys: BTreeMap<SpaceId, BTreeMap<Box<[u8]>, Hold>>,
    count: u64,
}

/// A place, and whether it is changed there.
pub(super) type Held = (SpaceId, Box<[u8]>, bool);

/// What a shard's own record holds, where it is that of a transaction which has prepared.
fn held(key: &[u8], record: &[u8]) -> Vec<Held> {
    prepared_part(key, record).map_or_else(Vec::new, |part| held_by(&part))
}

/// What a transaction holds that has prepared this part.
pub(super) fn held_by(part: &Part<'_>) -> Vec<Held> {
    let mut held: Vec<Held> =
        part.guards.iter().map(|guard| (guard.space, guard.key.into(), false)).collect();
    for effect in &part.effects {
        held.push((effect.space, effect.key.into(), true));
        if let Stay::WithLease(lease) = effect.stay {
            held.push((SpaceId::SYSTEM, lease_key(ATTACHED, lease).into(), false));
        }
    }
    for tie in &part.ties {
        let (space, key) = place_of(tie.lease);
        held.push((space, key.into(), false));
    }
    held.extend(part.tallies.iter().map(|tally| (SpaceId::SYSTEM, sequence_key(tally).into(), true)));
    held
}

impl Locks {
    /// How many keys are held.
    pub(super) fn count(&self) -> u64 {
        self.count
    }

    /// How a key is held.
    pub(super) fn of(&self, space: SpaceId, key: &[u8]) -> Hold {
        let mut hold = self.keys.get(&space).and_then(|keys| keys.get(key)).copied().unwrap_or_default();
        for (guard_key, of_range) in self.held_from(SpaceId::SYSTEM, &[RANGE]) {
            let Some(range) = KeyRange::of(SpaceId::SYSTEM, guard_key) else { break };
            if range.contains(space, key) {
                hold.readers += of_range.readers;
            }
        }
        hold
    }

    /// The held keys of a space in order, from `start` on.
    fn held_from(&self, space: SpaceId, start: &[u8]) -> impl Iterator<Item = (&[u8], &Hold)> {
        let from = (Bound::Included(start), Bound::Unbounded);
        let keys = self.keys.get(&space).map(|keys| keys.range::<[u8], _>(from));
        keys.into_iter().flatten().map(|(key, hold)| (&**key, hold))
    }

    /// Whether a key is about to change that a guard relies on.
    fn changes_guarded(&self, guard: &Guard<'_>) -> bool {
        let Some(range) = KeyRange::of_guard(guard) else {
            return self.of(guard.space, guard.key).writers > 0;
        };
        let keys = self.held_from(range.space, range.lower_bound());
        keys.take_while(|(key, _)| range.contains(range.space, key)).any(|(_, hold)| hold.writers > 0)
    }

    /// Whether a key is about to change that begins so.
    pub(super) fn changes_under(&self, space: SpaceId, prefix: &[u8]) -> bool {
        let keys = self.held_from(space, prefix);
        keys.take_while(|(key, _)| key.starts_with(prefix)).any(|(_, hold)| hold.writers > 0)
    }

    /// Whether a part may not be carried out or prepared beside those that are.
    pub(super) fn hinder(&self, part: &Part<'_>) -> bool {
        let of_sequence = |tally| self.of(SpaceId::SYSTEM, &sequence_key(tally));
        self.count > 0
            && (part.guards.iter().any(|guard| self.changes_guarded(guard))
                || part.effects.iter().any(|effect| self.of(effect.space, effect.key) != Hold::default())
                || part.tallies.iter().any(|tally| of_sequence(tally) != Hold::default()))
    }

    /// Takes in a record of the shard's own that is there from now on.
    pub(super) fn learn(&mut self, key: &[u8], record: &[u8]) {
        for (space, key, writes) in held(key, record) {
            let keys = self.keys.entry(space).or_default();
            let before = keys.len();
            let hold = keys.entry(key).or_default();
            if writes {
                hold.writers += 1;
            } else {
                hold.readers += 1;
            }
            self.count += (keys.len() - before) as u64;
        }
    }

    /// Takes in that a record of the shard's own is there no more.
    pub(super) fn forget(&mut self, key: &[u8], record: &[u8]) {
        for (space, key, writes) in held(key, record) {
            let keys = self.keys.get_mut(&space).expect("what is freed was held");
            let hold = keys.get_mut(&key).expect("what is freed was held");
            if writes {
                hold.writers -= 1;
            } else {
                hold.readers -= 1;
            }
            if *hold == Hold::default() {
                keys.remove(&key);
                self.count -= 1;
            }
            if keys.is_empty() {
                self.keys.remove(&space);
            }
        }
    }
}
