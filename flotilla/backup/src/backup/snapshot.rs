//! Writes a backup from a snapshot, which is of a running cluster or of stopped nodes.

use super::assembly::{ClusterDataTotals, take_inventory, write_entries_and_tombstones};
use super::cluster_copy::ClusterSnapshot;
use super::files::{ChunkSource, copy_chunks};
use super::group::PartialGroupSnapshot;
use super::last_write::by_first_shard;
use super::pacing::BackupPacer;
use crate::error::Result;
use crate::format::damage::{BackupDamage, ChunkSet};
use crate::format::draft::PartialBackupGuard;
use crate::format::inventory::BackupInventory;
use crate::format::manifest::{
    BackupFileContents, BackupManifest, FORMAT, FORMAT_LONG_VALUES, FORMAT_PARTIAL, FORMAT_WITH_FILES,
    StoredBackup,
};
use crate::format::merge::EntryMerger;
use crate::format::parts::{BackupPartReader, FileChecksum, file_names};
use crate::format::stored_files::StoredFiles;
use crate::observer::{Observer, Stage};
use crate::random_id::random_u64;
use crate::retention::base::BaseBackup;
use crate::retention::format_utc;
use crate::store::path::BackupPath;
use kvserver::RecoveryKey;
use kvserver::service::SpaceJson;
use std::borrow::Borrow;
use std::num::NonZeroU64;

/// Turns a snapshot and its chunks into the backup `draft`. `known` has the fields that do not follow from these.
pub(crate) async fn write_snapshot(
    (mut copied, chunks): (ClusterSnapshot, ChunkSource<'_>),
    known: BackupManifest,
    draft: PartialBackupGuard,
    base: Option<BaseBackup>,
    mut pace: BackupPacer,
    observer: &dyn Observer,
) -> Result<BackupManifest> {
    let (earlier, folder) = (base.as_ref().map_or(&[][..], BaseBackup::chain), draft.folder());
    let progress = observer.begin_stage(Stage::WriteKeys);
    let step = async |written: u64| {
        progress.advance(written);
        pace.charge_and_wait(written).await;
    };
    let inventory = take_inventory(&mut copied, observer).await?;
    let (totals, parts) =
        write_entries_and_tombstones((&mut copied, &inventory), earlier, folder, step).await?;
    drop(progress);
    let since = base.as_ref().map(BaseBackup::sibling_reference).transpose()?;
    let known = describe_snapshot(&copied, BackupManifest { since, ..known })?;
    // Frees the disk space of the groups' copies.
    drop(copied);
    warn_of_unrecorded_blobs(&inventory, observer);
    let file_bytes = inventory.file_bytes();
    let BackupInventory { blobs, incomplete_trees, sealed_signing_key, .. } = inventory;
    let files = StoredFiles::new(blobs, earlier);
    let (packs, lost) =
        copy_chunks(chunks, folder, (&files, files.missing_chunks().await?), pace, observer).await?;
    let damage = find_damage(&known.spaces, folder, &parts, earlier, &lost).await?;
    let known = BackupManifest { damage, missing_trees: incomplete_trees, ..known };
    commit_contents(draft, known, (totals, parts), (file_bytes, packs), sealed_signing_key.as_deref())
}

/// Adds to `known` a new id, and what follows from the snapshot without reading its entries.
pub(crate) fn describe_snapshot<G: Borrow<PartialGroupSnapshot>>(
    copied: &ClusterSnapshot<G>,
    known: BackupManifest,
) -> Result<BackupManifest> {
    let group_times_ms = Vec::from_iter(copied.group_snapshots().map(|group| group.time_ms));
    Ok(BackupManifest {
        id: format!("{:016x}{:016x}", random_u64(), random_u64()),
        missing_shards: copied.moment.missing_shards(),
        lost_values: known.lost_values.or(NonZeroU64::new(copied.count_lost_values())),
        highest_revision: copied.highest_revision(),
        tree_revisions: copied.tree_revisions(),
        taken_ms: copied.moment.taken_ms,
        taken: format_utc(copied.moment.taken_ms, "%Y-%m-%dT%H:%M:%SZ")?,
        last_writes_ms: by_first_shard(&copied.moment.owners, &group_times_ms),
        spaces: copied.moment.listed.clone(),
        ..known
    })
}

/// Finds the owners of the `lost` chunks in the `parts` of a draft's `folder`, and the backups that it builds on.
pub(crate) async fn find_damage(
    spaces: &[SpaceJson],
    folder: &BackupPath,
    parts: &[FileChecksum],
    earlier: &[StoredBackup],
    lost: &ChunkSet,
) -> Result<Option<BackupDamage>> {
    let written = BackupPartReader::new(folder, &file_names(parts));
    let runs = [written].into_iter().chain(earlier.iter().map(StoredBackup::read_entries));
    BackupDamage::find(spaces, EntryMerger::new(runs.collect())?, lost).await
}

/// Completes the manifest that [`describe_snapshot`] began, and makes the backup appear.
pub(crate) fn commit_contents(
    draft: PartialBackupGuard,
    known: BackupManifest,
    (ClusterDataTotals { keys, bytes, has_long_values }, parts): (ClusterDataTotals, Vec<FileChecksum>),
    (file_bytes, packs): (Option<u64>, Vec<FileChecksum>),
    sealed_signing_key: Option<&str>,
) -> Result<BackupManifest> {
    let manifest = BackupManifest {
        format: match file_bytes {
            _ if has_long_values => FORMAT_LONG_VALUES,
            _ if known.is_partial() => FORMAT_PARTIAL,
            Some(_) => FORMAT_WITH_FILES,
            None => FORMAT,
        },
        keys,
        bytes,
        parts: file_names(&parts),
        files: file_bytes.map(|bytes| BackupFileContents { bytes, packs: file_names(&packs) }),
        recovery_key: sealed_signing_key.and_then(RecoveryKey::id_for).map(str::to_owned),
        ..known
    };
    draft.commit_backup(&manifest, [parts, packs].concat())?;
    Ok(manifest)
}

fn warn_of_unrecorded_blobs(inventory: &BackupInventory, observer: &dyn Observer) {
    let unrecorded = inventory.blobs.keys().filter(|blob| !inventory.recorded.contains_key(blob)).count();
    if unrecorded > 0 {
        observer.warn(&format!(
            "{unrecorded} blobs in use have no record, so the cluster does not repair their chunks: a restore into a new \
             cluster records them again"
        ));
    }
}
