//! Turns the group copies into sorted backup entries with expiries; for an incremental backup, only the changes.
//!
//! A shard that was copied whole is compared with the earlier backups. Of a shard that a restore point has recorded, the copy holds only
//! the changes, which are written without reading anything.

use super::cluster_copy::{BackupClusterMetadata, ClusterSnapshot};
use super::group::{KeyExpiryCause, PartialGroupSnapshot};
use super::pacing::SMALL_STEP_BYTES;
use super::spool::{SpoolRunReader, SpooledChanges};
use crate::error::{Error, Result};
use crate::format::inventory::BackupInventory;
use crate::format::manifest::{StoredBackup, merge_chain};
use crate::format::merge::{EntryMerger, PeekableEntries, SortedEntrySource};
use crate::format::parts::{BackupPartReader, BackupPartWriter, FileChecksum};
use crate::format::tree_history::{TreeHistoryFilter, follows_lost_version};
use crate::kinds::{find_space_id, is_bulk_space};
use crate::observer::Observer;
use crate::store::path::BackupPath;
use key_files::backup_entry::{
    BackupEntryOrTombstone, BackupKeyExpiry, Encodable, EntrySortKey, KeyOrSequenceKind, KeyOrSequenceValue,
};
use proto::{GroupKnownSpaces, LeaseId, SpaceId, SpaceLookupStatus};
use service_host::chunks;
use std::borrow::BorrowMut;
use std::collections::{BTreeMap, BTreeSet};
use tokio::task::yield_now;
use trees::layout::{TreeRoot, VersionKey};

/// Yield after this many entries or bytes, so that signals are handled.
const STRIDE: u64 = 1 << 10;
const STRIDE_BYTES: u64 = SMALL_STEP_BYTES as u64;

type Sorted<T> = PeekableEntries<EntryMerger<SpoolRunReader<T>>>;

type Changes<T> = PeekableEntries<SpooledChanges<T>>;

pub(crate) type BackupEntry = BackupEntryOrTombstone<KeyOrSequenceValue>;

/// Which entries of a snapshot are read.
#[derive(Clone, Copy)]
pub(crate) enum EntryFilter<'a> {
    /// Only the spaces that an inventory needs are complete.
    ForInventory,
    /// All, but of the chunk space only the records that the inventory keeps.
    WithBlobRecords(&'a BackupInventory),
    /// All but the chunk space.
    WithoutBlobRecords,
}

/// What [`write_difference`] has written.
pub(crate) struct WrittenEntries {
    /// Of the entries that were read.
    pub(crate) totals: ClusterDataTotals,
    pub(crate) parts: Vec<FileChecksum>,
    /// Entries and tombstones.
    pub(crate) count: u64,
    /// Their size before compression.
    pub(crate) bytes: u64,
}

/// The entries of earlier backups.
type Earlier = PeekableEntries<EntryMerger<BackupPartReader>>;

/// The cluster's key and byte counts.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct ClusterDataTotals {
    pub(crate) keys: u64,
    pub(crate) bytes: u64,
    /// Whether a tree's value has tail records.
    pub(crate) has_long_values: bool,
}

/// A reader of a group's copy.
struct GroupSnapshotReader<'a> {
    time_ms: u64,
    keys: Changes<(u64, Vec<u8>)>,
    stays: Sorted<KeyExpiryCause>,
    sequences: Changes<u64>,
    recorded_shards: &'a BTreeSet<u32>,
    leases: &'a BTreeMap<LeaseId, u64>,
    lost_keys: &'a BTreeSet<EntrySortKey>,
}

/// Iterates over the entries of a cluster snapshot. Only recorded shards have tombstones.
pub(crate) struct ClusterSnapshotEntryIter<'a> {
    groups: Vec<GroupSnapshotReader<'a>>,
    owners: &'a [Option<usize>],
    taken_ms: u64,
    spaces: &'a GroupKnownSpaces,
    filter: EntryFilter<'a>,
    chunk_space: Option<u32>,
    tree_space: Option<u32>,
    tree_history: TreeHistoryFilter,
    /// The position at which the search for the next entry starts.
    at: (KeyOrSequenceKind, u32),
    total: ClusterDataTotals,
}

