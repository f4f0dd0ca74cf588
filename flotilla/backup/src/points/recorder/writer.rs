//! Writes a snapshot of open copies as a point on top of the last one.
//!
//! Nothing is forgotten until a point is committed. So the attempt after a failure writes the same changes and the later ones, on the
//! same base, and it does not matter whether the failed commit has taken effect.

use super::inventory::IncrementalInventory;
use super::lost_chunks::LostChunkProber;
use super::options::RecordedPoint;
use crate::backup::assembly::{
    ClusterDataTotals, ClusterSnapshotEntryIter, EntryFilter, WrittenEntries, write_difference,
};
use crate::backup::cluster_copy::{BackupClusterMetadata, ClusterSnapshot};
use crate::backup::files::{ChunkSource, copy_chunks};
use crate::backup::group::PartialGroupSnapshot;
use crate::backup::pacing::BackupPacer;
use crate::backup::snapshot::{commit_contents, find_damage};
use crate::error::Result;
use crate::format::damage::{BackupDamage, ChunkSet};
use crate::format::draft::PartialBackupGuard;
use crate::format::manifest::{BackupManifest, StoredBackup};
use crate::format::parts::FileChecksum;
use crate::format::stored_files::{StoredFiles, read_inventory};
use crate::observer::{Observer, Stage, report_liveness};
use crate::report::BackupReport;
use crate::store::path::BackupPath;
use key_files::backup_entry::EntrySortKey;
use proto::{GroupKnownSpaces, ShardId, SpaceId, SpaceLookupStatus};
use service_host::chunks::BlobId;
use std::time::Duration;
use tokio::time::Instant;

pub(super) type BorrowedSnapshot<'a> = ClusterSnapshot<&'a mut PartialGroupSnapshot>;

/// What the recorder remembers of its points. A new writer needs new copies.
#[derive(Default)]
pub(super) struct PointWriter {
    last: Option<LastPoint>,
    inventory: IncrementalInventory,
    prober: LostChunkProber,
}

struct LastPoint {
    backup: BackupReport,
    spaces: GroupKnownSpaces,
    lost_chunks: ChunkSet,
}

/// A point that is about to be written.
pub(super) struct PointDraft<'a> {
    pub(super) draft: PartialBackupGuard,
    /// The fields that do not follow from its entries.
    pub(super) known: BackupManifest,
    /// The chain on which a writer's first point builds; empty for a full point, and for later ones.
    pub(super) inherited: &'a [StoredBackup],
    pub(super) began_at: Instant,
    /// The longest pause of writes for its snapshot.
    pub(super) pause: Duration,
}

impl PointWriter {
    /// The manifest of the last point that is known to be committed.
    pub(super) fn last_manifest(&self) -> Option<&BackupManifest> {
        self.last.as_ref().map(|last| &last.backup.manifest)
    }

    /// Whether `moment` includes a space that the last point left out as files, and whose keys the copies have thus forgotten.
    pub(super) fn lacks_a_space(&self, moment: &BackupClusterMetadata) -> bool {
        self.last
            .as_ref()
            .is_some_and(|last| moment.spaces.live.iter().any(|space| !is_kept(&last.spaces, *space)))
    }

