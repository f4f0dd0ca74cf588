//! Indexes over a shard's [system records](super::records), updated as the records change: locked keys, timers, and the
//! spaces that the records refer to.

use super::allocation::{block_bytes, btree_bytes};
use super::locks::TransactionLockTable;
use super::records::{
    CrossShardWork, DueExpiration, EXPIRY, LAST_CHANGE, ScheduledAction, TREE_STATE, USER_DELETION,
    scheduled_action, space_freeing_record,
};
use super::value::INLINE_BYTES_MAX;
use proto::request::LastWriterRecord;
use proto::{Revision, SpaceId};
use std::collections::{BTreeMap, BTreeSet};
use trees::TreeState;

/// See the [module](self).
#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct SystemRecordIndex {
    pub(super) locks: TransactionLockTable,
    /// Expirations that the shard applies itself, by time.
    due_expirations: BTreeSet<(u64, DueExpiration)>,
    /// Cross-shard work for the leader, by the time it becomes due.
    pending_work: BTreeSet<(u64, CrossShardWork)>,
    /// The number of records per space; no entry is zero.
    spaces: BTreeMap<SpaceId, u64>,
    /// The number of keys with a TTL or a lease.
    expiring_keys: u64,
    /// Whether the record [`USER_DELETION`] exists.
    pub(super) has_user_deletion: bool,
    /// The number of last-change records per space; no entry is zero.
    last_changes: BTreeMap<SpaceId, u64>,
    /// The keys of the last-change records of deletions, oldest first.
    deletions: BTreeSet<(Revision, Box<[u8]>)>,
    /// The sum of the trees' [`TreeState::deletion_bytes`]. No records can make it overflow.
    pub(super) tree_deletion_bytes: u128,
    /// What `due_expirations` has allocated.
    pub(super) timer_bytes: usize,
    /// What the records' values and the keys in `deletions` have allocated.
    record_bytes: usize,
}

impl SystemRecordIndex {
    /// Indexes a new record.
    pub(super) fn add_record(&mut self, key: &[u8], record: &[u8]) {
        self.locks.add_record_locks(key, record);
        match scheduled_action(key, record) {
            Some((at_ms, ScheduledAction::Due(due))) => {
                self.timer_bytes += timer_bytes(&due);
                self.due_expirations.insert((at_ms, due));
            }
            Some((at_ms, ScheduledAction::Open(open))) => drop(self.pending_work.insert((at_ms, open))),
            None => {}
        }
        if let Some(space) = space_freeing_record(key) {
            *self.spaces.entry(space).or_default() += 1;
        }
        self.record_bytes += value_bytes(record);
        self.tree_deletion_bytes += tree_deletion_bytes(key, record);
        self.has_user_deletion |= key == [USER_DELETION];
        self.expiring_keys += u64::from(key.first() == Some(&EXPIRY));
        if let Some((space, change)) = decode_last_change(key, record) {
            *self.last_changes.entry(space).or_default() += 1;
            if change.version.is_none() {
                self.record_bytes += block_bytes(key.len());
                self.deletions.insert((change.revision, key.into()));
            }
        }
    }

    /// Removes a record from the indexes.
    pub(super) fn remove_record(&mut self, key: &[u8], record: &[u8]) {
        self.locks.release_record_locks(key, record);
        match scheduled_action(key, record) {
            Some((at_ms, ScheduledAction::Due(due))) => {
                self.timer_bytes -= timer_bytes(&due);
                self.due_expirations.remove(&(at_ms, due));
            }
            Some((at_ms, ScheduledAction::Open(open))) => drop(self.pending_work.remove(&(at_ms, open))),
            None => {}
        }
        if let Some(space) = space_freeing_record(key)
            && let Some(count) = self.spaces.get_mut(&space)
        {
            *count -= 1;
            if *count == 0 {
                self.spaces.remove(&space);
            }
        }
        self.record_bytes -= value_bytes(record);
        self.tree_deletion_bytes -= tree_deletion_bytes(key, record);
        self.has_user_deletion &= key != [USER_DELETION];
        self.expiring_keys -= u64::from(key.first() == Some(&EXPIRY));
        if let Some((space, change)) = decode_last_change(key, record) {
            self.last_changes.entry(space).and_modify(|count| *count -= 1);
            self.last_changes.retain(|_, count| *count > 0);
            if change.version.is_none() {
                self.record_bytes -= block_bytes(key.len());
                self.deletions.remove(&(change.revision, key.into()));
            }
        }
    }

