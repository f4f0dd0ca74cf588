//! Notices a cluster that runs on older copies of its volumes, and so lacks writes that its own backups hold.
//!
//! A shard's revision never falls, whether keys are deleted or the shard moves or is given up. No clock takes part. But new writes
//! raise the revisions until the rollback no longer shows, so a backup that was found ahead is *pinned*: `--keep` never removes it.

use crate::error::{Error, Result};
use crate::format::manifest::{BackupManifest, StoredBackup};

/// For people only: the name of a pin counts, whatever it holds.
const PIN_TEXT: &str =
    "This backup has writes that a rolled-back cluster lacked. --keep leaves it while this file exists.\n";

/// The suffix of a pin; its name also starts with a dot.
pub(crate) const PINNED: &str = ".pinned";

/// Fails if some of the `earlier` backups have writes that the `snapshot` lacks, and pins those. They were complete before the
/// snapshot began, and the newest comes first.
pub(crate) fn check_not_rolled_back<'a>(
    snapshot: &BackupManifest,
    earlier: impl Iterator<Item = &'a StoredBackup>,
) -> Result<()> {
    let mut newest = None;
    for backup in earlier {
        if let Some(revisions) = revision_ahead(&backup.manifest, snapshot)
            && backup.has_intact_manifest()
        {
            backup.folder.marker(PINNED).write_plain_file(PIN_TEXT)?;
            newest = newest.or(Some((backup, revisions)));
        }
    }
    let Some((backup, (saved, current))) = newest else { return Ok(()) };
    Err(Error::Failed(format!(
        "the cluster is older than its backup of {}: a shard is at revision {current}, but was at {saved}, so the volumes were \
         put back or copied. No backup was written or deleted. To go on with this data, back up to another folder; to get the \
         newer data, restore {}",
        backup.manifest.taken,
        backup.folder.display()
    )))
}

/// A revision of `backup` that a `snapshot` of the same cluster has not reached, and the snapshot's own.
pub(crate) fn revision_ahead(backup: &BackupManifest, snapshot: &BackupManifest) -> Option<(u64, u64)> {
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
