//! A backup copy that stays open from one restore point to the next.
//!
//! Its loader forgets the records that it has stored, so each change must make sense alone. A key comes with its expiry, whichever of
//! the two changed. A new version in a tree comes with the removal of the one that it replaces, because backups have no history. All
//! that is looked up when a change is emitted, so a write pays only for marking its position.

use super::{CopyPositionInShard, IncrementalCopyState, is_kept_from_backups};
use crate::chunk::{ChunkWriter, MachineStateRecord};
use crate::index::IndexEntry;
use crate::records::{
    ALIVE, COPIED_USAGE, COUNTER, EXPIRY, SEQUENCE, TREE_STATE, parse_space_key, space_record_key,
};
use crate::shard::Shard;
use proto::{Revision, ShardId, SpaceId, Version};
use std::borrow::Cow;
use std::collections::BTreeMap;
use std::ops::Bound;
use trees::layout::TreeRoot;

impl IncrementalCopyState {
    /// See the [module](self).
    pub(crate) fn for_continuous_backup() -> Self {
        Self { is_continuous: true, ..Self::for_backup() }
    }

    /// Whether this is a system record that the loader never reads, such as those of transactions and of the audit.
    pub(super) fn ignores_record(&self, part: &CopyPositionInShard<'_>) -> bool {
        let CopyPositionInShard::Key(space, key) = part else { return false };
        self.is_continuous
            && *space == SpaceId::SYSTEM
            && !matches!(key.first().copied(), Some(ALIVE | COUNTER | EXPIRY | SEQUENCE | TREE_STATE))
    }

    /// Emits a dirty record with those that belong to it; returns whether it fit. The latter are short, and may exceed the chunk's size.
    pub(super) fn emit_self_contained_change(
        &mut self,
        (id, shard): (ShardId, &Shard),
        changed: (SpaceId, &[u8]),
        piece: &mut ChunkWriter<'_>,
    ) -> bool {
        let expiring = changed
            .1
            .strip_prefix(&[EXPIRY])
            .filter(|_| changed.0 == SpaceId::SYSTEM)
            .and_then(parse_space_key);
        let (space, key) = expiring.unwrap_or(changed);
        let entry =
            shard.keys_in_space(space).and_then(|keys| keys.get(key)).filter(|_| !is_kept_from_backups(key));
        if !piece.has_capacity(key.len() + entry.map_or(0, |entry| entry.value.len())) {
            return false;
        }
        match entry {
            Some(entry) => {
                piece.push_entry((id, space, key), entry);
                self.emit_replaced_version((id, shard), (space, key), piece);
            }
            None => piece.push_key(space, &MachineStateRecord::KeyAbsent { shard: id, key }),
        }
        if expiring.is_some() {
            self.mark_clean(id, &CopyPositionInShard::Key(space, Cow::Owned(key.to_vec())));
        }
        if expiring.is_some() || (space != SpaceId::SYSTEM && shard.derived.has_expiring_keys()) {
            self.emit_expiry((id, shard), space_record_key(EXPIRY, space, key), piece);
        }
        true
    }

    /// Emits the keys and bytes of each space of a shard, which the loader cannot derive from changes.
    pub(super) fn emit_usage(id: ShardId, shard: &Shard, piece: &mut ChunkWriter<'_>) {
        let spaces =
            shard.key_maps_from_space(SpaceId::DEFAULT).filter(|(space, _)| *space != SpaceId::SYSTEM);
        let usage: Vec<(SpaceId, u64, u64)> =
            spaces.map(|(space, keys)| (space, keys.usage().keys, keys.usage().bytes)).collect();
        let (value, version, created, modified) =
            (proto::encode(&usage), Version(1), Revision(0), Revision(0));
        let record = MachineStateRecord::Key {
            shard: id,
            key: &[COPIED_USAGE],
            value: &value,
            version,
            created,
            modified,
        };
        piece.push_key(SpaceId::SYSTEM, &record);
    }

    fn emit_expiry(&mut self, (id, shard): (ShardId, &Shard), record: Vec<u8>, piece: &mut ChunkWriter<'_>) {
        match shard.keys_in_space(SpaceId::SYSTEM).and_then(|keys| keys.get(&record)) {
            Some(entry) => piece.push_entry((id, SpaceId::SYSTEM, &record[..]), entry),
            None if self.is_key_dirty(id, SpaceId::SYSTEM, &record) => {
                piece.push_key(SpaceId::SYSTEM, &MachineStateRecord::KeyAbsent { shard: id, key: &record });
            }
            None => return,
        }
        self.mark_clean(id, &CopyPositionInShard::Key(SpaceId::SYSTEM, Cow::Owned(record)));
    }

    /// If `record` is a version in a tree, reports the version before it and its tails as absent. One that is dirty follows anyway, and
    /// the loader then sees that it is history.
    fn emit_replaced_version(
        &self,
        (id, shard): (ShardId, &Shard),
        (space, record): (SpaceId, &[u8]),
        piece: &mut ChunkWriter<'_>,
    ) {
        let Some((root, _)) = TreeRoot::split(record) else { return };
        let (Some(version), Some(keys)) = (root.parse_version(record), shard.keys_in_space(space)) else {
            return;
        };
        // A plain key may look like a version.
        if shard.system_record(&space_record_key(TREE_STATE, space, root.key())).is_none() {
            return;
        }
        let mut replaced = None;
        for IndexEntry { key, .. } in keys.keys_from(Bound::Excluded(record)) {
            let owner = root.tail_owner(key).unwrap_or(key);
            if owner == record {
                continue;
            }
            let is_sibling = root.parse_version(owner).is_some_and(|older| older.key() == version.key());
            if !is_sibling || *replaced.get_or_insert(owner) != owner || self.is_key_dirty(id, space, owner) {
                return;
            }
            piece.push_key(space, &MachineStateRecord::KeyAbsent { shard: id, key });
        }
    }

    fn is_key_dirty(&self, id: ShardId, space: SpaceId, key: &[u8]) -> bool {
        let dirty: Option<&BTreeMap<CopyPositionInShard<'_>, bool>> = self.dirty.get(&id);
        dirty.is_some_and(|dirty| dirty.contains_key(&CopyPositionInShard::Key(space, Cow::Borrowed(key))))
    }
}
