//! Verifies backups: the checksums of their files, and that their contents would restore.

use crate::error::{Error, Result};
use crate::format::inventory::BackupInventory;
use crate::format::manifest::{BackupManifest, StoredBackup, merge_chain};
use crate::format::stored_files::StoredFiles;
use crate::observer::{Observer, Stage};
use crate::store::path::BackupPath;

/// How many files are verified at once. Few, because that also runs beside a node.
const PARALLEL_FILES: usize = 2;

/// A backup that restores.
#[derive(Debug)]
pub struct BackupCheckReport {
    /// Its manifest, with the damage and the incomplete trees that the check has found.
    pub manifest: BackupManifest,
    /// How many backups were verified: it, and those that it builds on.
    pub chain_length: usize,
}

/// Reads `backups` to their last byte, except their packs unless `with_packs`.
///
/// # Errors
/// Lists every damaged file.
pub(crate) async fn verify_backups(
    backups: &[StoredBackup],
    with_packs: bool,
    observer: &dyn Observer,
) -> Result<()> {
    let total = backups.iter().map(|backup| backup.bytes_to_verify(with_packs)).sum();
    let progress = observer.begin_stage(Stage::VerifyBytes(total));
    let (mut damaged, mut intact) = (Vec::new(), None);
    for backup in backups {
        let damaged_before = damaged.len();
        let verdicts = backup.verify_files(with_packs, PARALLEL_FILES, |bytes| progress.advance(bytes));
        for verdict in verdicts.map_err(Error::from_error)? {
            damaged.extend(verdict.err().map(|problem| problem.to_string()));
            tokio::task::yield_now().await;
        }
        // Each backup needs all that follow it.
        intact = intact.or(Some(backup)).filter(|_| damaged.len() == damaged_before);
    }
    if damaged.is_empty() {
        return Ok(());
    }
    if backups[0].folder.point_name().is_some() {
        damaged.push(match intact {
            Some(point) => format!("an earlier point is intact: --at {}", point.manifest.taken),
            None => "the chain's full point is damaged: look for another in `flotilla restore-point list`"
                .to_owned(),
        });
    }
    Err(Error::Failed(damaged.join("\n")))
}

/// Verifies the backup in `folder`, and those that it builds on.
pub async fn check_backup(folder: &BackupPath, observer: &dyn Observer) -> Result<BackupCheckReport> {
    let chain = StoredBackup::open_chain(folder)?;
    verify_backups(&chain, chain[0].manifest.needs_packs(), observer).await?;
    let (manifest, mut keys) = (&chain[0].manifest, 0_u64);
    let progress = observer.begin_stage(Stage::ReadKeys(manifest.keys));
    let inventory = BackupInventory::read(&manifest.spaces, merge_chain(&chain)?, observer, |_, _, _| {
        keys += 1;
        progress.advance(1);
    })
    .await?;
    drop(progress);
    // A manifest of level 4 does not name them.
    let manifest = BackupManifest { missing_trees: inventory.incomplete_trees.clone(), ..manifest.clone() };
    let expected_keys = manifest.keys;
    if keys != expected_keys && !manifest.has_estimated_totals {
        return Err(Error::Failed(format!("{} holds {keys} keys, not {expected_keys}", folder.display())));
    }
    let (_, damage) = StoredFiles::from_chain(&chain, inventory).await?;
    Ok(BackupCheckReport { manifest: BackupManifest { damage, keys, ..manifest }, chain_length: chain.len() })
}