    /// Writes and commits a point. The caller then calls [`free_recorded_changes`].
    pub(super) async fn write_point(
        &mut self,
        (copied, chunks): (&mut BorrowedSnapshot<'_>, ChunkSource<'_>),
        PointDraft { draft, known, inherited, began_at, pause }: PointDraft<'_>,
        mut pace: BackupPacer,
        observer: &dyn Observer,
    ) -> Result<RecordedPoint> {
        let (entries, is_resync) =
            self.write_entries(copied, inherited, draft.folder(), &mut pace, observer).await?;
        let (recovered, mut lost_chunks) = self.probe_lost_chunks(chunks, observer).await;
        let mut blobs = self.inventory.new_blobs();
        let mut missing =
            find_missing_chunks(&StoredFiles::new(blobs.clone(), &[]), inherited, observer).await?;
        blobs.extend(recovered.iter().map(|(id, _)| (*id, self.inventory.blob(*id).length)));
        missing.extend(recovered);
        let files = StoredFiles::new(blobs, &[]);
        let wanted_bytes = chunk_bytes(&files, &missing);
        let (packs, lost) = copy_chunks(chunks, draft.folder(), (&files, missing), pace, observer).await?;
        let written_bytes = entries.bytes + wanted_bytes - chunk_bytes(&files, &lost);
        lost_chunks.extend(lost);
        let damage = self
            .describe_damage(&lost_chunks, &known, (draft.folder(), &entries.parts[..]), inherited)
            .await?;
        let has_estimated_totals = whole_shards(copied).contains(&false);
        let totals = if has_estimated_totals { estimate_totals(copied) } else { entries.totals };
        let missing_trees = self.inventory.incomplete_trees.iter().cloned().collect();
        let folder = draft.final_path().address.clone();
        let manifest = commit_contents(
            draft,
            BackupManifest { has_estimated_totals, damage, missing_trees, ..known },
            (totals, entries.parts),
            (self.inventory.file_bytes(), packs),
            self.inventory.sealed_signing_key.as_deref(),
        )?;
        self.inventory.mark_recorded();
        let backup = BackupReport { folder, manifest };
        self.last =
            Some(LastPoint { backup: backup.clone(), spaces: copied.moment.spaces.clone(), lost_chunks });
        Ok(RecordedPoint {
            backup,
            changes: entries.count,
            written_bytes,
            duration: began_at.elapsed(),
            pause,
            is_resync,
        })
    }

    /// Also returns whether that took more than the changes: a whole shard, or the tombstones of a dropped space.
    async fn write_entries(
        &mut self,
        copied: &mut BorrowedSnapshot<'_>,
        inherited: &[StoredBackup],
        folder: &BackupPath,
        pace: &mut BackupPacer,
        observer: &dyn Observer,
    ) -> Result<(WrittenEntries, bool)> {
        let progress = observer.begin_stage(Stage::WriteKeys);
        let (whole, spaces, listed) =
            (whole_shards(copied), copied.moment.spaces.clone(), copied.moment.listed.clone());
        let is_replaced = |place: &EntrySortKey| {
            whole.get(place.shard as usize) != Some(&false) || !is_kept(&spaces, SpaceId(place.space))
        };
        // The inventory may also know a space that only a failed point has seen.
        if whole.contains(&true) || !self.inventory.spaces.is_subset(&spaces.live) {
            self.inventory.remove_keys(&is_replaced);
        }
        self.inventory.spaces.clone_from(&spaces.live);
        let changes = ClusterSnapshotEntryIter::new(copied, EntryFilter::ForInventory)?;
        report_liveness(&*progress, self.inventory.apply_changes(&listed, changes, observer)).await?;
        let is_resync = whole.contains(&true)
            || self.last.as_ref().is_some_and(|last| !last.spaces.live.is_subset(&spaces.live));
        let earlier = if is_resync { self.open_chain(inherited, folder)? } else { Vec::new() };
        let now = (
            ClusterSnapshotEntryIter::new(copied, EntryFilter::WithoutBlobRecords)?,
            self.inventory.changed_records(),
        );
        let step = async |written: u64| {
            progress.advance(written);
            pace.charge_and_wait(written).await;
        };
        Ok((
            report_liveness(&*progress, write_difference(now, &earlier, &is_replaced, folder, step)).await?,
            is_resync,
        ))
    }

    /// Of the chunks that the last point lacks and the next one needs: those that are readable again, and the others.
    async fn probe_lost_chunks(
        &mut self,
        chunks: ChunkSource<'_>,
        observer: &dyn Observer,
    ) -> (ChunkSet, ChunkSet) {
        let inventory = &self.inventory;
        let mut lost = self.last.as_ref().map(|last| last.lost_chunks.clone()).unwrap_or_default();
        lost.retain(|(blob, _)| inventory.includes(*blob));
        // An error must not fail the point, which names the chunk as lost.
        let is_readable = async |id: BlobId, number: u32| {
            matches!(chunks.read_chunk(inventory.blob(id), number).await, Ok(Some(_)))
        };
        let progress = observer.begin_stage(Stage::CopyChunks);
        let recovered = report_liveness(&*progress, self.prober.find_readable(&lost, is_readable)).await;
        lost.retain(|chunk| !recovered.contains(chunk));
        (recovered, lost)
    }