    /// With the records' values.
    pub(super) fn allocated_bytes(&self) -> usize {
        self.timer_bytes
            + self.locks.allocated_bytes()
            + self.record_bytes
            + btree_bytes::<(u64, CrossShardWork)>(self.pending_work.len())
            + btree_bytes::<(Revision, Box<[u8]>)>(self.deletions.len())
    }

    /// Whether any key of `space` has a record of its last change.
    pub(super) fn has_last_changes(&self, space: SpaceId) -> bool {
        self.last_changes.contains_key(&space)
    }

    /// The key of the oldest deletion record, if there are more than `most`.
    pub(super) fn oldest_excess_deletion(&self, most: usize) -> Option<Box<[u8]>> {
        self.deletions.first().filter(|_| self.deletions.len() > most).map(|(_, key)| key.clone())
    }

    /// Whether any key has a TTL or a lease.
    pub(super) fn has_expiring_keys(&self) -> bool {
        self.expiring_keys > 0
    }

    /// Whether any expiration is scheduled.
    pub(super) fn has_timers(&self) -> bool {
        !self.due_expirations.is_empty()
    }

    /// The expirations due at `now_ms`, earliest first.
    pub(super) fn due_expirations(&self, now_ms: u64) -> impl Iterator<Item = &DueExpiration> {
        self.due_expirations.iter().take_while(move |(at_ms, _)| *at_ms <= now_ms).map(|(_, due)| due)
    }

    /// The leader's work that is due at `now_ms`. So that a blocked item cannot starve the rest, `draw` (0 to 1) picks the
    /// start; each item is equally likely to be first, even among equal times.
    pub(super) fn due_cross_shard_work(
        &self,
        now_ms: u64,
        draw: f64,
    ) -> impl Iterator<Item = CrossShardWork> {
        let by_now =
            || self.pending_work.iter().take_while(move |(at_ms, _)| *at_ms <= now_ms).map(|(_, open)| *open);
        let before = (by_now().count() as f64 * draw).round() as usize;
        by_now().skip(before).chain(by_now().take(before))
    }

    /// The spaces that the records refer to.
    pub(super) fn referenced_spaces(&self) -> impl Iterator<Item = SpaceId> {
        self.spaces.keys().copied()
    }
}

/// Decodes a last-change record and its space; `None` for other records.
fn decode_last_change(key: &[u8], record: &[u8]) -> Option<(SpaceId, LastWriterRecord)> {
    if key.first() == Some(&LAST_CHANGE) {
        space_freeing_record(key).zip(proto::decode(record).ok())
    } else {
        None
    }
}

/// Timers are mostly added in order, which leaves the nodes of their B-tree half full.
fn timer_bytes(due: &DueExpiration) -> usize {
    let key_bytes = match due {
        DueExpiration::Key(_, key) | DueExpiration::TreeTimer(_, key) => key.len(),
        DueExpiration::Lease(_) | DueExpiration::AbortedTransaction(_) => 0,
    };
    2 * size_of::<(u64, DueExpiration)>() + block_bytes(key_bytes)
}

fn value_bytes(record: &[u8]) -> usize {
    if record.len() > INLINE_BYTES_MAX { block_bytes(record.len()) } else { 0 }
}

fn tree_deletion_bytes(key: &[u8], record: &[u8]) -> u128 {
    let state = (key.first() == Some(&TREE_STATE)).then(|| TreeState::decode(record)).flatten();
    state.map_or(0, |state| state.deletion_bytes.into())
}