impl<'a> ClusterSnapshotEntryIter<'a> {
    /// # Errors
    /// If the temporary files cannot be read.
    pub(crate) fn new<G: BorrowMut<PartialGroupSnapshot>>(
        copied: &'a mut ClusterSnapshot<G>,
        filter: EntryFilter<'a>,
    ) -> Result<Self> {
        let chunk_space = find_space_id(&copied.moment.listed, chunks::SPACE);
        let reads_all = !matches!(filter, EntryFilter::ForInventory);
        let tree_space = find_space_id(&copied.moment.listed, trees::SPACE);
        let needed = copied.moment.listed.iter().filter(|space| BackupInventory::needs_space(&space.name));
        let needed = Vec::from_iter(needed.map(|space| space.id));
        let ClusterSnapshot { groups, moment: BackupClusterMetadata { owners, taken_ms, spaces, .. } } =
            copied;
        let groups = groups.iter_mut().map(G::borrow_mut).map(|snapshot| {
            Ok(GroupSnapshotReader {
                time_ms: snapshot.time_ms,
                keys: snapshot.keys.read_changes(|space| reads_all || needed.contains(&space))?,
                stays: snapshot.stays.read_sorted()?,
                sequences: snapshot.sequences.read_changes(|_| true)?,
                recorded_shards: &snapshot.recorded_shards,
                leases: &snapshot.leases,
                lost_keys: &snapshot.lost_keys,
            })
        });
        let groups = groups.collect::<Result<_>>()?;
        Ok(Self {
            groups,
            owners,
            taken_ms: *taken_ms,
            spaces,
            filter,
            chunk_space,
            tree_space,
            tree_history: TreeHistoryFilter::default(),
            at: (KeyOrSequenceKind::Key, 0),
            total: ClusterDataTotals::default(),
        })
    }

    /// Whether the space exists. A removed space may still have keys, since groups free them gradually.
    fn is_space_live(&self, space: u32) -> Result<bool> {
        match self.spaces.standing(SpaceId(space)) {
            SpaceLookupStatus::Live => Ok(true),
            SpaceLookupStatus::Dropped => Ok(false),
            SpaceLookupStatus::Unheard => {
                Err(Error::Failed(format!("there are keys in {}, which no group knows", SpaceId(space))))
            }
        }
    }

    /// The next key of a shard, at the group that served it.
    fn next_key_entry(&mut self, shard: u32) -> Result<Option<BackupEntry>> {
        let Some(owner) = self.owners[shard as usize] else { return Ok(None) };
        let is_recorded = self.groups[owner].recorded_shards.contains(&shard);
        while let Some((place, held)) = next_in_shard(&mut self.groups[owner].keys, shard)? {
            let held = match held {
                _ if self.is_never_stored(&place) => continue,
                Some(held) => self.stored_value(owner, &place, held)?,
                // Its version still hides the older ones.
                None if self.tree_version(&place).is_some()
                    && self.groups[owner].lost_keys.contains(&place) =>
                {
                    self.stored_value(owner, &place, (1, Vec::new()))?
                }
                None => None,
            };
            if (held.is_some() || is_recorded) && self.is_space_live(place.space)? {
                return Ok(Some(BackupEntry { place, held }));
            }
        }
        Ok(None)
    }

    /// Whether a key needs no tombstone either.
    fn is_never_stored(&self, place: &EntrySortKey) -> bool {
        (Some(place.space) == self.chunk_space && matches!(self.filter, EntryFilter::WithoutBlobRecords))
            || self.tree_root(place).is_some_and(|root| root.parse_change(&place.key).is_some())
    }

