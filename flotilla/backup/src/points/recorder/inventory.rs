//! The inventory of a cluster, kept up to date from its changes: which blobs a point has, and which of them are new.
//!
//! It follows the rules of [`BackupInventory`](crate::format::inventory::BackupInventory). Memory grows by some 600 bytes for each blob,
//! and not with other keys. Applying a change twice is harmless, so a point that has failed needs no undoing.

use crate::backup::assembly::BackupEntry;
use crate::error::Result;
use crate::format::inventory::InventoryKey;
use crate::format::merge::SortedEntrySource;
use crate::observer::Observer;
use common::btree::CollectBTree;
use common::sort::SortIndirect;
use key_files::backup_entry::{EntrySortKey, KeyOrSequenceValue};
use kvserver::service::SpaceJson;
use service_host::chunks::{Blob, BlobId};
use std::collections::{BTreeMap, BTreeSet};
use tokio::task::coop::consume_budget;

/// See the module.
#[derive(Default)]
pub(super) struct IncrementalInventory {
    keys: BTreeMap<EntrySortKey, InventoryKey>,
    /// The spaces in which those may be.
    pub(super) spaces: BTreeSet<proto::SpaceId>,
    blobs: BTreeMap<BlobId, TrackedBlob>,
    /// The blobs whose keys have changed since the last point.
    pub(super) changed_blobs: BTreeSet<BlobId>,
    /// While there are any, points have all recorded blobs.
    unreadable_owners: i64,
    /// Whether there were any when changes were last applied.
    includes_recorded: bool,
    /// The number and size of the last point's blobs.
    stored_totals: (u64, u64),
    pub(super) incomplete_trees: BTreeSet<String>,
    pub(super) sealed_signing_key: Option<String>,
}

#[derive(Default)]
struct TrackedBlob {
    length: u64,
    /// The keys that own it, and those that list it as garbage.
    owners: i64,
    releases: i64,
    /// Its entry in the chunk space; a tombstone once that is deleted.
    record: Option<Box<BackupEntry>>,
    /// Its length in the last point, if that has it.
    stored_length: Option<u64>,
}

impl TrackedBlob {
    fn has_record(&self) -> bool {
        self.record.as_ref().is_some_and(|record| record.held.is_some())
    }

    fn is_included(&self, includes_recorded: bool) -> bool {
        self.owners > 0 || (includes_recorded && self.releases == 0 && self.has_record())
    }
}

impl IncrementalInventory {
    /// Forgets the keys of shards that were copied again, and of dropped spaces.
    pub(super) fn remove_keys(&mut self, is_replaced: &dyn Fn(&EntrySortKey) -> bool) {
        let mut keys = std::mem::take(&mut self.keys);
        keys.extract_if(.., |place, _| is_replaced(place)).for_each(|(_, key)| self.count_key(&key, None));
        self.keys = keys;
    }

    /// Applies changed entries and tombstones, which are in these `spaces`.
    pub(super) async fn apply_changes(
        &mut self,
        spaces: &[SpaceJson],
        mut changes: impl SortedEntrySource<Held = KeyOrSequenceValue>,
        observer: &dyn Observer,
    ) -> Result<()> {
        let names: BTreeMap<u32, &str> =
            spaces.iter().map(|space| (space.id, space.name.as_str())).collect_map();
        while let Some(entry) = changes.next()? {
            consume_budget().await;
            if let Some(old) = self.keys.remove(&entry.place) {
                self.count_key(&old, None);
            }
            if let (Some(space), Some(KeyOrSequenceValue::Key { value, .. })) =
                (names.get(&entry.place.space), &entry.held)
                && let Some(new) = InventoryKey::classify(space, &entry.place.key, value)
            {
                self.count_key(&new, Some(&entry));
                self.keys.insert(entry.place, new);
            }
        }
        if self.includes_recorded != (self.unreadable_owners > 0) {
            self.includes_recorded = !self.includes_recorded;
            self.changed_blobs.extend(self.blobs.keys());
            if self.includes_recorded {
                observer
                    .warn("all blobs are included, because this build cannot read a key that may own some");
            }
        }
        Ok(())
    }

