//! `flotilla backup list`: the dated backups of a folder, in the order in which they were taken.

use super::order::RankedBackup;
use super::path::BackupPath;
use super::retention::DatedBackupsFolder;
use raftstore::{SystemClock, WallClockSource};
use serde_json::{Value, json};
use service_cli::Failure;
use service_cli::output::OutputFormat;
use service_cli::terminal::{format_bytes, format_table};

/// Prints the backups, the newest last. Those whose place is unknown come first.
pub(super) fn print_backups(folder: &BackupPath, output: OutputFormat) -> Result<(), Failure> {
    let timeline = DatedBackupsFolder::new(folder, None).list_in_order(SystemClock.now_ms())?;
    let mut backups: Vec<&RankedBackup> = timeline.newest_first().rev().collect();
    backups.sort_by_key(|ranked| !ranked.is_order_unknown);
    let text = format_table(
        &["BACKUP", "NUMBER", "KEYS", "BYTES", "BUILDS ON", "DAMAGED ITEMS", "MISSING SHARDS"],
        backups.iter().copied().map(backup_row),
    );
    Ok(output.write_text_or_json(
        text.trim_end(),
        json!({"backups": backups.into_iter().map(backup_json).collect::<Vec<_>>()}),
    )?)
}

fn backup_row(RankedBackup { backup, is_order_unknown, .. }: &RankedBackup) -> Vec<String> {
    let manifest = &backup.manifest;
    let unnumbered = if *is_order_unknown { "unknown" } else { "-" };
    vec![
        backup.folder.display().to_string(),
        backup.number().map_or_else(|| unnumbered.to_owned(), |number| number.to_string()),
        manifest.keys.to_string(),
        format_bytes(manifest.bytes.saturating_add(manifest.file_bytes().unwrap_or(0))),
        manifest.since.as_ref().map_or_else(|| "-".to_owned(), |since| since.folder.display().to_string()),
        manifest.damage.as_ref().map_or(0, |damage| damage.items).to_string(),
        if manifest.is_partial() { manifest.missing_shard_set().to_string() } else { "-".to_owned() },
    ]
}

fn backup_json(RankedBackup { backup, .. }: &RankedBackup) -> Value {
    let manifest = &backup.manifest;
    let listed = json!({
        "folder": backup.folder.display().to_string(),
        "number": backup.number(),
        "taken": manifest.taken,
        "keys": manifest.keys,
        "bytes": manifest.bytes,
        "since": manifest.since.as_ref().map(|since| since.folder.to_string_lossy()),
    });
    super::with_damage(
        super::with_missing_shards(super::with_file_bytes(listed, manifest), manifest),
        manifest.damage.as_ref(),
    )
}