    fn tree_root<'k>(&self, place: &'k EntrySortKey) -> Option<TreeRoot<'k>> {
        self.tree_space.filter(|space| *space == place.space)?;
        TreeRoot::split(&place.key).map(|(root, _)| root)
    }

    fn tree_version<'k>(&self, place: &'k EntrySortKey) -> Option<VersionKey<'k>> {
        self.tree_root(place)?.parse_version(&place.key)
    }

    /// What a backup holds of the next key; `None` if it leaves the key out.
    fn stored_value(
        &mut self,
        owner: usize,
        place: &EntrySortKey,
        (version, mut value): (u64, Vec<u8>),
    ) -> Result<Option<KeyOrSequenceValue>> {
        if Some(place.space) == self.tree_space {
            if self.tree_history.is_history(&place.key) {
                return Ok(None);
            }
            if follows_lost_version(place, self.groups[owner].lost_keys) {
                // A znode stays without its data, as when the value is given up: its children need it.
                if self.tree_version(place).is_none_or(|version| version.attributes().is_empty()) {
                    return Ok(None);
                }
                value.clear();
            }
        }
        if let EntryFilter::WithBlobRecords(inventory) = self.filter
            && Some(place.space) == self.chunk_space
            && !inventory.keeps_record(&place.key, &value)
        {
            return Ok(None);
        }
        let group = &mut self.groups[owner];
        let time_ms = group.time_ms;
        let stay = match group.stays.seek_and_take(place)? {
            None => Some(BackupKeyExpiry::Forever),
            Some(KeyExpiryCause::At(until_ms)) => {
                Some(BackupKeyExpiry::Until(self.taken_ms.saturating_add(until_ms.saturating_sub(time_ms))))
            }
            // A key whose lease has ended is about to be deleted.
            Some(KeyExpiryCause::WithLease(lease)) => self.lease_ttl_ms(lease).map(BackupKeyExpiry::Lease),
        };
        Ok(stay.map(|stay| KeyOrSequenceValue::Key { value, version, stay }))
    }

    fn add_to_totals(&mut self, BackupEntry { place, held }: &BackupEntry) {
        let Some(KeyOrSequenceValue::Key { value, .. }) = held else { return };
        self.total.has_long_values |=
            self.tree_root(place).is_some_and(|root| root.tail_owner(&place.key).is_some());
        self.total.keys += 1;
        self.total.bytes += (place.key.len() + value.len()) as u64;
    }

    fn next_sequence_entry(&mut self, shard: u32) -> Result<Option<BackupEntry>> {
        let Some(owner) = self.owners[shard as usize] else { return Ok(None) };
        let is_recorded = self.groups[owner].recorded_shards.contains(&shard);
        while let Some((place, last)) = next_in_shard(&mut self.groups[owner].sequences, shard)? {
            if (last.is_some() || is_recorded) && self.is_space_live(place.space)? {
                return Ok(Some(BackupEntry { place, held: last.map(KeyOrSequenceValue::Sequence) }));
            }
        }
        Ok(None)
    }

    fn lease_ttl_ms(&self, lease: LeaseId) -> Option<u64> {
        let owner = self.owners.get(lease.shard().0 as usize)?.as_ref()?;
        self.groups[*owner].leases.get(&lease).copied()
    }
}

/// The next entry of `shard`; skips earlier shards, which another group owns.
fn next_in_shard<T: Encodable>(
    entries: &mut Changes<T>,
    shard: u32,
) -> Result<Option<(EntrySortKey, Option<T>)>> {
    while entries.next_if(|place| place.shard < shard)?.is_some() {}
    entries.next_if(|place| place.shard == shard)
}

impl SortedEntrySource for ClusterSnapshotEntryIter<'_> {
    type Held = KeyOrSequenceValue;

    fn next(&mut self) -> Result<Option<BackupEntryOrTombstone<KeyOrSequenceValue>>> {
        loop {
            let (kind, shard) = self.at;
            if shard as usize >= self.owners.len() {
                if kind == KeyOrSequenceKind::Sequence {
                    return Ok(None);
                }
                self.at = (KeyOrSequenceKind::Sequence, 0);
                continue;
            }
            let next = match kind {
                KeyOrSequenceKind::Key => self.next_key_entry(shard)?,
                KeyOrSequenceKind::Sequence => self.next_sequence_entry(shard)?,
            };
            if next.is_some() {
                return Ok(next);
            }
            self.at.1 += 1;
        }
    }
}

