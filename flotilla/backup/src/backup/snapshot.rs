//! Writes a backup from a snapshot, which is of a running cluster or of stopped nodes.

use super::assembly::{ClusterDataTotals, take_inventory, write_entries_and_tombstones};
use super::cluster_copy::{BackupClusterMetadata, ClusterSnapshot};
use super::files::{ChunkSource, copy_chunks};
use super::last_write::by_first_shard;
use super::pacing::BackupPacer;
use crate::error::Error;
use crate::format::damage::BackupDamage;
use crate::format::draft::PartialBackupGuard;
use crate::format::inventory::BackupInventory;
use crate::format::manifest::{
    BackupFileContents, BackupManifest, FORMAT, FORMAT_LONG_VALUES, FORMAT_PARTIAL, FORMAT_WITH_FILES,
    StoredBackup,
};
use crate::format::merge::EntryMerger;
use crate::format::parts::{BackupPartReader, PartChecksum};
use crate::format::stored_files::StoredFiles;
use crate::observer::{Observer, Stage};
use crate::random_id::random_u64;
use crate::retention::base::BaseBackup;
use crate::retention::format_utc;
use kvserver::RecoveryKey;

/// Turns a snapshot and its chunks into the backup `draft`. `known` has the fields that do not follow from these.
pub(crate) async fn write_snapshot(
    (mut copied, chunks): (ClusterSnapshot, ChunkSource<'_>),
    known: BackupManifest,
    draft: PartialBackupGuard,
    base: Option<BaseBackup>,
    mut pace: BackupPacer,
    observer: &dyn Observer,
) -> Result<BackupManifest, Error> {
    let (earlier, folder) = (base.as_ref().map_or(&[][..], BaseBackup::chain), draft.folder());
    let progress = observer.begin_stage(Stage::WriteKeys);
    let step = async |written: u64| {
        progress.advance(written);
        pace.charge_and_wait(written).await;
    };
    let inventory = take_inventory(&mut copied, observer).await?;
    let (ClusterDataTotals { keys, bytes, has_long_values }, parts) =
        write_entries_and_tombstones((&mut copied, &inventory), earlier, folder, step).await?;
    drop(progress);
    let (highest_revision, tree_revisions) = (copied.highest_revision(), copied.tree_revisions());
    let group_times_ms = Vec::from_iter(copied.groups.iter().map(|group| group.time_ms));
    let last_writes_ms = by_first_shard(&copied.moment.owners, &group_times_ms);
    // Frees the disk space of the groups' copies.
    drop(copied.groups);
    let missing_shards = copied.moment.missing_shards();
    let BackupClusterMetadata { taken_ms, listed: spaces, .. } = copied.moment;
    warn_of_unrecorded_blobs(&inventory, observer);
    let recovery_key =
        inventory.sealed_signing_key.as_deref().and_then(RecoveryKey::id_for).map(str::to_owned);
    let (file_bytes, files) = (inventory.file_bytes(), StoredFiles::new(inventory.blobs, earlier));
    let (packs, lost) = copy_chunks(chunks, folder, &files, pace, observer).await?;
    let written = BackupPartReader::new(parts.iter().map(|part| folder.join(&part.name)).collect());
    let runs = [written].into_iter().chain(earlier.iter().map(StoredBackup::read_entries));
    let damage = BackupDamage::find(&spaces, EntryMerger::new(runs.collect())?, &lost).await?;
    let names =
        |files: &[PartChecksum]| -> Vec<String> { files.iter().map(|file| file.name.clone()).collect() };
    let manifest = BackupManifest {
        format: match file_bytes {
            _ if has_long_values => FORMAT_LONG_VALUES,
            _ if !missing_shards.is_empty() => FORMAT_PARTIAL,
            Some(_) => FORMAT_WITH_FILES,
            None => FORMAT,
        },
        missing_shards,
        missing_trees: inventory.incomplete_trees,
        id: format!("{:016x}{:016x}", random_u64(), random_u64()),
        highest_revision,
        tree_revisions,
        taken_ms,
        last_writes_ms,
        taken: format_utc(taken_ms, "%Y-%m-%dT%H:%M:%SZ")?,
        since: base.as_ref().map(|base| base.reference_relative_to(draft.final_path())).transpose()?,
        keys,
        bytes,
        spaces,
        parts: names(&parts),
        files: file_bytes.map(|bytes| BackupFileContents { bytes, packs: names(&packs) }),
        damage,
        recovery_key,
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
