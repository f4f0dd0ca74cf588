//! Turns the group copies into sorted backup entries with expiries; for an incremental backup, only the changes.

use super::cluster_copy::{BackupClusterMetadata, ClusterSnapshot};
use super::group::KeyExpiryCause;
use super::pacing::SMALL_STEP_BYTES;
use super::spool::SpoolRunReader;
use crate::error::Error;
use crate::format::inventory::BackupInventory;
use crate::format::manifest::{StoredBackup, merge_chain};
use crate::format::merge::{EntryMerger, PeekableEntries, SortedEntrySource};
use crate::format::parts::{BackupPartReader, BackupPartWriter, PartChecksum};
use crate::format::tree_history::TreeHistoryFilter;
use crate::kinds::{find_space_id, is_bulk_space};
use crate::observer::Observer;
use crate::store::path::BackupPath;
use key_files::backup_entry::{
    BackupEntryOrTombstone, BackupKeyExpiry, Encodable, EntrySortKey, KeyOrSequenceKind, KeyOrSequenceValue,
};
use proto::{GroupKnownSpaces, LeaseId, SpaceId, SpaceLookupStatus};
use service_host::chunks;
use std::collections::BTreeMap;
use tokio::task::yield_now;

/// Yield after this many entries or bytes, so that signals are handled.
const STRIDE: u64 = 1 << 10;
const STRIDE_BYTES: u64 = SMALL_STEP_BYTES as u64;

type Sorted<T> = PeekableEntries<EntryMerger<SpoolRunReader<T>>>;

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
    keys: Sorted<(u64, Vec<u8>)>,
    stays: Sorted<KeyExpiryCause>,
    sequences: Sorted<u64>,
    leases: &'a BTreeMap<LeaseId, u64>,
}

/// Iterates over the entries of a cluster snapshot.
struct ClusterSnapshotEntryIter<'a> {
    groups: Vec<GroupSnapshotReader<'a>>,
    owners: &'a [Option<usize>],
    taken_ms: u64,
    spaces: &'a GroupKnownSpaces,
    /// The id of the chunk space, and what decides which of its keys are included; `None` includes all.
    blob_records: Option<(u32, &'a BackupInventory)>,
    tree_space: Option<u32>,
    tree_history: TreeHistoryFilter,
    /// The position at which the search for the next entry starts.
    at: (KeyOrSequenceKind, usize),
    total: ClusterDataTotals,
}

impl<'a> ClusterSnapshotEntryIter<'a> {
    /// Without an `inventory`, only the spaces that one needs are complete.
    ///
    /// # Errors
    /// If the temporary files cannot be read.
    fn new(copied: &'a mut ClusterSnapshot, inventory: Option<&'a BackupInventory>) -> Result<Self, Error> {
        let blob_records = find_space_id(&copied.moment.listed, chunks::SPACE).zip(inventory);
        let tree_space = find_space_id(&copied.moment.listed, trees::SPACE);
        let needed = copied.moment.listed.iter().filter(|space| BackupInventory::needs_space(&space.name));
        let needed = Vec::from_iter(needed.map(|space| space.id));
        let ClusterSnapshot { groups, moment: BackupClusterMetadata { owners, taken_ms, spaces, .. } } =
            copied;
        let groups = groups.iter_mut().map(|snapshot| {
            Ok(GroupSnapshotReader {
                time_ms: snapshot.time_ms,
                keys: snapshot.keys.read_spaces(|space| inventory.is_some() || needed.contains(&space))?,
                stays: snapshot.stays.read_sorted()?,
                sequences: snapshot.sequences.read_sorted()?,
                leases: &snapshot.leases,
            })
        });
        let groups = groups.collect::<Result<_, Error>>()?;
        Ok(Self {
            groups,
            owners,
            taken_ms: *taken_ms,
            spaces,
            blob_records,
            tree_space,
            tree_history: TreeHistoryFilter::default(),
            at: (KeyOrSequenceKind::Key, 0),
            total: ClusterDataTotals::default(),
        })
    }

    /// Whether the space exists. A removed space may still have keys, since groups free them gradually.
    fn is_space_live(&self, space: u32) -> Result<bool, Error> {
        match self.spaces.standing(SpaceId(space)) {
            SpaceLookupStatus::Live => Ok(true),
            SpaceLookupStatus::Dropped => Ok(false),
            SpaceLookupStatus::Unheard => {
                let why = format!("there are keys in {}, which no group knows", SpaceId(space));
                Err(Error::Failed(why))
            }
        }
    }