/// The snapshot's blobs, its incomplete trees and its sealed signing key.
pub(crate) async fn take_inventory(
    copied: &mut ClusterSnapshot,
    observer: &dyn Observer,
) -> Result<BackupInventory> {
    let spaces = copied.moment.listed.clone();
    if !spaces.iter().any(|it| {
        it.name == access::SIGNING_SPACE || it.name == trees::SPACE || is_bulk_space(&spaces, &it.name)
    }) {
        return Ok(BackupInventory::default());
    }
    BackupInventory::read(
        &spaces,
        ClusterSnapshotEntryIter::new(copied, EntryFilter::ForInventory)?,
        observer,
        |_, _, _| (),
    )
    .await
}

/// Writes to `folder` the entries that the `earlier` backups (latest first) lack, and tombstones. `progress` periodically
/// receives the bytes written since its last call.
///
/// # Errors
/// If a read or write fails.
pub(crate) async fn write_entries_and_tombstones(
    (copied, inventory): (&mut ClusterSnapshot, &BackupInventory),
    earlier: &[StoredBackup],
    folder: &BackupPath,
    progress: impl AsyncFnMut(u64),
) -> Result<(ClusterDataTotals, Vec<FileChecksum>)> {
    let now = ClusterSnapshotEntryIter::new(copied, EntryFilter::WithBlobRecords(inventory))?;
    let written = write_difference((now, Vec::new()), earlier, &|_| true, folder, progress).await?;
    Ok((written.totals, written.parts))
}

/// Writes the entries of `now` and the sorted `blob_records`, unless `earlier` has them. An earlier entry that is not among them gets a
/// tombstone if it `is_replaced`, and stays otherwise.
pub(crate) async fn write_difference(
    (mut now, blob_records): (ClusterSnapshotEntryIter<'_>, Vec<BackupEntry>),
    earlier: &[StoredBackup],
    is_replaced: &dyn Fn(&EntrySortKey) -> bool,
    folder: &BackupPath,
    mut progress: impl AsyncFnMut(u64),
) -> Result<WrittenEntries> {
    let (mut earlier, mut parts) =
        (PeekableEntries::new(merge_chain(earlier)?)?, BackupPartWriter::new(folder));
    let (mut blob_records, mut next) = (blob_records.into_iter().peekable(), now.next()?);
    let (mut read, mut count, mut reported_bytes, mut written) = (0_u64, 0, 0, 0);
    loop {
        let entry =
            match blob_records.next_if(|record| next.as_ref().is_none_or(|next| record.place < next.place)) {
                Some(record) => Some(record),
                None => std::mem::replace(&mut next, now.next()?),
            };
        let place = entry.as_ref().map(|entry| &entry.place);
        count += write_tombstones_before(&mut earlier, place, is_replaced, &mut parts).await?;
        let Some(entry) = entry else { break };
        let before = earlier.seek_and_take(&entry.place)?;
        let is_known =
            before.is_some_and(|before| entry.held.as_ref().is_some_and(|held| held.is_unchanged(&before)));
        if !is_known {
            parts.append_entry(&entry)?;
            count += 1;
        }
        now.add_to_totals(&entry);
        read += 1;
        if read.is_multiple_of(STRIDE) || now.total.bytes >= reported_bytes + STRIDE_BYTES {
            reported_bytes = now.total.bytes;
            progress(parts.bytes - std::mem::replace(&mut written, parts.bytes)).await;
            yield_now().await;
        }
    }
    let bytes = parts.bytes;
    Ok(WrittenEntries { totals: now.total, parts: parts.finish_files()?, count, bytes })
}

/// Writes tombstones for the replaced entries before `place` (all, if `None`), and returns their number.
async fn write_tombstones_before(
    earlier: &mut Earlier,
    place: Option<&EntrySortKey>,
    is_replaced: &dyn Fn(&EntrySortKey) -> bool,
    parts: &mut BackupPartWriter,
) -> Result<u64> {
    let (mut read, mut count) = (0_u64, 0);
    while let Some((gone, _)) = earlier.next_if(|next| place.is_none_or(|place| next < place))? {
        if is_replaced(&gone) {
            parts.append_entry(&BackupEntry { place: gone, held: None })?;
            count += 1;
        }
        read += 1;
        if read.is_multiple_of(STRIDE) {
            yield_now().await;
        }
    }
    Ok(count)
}