    /// Searches the chain for the owners of the `lost` chunks only if these or their owners have changed.
    async fn describe_damage(
        &self,
        lost: &ChunkSet,
        known: &BackupManifest,
        (folder, parts): (&BackupPath, &[FileChecksum]),
        inherited: &[StoredBackup],
    ) -> Result<Option<BackupDamage>> {
        let has_same_owners = !lost.iter().any(|(blob, _)| self.inventory.changed_blobs.contains(blob));
        match &self.last {
            _ if lost.is_empty() => Ok(None),
            Some(last) if has_same_owners && last.lost_chunks == *lost => {
                Ok(last.backup.manifest.damage.clone())
            }
            _ => find_damage(&known.spaces, folder, parts, &self.open_chain(inherited, folder)?, lost).await,
        }
    }

    /// The base's chain, through the connection of `store`.
    fn open_chain(&self, inherited: &[StoredBackup], store: &BackupPath) -> Result<Vec<StoredBackup>> {
        match &self.last {
            Some(last) => StoredBackup::open_chain(store.with_address(&last.backup.folder)),
            None => Ok(inherited.to_vec()),
        }
    }
}

/// Empties the spools of a snapshot whose point is committed. After a failure, the copies are of no use.
pub(super) fn free_recorded_changes(copied: BorrowedSnapshot<'_>) -> Result<()> {
    let ClusterSnapshot { groups, moment } = copied;
    groups
        .into_iter()
        .enumerate()
        .try_for_each(|(index, group)| group.mark_recorded(&moment.shards_of(index), moment.taken_ms))
}

/// For each shard, whether the snapshot has all its entries, and not only changes.
pub(super) fn whole_shards(copied: &BorrowedSnapshot<'_>) -> Vec<bool> {
    let is_whole =
        |shard: u32| copied.owner_of(shard).is_none_or(|group| !group.recorded_shards.contains(&shard));
    (0..).take(copied.moment.owners.len()).map(is_whole).collect()
}

fn is_kept(spaces: &GroupKnownSpaces, space: SpaceId) -> bool {
    !matches!(spaces.standing(space), SpaceLookupStatus::Dropped)
}

/// The groups' own counts. They include what backups leave out, such as the history of trees.
fn estimate_totals(copied: &BorrowedSnapshot<'_>) -> ClusterDataTotals {
    let usage_of = |shard: u32| copied.owner_of(shard)?.usage.get(&ShardId(shard));
    let mut totals = ClusterDataTotals::default();
    for (space, keys, bytes) in (0..).take(copied.moment.owners.len()).filter_map(usage_of).flatten() {
        if is_kept(&copied.moment.spaces, *space) {
            totals.keys += keys;
            totals.bytes += bytes;
        }
    }
    totals
}

/// The chunks of new `files` that the `inherited` chain cannot supply. Only the blobs of its latest point count: compaction may drop
/// the others at any time.
async fn find_missing_chunks(
    files: &StoredFiles,
    inherited: &[StoredBackup],
    observer: &dyn Observer,
) -> Result<ChunkSet> {
    let mut missing = files.missing_chunks().await?;
    if !inherited.is_empty() && !missing.is_empty() {
        let progress = observer.begin_stage(Stage::VerifyFiles);
        let owned = read_inventory(inherited, observer);
        let stored = StoredFiles::new(report_liveness(&*progress, owned).await?.blobs, inherited);
        let lost = report_liveness(&*progress, stored.missing_chunks()).await?;
        missing.retain(|chunk| !stored.contains(files.blob(chunk.0)) || lost.contains(chunk));
    }
    Ok(missing)
}

fn chunk_bytes(files: &StoredFiles, chunks: &ChunkSet) -> u64 {
    chunks
        .iter()
        .map(|(id, number)| files.blob(*id).chunk_range(*number))
        .map(|range| range.end - range.start)
        .sum()
}
