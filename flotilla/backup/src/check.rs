//! `flotilla backup check`, and the verification of files that other commands share with it.

use super::inventory::BackupInventory;
use super::manifest::{BackupManifest, StoredBackup};
use super::path::BackupPath;
use super::stored_files::StoredFiles;
use super::{describe_files, describe_recovery_key, merge_chain, print_summary};
use crate::commands::kv::progress::progress_bar;
use serde_json::json;
use service_cli::Failure;
use service_cli::output::OutputFormat;

/// Reads `backups` to their last byte, except their packs unless `with_packs`.
///
/// # Errors
/// Lists every damaged file.
pub(crate) async fn verify_backups(backups: &[StoredBackup], with_packs: bool) -> Result<(), Failure> {
    let progress = progress_bar(None, "files");
    let mut damaged = Vec::new();
    for backup in backups {
        for damage in backup.verify_files(with_packs)? {
            damaged.extend(damage);
            progress.inc(1);
            tokio::task::yield_now().await;
        }
    }
    progress.finish_and_clear();
    if damaged.is_empty() { Ok(()) } else { Err(Failure::Failed(damaged.join("\n"))) }
}

pub(super) async fn check_backup(folder: &BackupPath, output: OutputFormat) -> Result<(), Failure> {
    let chain = StoredBackup::open_backup(folder)?.lock_with_ancestors()?;
    verify_backups(&chain, chain[0].manifest.needs_packs()).await?;
    let (manifest, mut keys) = (&chain[0].manifest, 0_u64);
    let inventory =
        BackupInventory::read(&manifest.spaces, merge_chain(&chain)?, |_, _, _| keys += 1).await?;
    // A manifest of level 4 does not name them.
    let manifest = &BackupManifest { missing_trees: inventory.incomplete_trees.clone(), ..manifest.clone() };
    let BackupManifest { keys: expected_keys, taken, .. } = manifest;
    if keys != *expected_keys {
        return Err(Failure::Failed(format!("{} holds {keys} keys, not {expected_keys}", folder.display())));
    }
    let (_, damage) = StoredFiles::from_chain(&chain, inventory).await?;
    let key = describe_recovery_key(manifest);
    let verdict =
        if damage.is_some() || manifest.describe_missing_keys().is_some() { "readable" } else { "good" };
    let text = format!(
        "{keys} keys{} as of {taken}, in {} {verdict} backups{key}",
        describe_files(manifest),
        chain.len()
    );
    let checked = json!({"keys": keys, "taken": taken, "backups": chain.len()});
    print_summary(output, text, checked, manifest, damage)
}
