//! What follows from a shard's [own records](super::records), kept up as they come and go: which keys are held, what time brings,
//! and which spaces they are about.

use super::locks::Locks;
use super::records::{BOND, Due, LAST_CHANGE, Open, Timed, space_in, timed};
use proto::request::LastChange;
use proto::{Revision, SpaceId};
use std::collections::{BTreeMap, BTreeSet};

/// See the [module](self).
#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct Derived {
    pub(super) locks: Locks,
    /// What the shard does by itself, and when.
    due: BTreeSet<(u64, Due)>,
    /// What is left to its leader, and since when.
    open: BTreeSet<(u64, Open)>,
    /// How many records are about keys of each space; none is kept without any.
    spaces: BTreeMap<SpaceId, u64>,
    /// How many keys go by themselves.
    bonds: u64,
    /// How many keys of each space have a record of their last change; none is kept without any.
    last_changes: BTreeMap<SpaceId, u64>,
    /// The keys of those records that are of deletions, the oldest first.
    deletions: BTreeSet<(Revision, Box<[u8]>)>,
}

impl Derived {
    /// Takes in a record that is there from now on.
    pub(super) fn learn(&mut self, key: &[u8], record: &[u8]) {
        self.locks.learn(key, record);
        match timed(key, record) {
            Some((at_ms, Timed::Due(due))) => drop(self.due.insert((at_ms, due))),
            Some((at_ms, Timed::Open(open))) => drop(self.open.insert((at_ms, open))),
            None => {}
        }
        if let Some(space) = space_in(key) {
            *self.spaces.entry(space).or_default() += 1;
        }
        self.bonds += u64::from(key.first() == Some(&BOND));
        if let Some((space, change)) = last_change(key, record) {
            *self.last_changes.entry(space).or_default() += 1;
            if change.version.is_none() {
                self.deletions.insert((change.revision, key.into()));
            }
        }
    }

    /// Takes in that a record is there no more.
    pub(super) fn forget(&mut self, key: &[u8], record: &[u8]) {
        self.locks.forget(key, record);
        match timed(key, record) {
            Some((at_ms, Timed::Due(due))) => drop(self.due.remove(&(at_ms, due))),
            Some((at_ms, Timed::Open(open))) => drop(self.open.remove(&(at_ms, open))),
            None => {}
        }
        if let Some(space) = space_in(key)
            && let Some(count) = self.spaces.get_mut(&space)
        {
            *count -= 1;
            if *count == 0 {
                self.spaces.remove(&space);
            }
        }
        self.bonds -= u64::from(key.first() == Some(&BOND));
        if let Some((space, change)) = last_change(key, record) {
            self.last_changes.entry(space).and_modify(|count| *count -= 1);
            self.last_changes.retain(|_, count| *count > 0);
            if change.version.is_none() {
                self.deletions.remove(&(change.revision, key.into()));
            }
        }
    }

    /// Whether any key of `space` has a record of its last change.
    pub(super) fn has_last_changes(&self, space: SpaceId) -> bool {
        self.last_changes.contains_key(&space)
    }

    /// The key of the oldest record of a deletion, where there are more than `most`.
    pub(super) fn deletion_beyond(&self, most: usize) -> Option<Box<[u8]>> {
        self.deletions.first().filter(|_| self.deletions.len() > most).map(|(_, key)| key.clone())
    }

    /// Whether any key goes by itself.
    pub(super) fn has_bonds(&self) -> bool {
        self.bonds > 0
    }

    /// Whether the shard is to do anything by itself, at whatever time.
    pub(super) fn awaits_time(&self) -> bool {
        !self.due.is_empty()
    }

    /// What the shard is to do by itself by `now_ms`, the earliest first.
    pub(super) fn due(&self, now_ms: u64) -> impl Iterator<Item = &Due> {
        self.due.iter().take_while(move |(at_ms, _)| *at_ms <= now_ms).map(|(_, due)| due)
    }

    /// What is left to the leader by `now_ms`. What cannot be done yet must not keep the rest waiting: so it begins somewhere, as
    /// `draw` says, from 0 to 1, and each item is as likely to be the first, however many are of one time.
    pub(super) fn open(&self, now_ms: u64, draw: f64) -> impl Iterator<Item = Open> {
        let by_now =
            || self.open.iter().take_while(move |(at_ms, _)| *at_ms <= now_ms).map(|(_, open)| *open);
        let before = (by_now().count() as f64 * draw).round() as usize;
        by_now().skip(before).chain(by_now().take(before))
    }

    /// The spaces that records are about.
    pub(super) fn spaces(&self) -> impl Iterator<Item = SpaceId> {
        self.spaces.keys().copied()
    }
}

/// The space and the contents of a record, where it is that of a key's last change.
fn last_change(key: &[u8], record: &[u8]) -> Option<(SpaceId, LastChange)> {
    if key.first() == Some(&LAST_CHANGE) { space_in(key).zip(proto::decode(record).ok()) } else { None }
}
