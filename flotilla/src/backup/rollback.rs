//! Notices a cluster that runs on older copies of its volumes, and so lacks writes that its own backups hold.
//!
//! A shard's revision never falls, whether keys are deleted or the shard moves or is given up. No clock takes part.

use super::manifest::{BackupManifest, StoredBackup};
use service_cli::Failure;

/// How the refusal begins. The controller keeps a schedule's last error across upgrades, so these words must not change.
const ROLLED_BACK: &str = "the cluster is older than its backup";

/// Whether this error of a scheduled backup pauses the schedule. Retries would succeed once new writes have raised the revisions.
pub(crate) fn pauses_schedule(error: &str) -> bool {
    error.contains(ROLLED_BACK)
}

/// Fails if one of the `earlier` backups, which were complete before the `snapshot` began, has writes that it lacks.
pub(super) fn check_not_rolled_back<'a>(
    snapshot: &BackupManifest,
    earlier: impl Iterator<Item = &'a StoredBackup>,
) -> Result<(), Failure> {
    for backup in earlier {
        if let Some((saved, current)) = revision_ahead(&backup.manifest, snapshot)
            && backup.has_intact_manifest()
        {
            return Err(Failure::Failed(format!(
                "{ROLLED_BACK} of {}: a shard is at revision {current}, but was at {saved}, so the volumes were put back or \
                 copied. Nothing was written or deleted. To go on with this data, back up to another folder; to get the newer \
                 data, restore {}",
                backup.manifest.taken,
                backup.folder.display()
            )));
        }
    }
    Ok(())
}

/// A revision of `backup` that a `snapshot` of the same cluster has not reached, and the snapshot's own.
pub(super) fn revision_ahead(backup: &BackupManifest, snapshot: &BackupManifest) -> Option<(u64, u64)> {
    if backup.cluster_id.is_none()
        || backup.cluster_id != snapshot.cluster_id
        || snapshot.shard_revisions.is_empty()
    {
        return None;
    }
    let shards = backup.shard_revisions.iter().zip(&snapshot.shard_revisions);
    // A backup of level 4 has only its highest revision, which may be any shard's.
    let highest = snapshot
        .shard_revisions
        .iter()
        .try_fold(snapshot.highest_revision.max(1), |max, it| it.map(|it| it.max(max)));
    let overall =
        highest.filter(|_| backup.shard_revisions.is_empty()).map(|it| (backup.highest_revision, it));
    shards
        .filter_map(|(saved, current)| saved.zip(*current))
        .chain(overall)
        .find(|(saved, current)| saved > current)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn manifest(highest_revision: u64, shards: &[Option<u64>]) -> BackupManifest {
        let (cluster_id, shard_revisions) = (Some("a".to_owned()), shards.to_vec());
        BackupManifest { cluster_id, highest_revision, shard_revisions, ..BackupManifest::default() }
    }

    /// One shard that is behind shows a rollback. Deleted keys, shards of unknown revision and other clusters do not.
    #[test]
    fn a_shard_that_is_behind_shows_a_rollback() {
        let (backup, of_level_4) = (manifest(9, &[Some(9), Some(3)]), manifest(9, &[]));
        assert_eq!(revision_ahead(&backup, &manifest(50, &[Some(50), Some(2)])), Some((3, 2)));
        let older = manifest(8, &[Some(8), Some(3)]);
        assert_eq!(revision_ahead(&of_level_4, &older), Some((9, 8)));
        let other = BackupManifest { cluster_id: Some("b".into()), ..older };
        for snapshot in
            [manifest(3, &[Some(10), Some(3)]), manifest(3, &[None, Some(3)]), manifest(3, &[]), other]
        {
            assert_eq!(
                [&backup, &of_level_4].map(|it| revision_ahead(it, &snapshot)),
                [None; 2],
                "{snapshot:?}"
            );
        }
    }
}