    /// The next key of a shard, at the group that served it.
    fn next_key_entry(
        &mut self,
        shard: u32,
    ) -> Result<Option<BackupEntryOrTombstone<KeyOrSequenceValue>>, Error> {
        let Some(owner) = self.owners[shard as usize] else { return Ok(None) };
        while let Some((place, (version, value))) = next_in_shard(&mut self.groups[owner].keys, shard)? {
            if Some(place.space) == self.tree_space && self.tree_history.is_history(&place.key) {
                continue;
            }
            let group = &mut self.groups[owner];
            let time_ms = group.time_ms;
            let stay = match group.stays.seek_and_take(&place)? {
                None => Some(BackupKeyExpiry::Forever),
                Some(KeyExpiryCause::At(until_ms)) => Some(BackupKeyExpiry::Until(
                    self.taken_ms.saturating_add(until_ms.saturating_sub(time_ms)),
                )),
                Some(KeyExpiryCause::WithLease(lease)) => {
                    self.lease_ttl_ms(lease).map(BackupKeyExpiry::Lease)
                }
            };
            // A key whose lease has ended is about to be deleted.
            if let (true, Some(stay)) = (self.is_space_live(place.space)?, stay) {
                if let Some((space, inventory)) = self.blob_records
                    && place.space == space
                    && !inventory.keeps_record(&place.key, &value)
                {
                    continue;
                }
                self.total.has_long_values |= Some(place.space) == self.tree_space
                    && trees::layout::TreeRoot::split(&place.key)
                        .is_some_and(|(root, _)| root.tail_owner(&place.key).is_some());
                self.total.keys += 1;
                self.total.bytes += (place.key.len() + value.len()) as u64;
                return Ok(Some(BackupEntryOrTombstone {
                    place,
                    held: Some(KeyOrSequenceValue::Key { value, version, stay }),
                }));
            }
        }
        Ok(None)
    }

    fn next_sequence_entry(
        &mut self,
        shard: u32,
    ) -> Result<Option<BackupEntryOrTombstone<KeyOrSequenceValue>>, Error> {
        let Some(owner) = self.owners[shard as usize] else { return Ok(None) };
        while let Some((place, last)) = next_in_shard(&mut self.groups[owner].sequences, shard)? {
            if self.is_space_live(place.space)? {
                return Ok(Some(BackupEntryOrTombstone {
                    place,
                    held: Some(KeyOrSequenceValue::Sequence(last)),
                }));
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
    entries: &mut Sorted<T>,
    shard: u32,
) -> Result<Option<(EntrySortKey, T)>, Error> {
    while entries.next_if(|place| place.shard < shard)?.is_some() {}
    entries.next_if(|place| place.shard == shard)
}

impl SortedEntrySource for ClusterSnapshotEntryIter<'_> {
    type Held = KeyOrSequenceValue;

    fn next(&mut self) -> Result<Option<BackupEntryOrTombstone<KeyOrSequenceValue>>, Error> {
        loop {
            let (kind, at) = self.at;
            let Ok(shard) = u32::try_from(at) else { return Ok(None) };
            if at >= self.owners.len() {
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
) -> Result<BackupInventory, Error> {
    let spaces = copied.moment.listed.clone();
    if !spaces.iter().any(|it| {
        it.name == access::SIGNING_SPACE || it.name == trees::SPACE || is_bulk_space(&spaces, &it.name)
    }) {
        return Ok(BackupInventory::default());
    }
    BackupInventory::read(&spaces, ClusterSnapshotEntryIter::new(copied, None)?, observer, |_, _, _| ()).await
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
    mut progress: impl AsyncFnMut(u64),
) -> Result<(ClusterDataTotals, Vec<PartChecksum>), Error> {
    let (mut now, mut parts) =
        (ClusterSnapshotEntryIter::new(copied, Some(inventory))?, BackupPartWriter::new(folder));
    let mut earlier = PeekableEntries::new(merge_chain(earlier)?)?;
    let (mut count, mut reported_bytes, mut written) = (0_u64, 0, 0);
    loop {
        let entry = now.next()?;
        let before =
            write_tombstones_before(&mut earlier, entry.as_ref().map(|entry| &entry.place), &mut parts)
                .await?;
        let Some(entry) = entry else { return Ok((now.total, parts.finish_parts()?)) };
        let is_known =
            before.is_some_and(|before| entry.held.as_ref().is_some_and(|held| held.is_unchanged(&before)));
        if !is_known {
            parts.append_entry(&entry)?;
        }
        count += 1;
        if count.is_multiple_of(STRIDE) || now.total.bytes >= reported_bytes + STRIDE_BYTES {
            reported_bytes = now.total.bytes;
            progress(
                parts.uncompressed_bytes() - std::mem::replace(&mut written, parts.uncompressed_bytes()),
            )
            .await;
            yield_now().await;
        }
    }
}

/// Writes tombstones for earlier entries before `place` (all, if `None`) and returns the earlier value at `place`.
async fn write_tombstones_before(
    earlier: &mut Earlier,
    place: Option<&EntrySortKey>,
    parts: &mut BackupPartWriter,
) -> Result<Option<KeyOrSequenceValue>, Error> {
    let mut count = 0_u64;
    while let Some((gone, _)) = earlier.next_if(|next| place.is_none_or(|place| next < place))? {
        parts.append_entry(&BackupEntryOrTombstone { place: gone, held: None })?;
        count += 1;
        if count.is_multiple_of(STRIDE) {
            yield_now().await;
        }
    }
    match place {
        Some(place) => earlier.seek_and_take(place),
        None => Ok(None),
    }
}