    /// Whether the next point has this blob.
    pub(super) fn includes(&self, id: BlobId) -> bool {
        self.blobs.get(&id).is_some_and(|blob| blob.is_included(self.includes_recorded))
    }

    /// The blob `id`, which the next point must have.
    pub(super) fn blob(&self, id: BlobId) -> Blob {
        Blob { id, length: self.blobs[&id].length }
    }

    /// The length of each blob that the next point has and the last one lacks.
    pub(super) fn new_blobs(&self) -> BTreeMap<BlobId, u64> {
        let new = self.changes().filter(|(id, blob)| blob.stored_length.is_none() && self.includes(*id));
        new.map(|(id, blob)| (id, blob.length)).collect_map()
    }

    /// The next point's entries in the chunk space, in order. A record comes and goes with its owners, even if it has not changed itself.
    pub(super) fn changed_records(&self) -> Vec<BackupEntry> {
        let mut records = Vec::from_iter(self.changes().filter_map(|(id, blob)| {
            let record = blob.record.as_ref()?;
            let held = record.held.clone().filter(|_| self.includes(id));
            (held.is_some() || blob.stored_length.is_some())
                .then(|| BackupEntry { place: record.place.clone(), held })
        }));
        records.sort_indirect_by(|one, other| one.place.cmp(&other.place));
        records
    }

    /// The size of the next point's blobs; `None` without any.
    pub(super) fn file_bytes(&self) -> Option<u64> {
        let (count, bytes) = self.totals();
        (count > 0).then_some(bytes)
    }

    /// The next point has been committed.
    pub(super) fn mark_recorded(&mut self) {
        self.stored_totals = self.totals();
        for id in std::mem::take(&mut self.changed_blobs) {
            let blob = self.blobs.get_mut(&id).expect("a changed blob is tracked");
            blob.stored_length = blob.is_included(self.includes_recorded).then_some(blob.length);
            if blob.owners == 0 && blob.releases == 0 && !blob.has_record() {
                self.blobs.remove(&id);
            }
        }
    }

    fn changes(&self) -> impl Iterator<Item = (BlobId, &TrackedBlob)> {
        self.changed_blobs.iter().map(|id| (*id, &self.blobs[id]))
    }

    fn totals(&self) -> (u64, u64) {
        let (mut count, mut bytes) = self.stored_totals;
        for (id, blob) in self.changes() {
            if let Some(length) = blob.stored_length {
                (count, bytes) = (count - 1, bytes.saturating_sub(length));
            }
            if self.includes(id) {
                (count, bytes) = (count + 1, bytes.saturating_add(blob.length));
            }
        }
        (count, bytes)
    }

    /// Counts a key that has this entry, or takes back one that is gone.
    fn count_key(&mut self, key: &InventoryKey, entry: Option<&BackupEntry>) {
        let step: i64 = if entry.is_some() { 1 } else { -1 };
        match key {
            InventoryKey::Owner { blobs, unreadable } => {
                self.unreadable_owners += step * i64::from(unreadable.is_some());
                blobs.iter().for_each(|blob| self.change_blob(*blob).owners += step);
            }
            InventoryKey::Garbage(blobs) => {
                blobs.iter().for_each(|blob| self.change_blob(*blob).releases += step)
            }
            InventoryKey::BlobRecord(blob) => {
                let record = &mut self.change_blob(*blob).record;
                let tombstone = record.take().map(|old| BackupEntry { place: old.place, held: None });
                *record = entry.cloned().or(tombstone).map(Box::new);
            }
            InventoryKey::IncompleteTree(name) if entry.is_some() => {
                self.incomplete_trees.insert(name.clone());
            }
            InventoryKey::IncompleteTree(name) => drop(self.incomplete_trees.remove(name)),
            InventoryKey::SealedSigningKey(sealed) => self.sealed_signing_key = entry.map(|_| sealed.clone()),
        }
    }

    fn change_blob(&mut self, blob: Blob) -> &mut TrackedBlob {
        self.changed_blobs.insert(blob.id);
        let tracked = self.blobs.entry(blob.id).or_default();
        // An owner knows the length best.
        if tracked.owners == 0 {
            tracked.length = blob.length;
        }
        tracked
    }
}
