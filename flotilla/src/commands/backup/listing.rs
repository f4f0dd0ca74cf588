//! `flotilla backup list` and `show`: what the manifests say about a folder's dated backups, or about one backup.

use super::manifest::StoredBackup;
use super::order::{RankedBackup, SortedBackupList};
use super::path::{BackupPath, MANIFEST};
use super::retention::DatedBackupsFolder;
use common::sort::SortIndirect;
use proto::ClusterId;
use raftstore::{SystemClock, WallClockSource};
use serde_json::{Value, json};
use service_cli::Failure;
use service_cli::output::OutputFormat;
use service_cli::terminal::{format_bytes, format_columns, format_table};
use std::io::ErrorKind;

pub(super) const EXIT_CODES: &str =
    "Exit codes: 0 done, 1 failed, 2 wrong command line, 3 `show` finds no backup.";

const COLUMNS: [&str; 7] =
    ["BACKUP", "NUMBER", "KEYS", "BYTES", "BUILDS ON", "DAMAGED ITEMS", "MISSING SHARDS"];

/// Prints the backups, each cluster's newest last. Those whose place is unknown come first.
pub(super) fn print_backups(folder: &BackupPath, output: OutputFormat) -> Result<(), Failure> {
    let timelines = list_timelines(folder)?;
    let mut backups: Vec<&RankedBackup> = timelines.iter().flat_map(|it| it.newest_first().rev()).collect();
    if backups.is_empty() {
        tracing::warn!(
            "{} holds no dated or scheduled backup; `flotilla backup show` describes one with another name",
            folder.display()
        );
    }
    backups.sort_indirect_by_key(|ranked| !ranked.is_order_unknown);
    let rows = backups.iter().map(|ranked| backup_row(&ranked.backup, ranked.is_order_unknown));
    let text = format_table(&COLUMNS, rows);
    let listed = Vec::from_iter(backups.iter().map(|ranked| backup_json(&ranked.backup)));
    Ok(output.write_text_or_json(text.trim_end(), json!({"backups": listed}))?)
}

/// Prints the backup in `folder`. An encrypted one needs no passphrase for this.
pub(super) fn print_backup(folder: &BackupPath, output: OutputFormat) -> Result<(), Failure> {
    let backup = StoredBackup::open_backup(folder).map_err(|failure| {
        match folder.join(MANIFEST).read_plain_file() {
            Err(error) if error.kind() == ErrorKind::NotFound => Failure::Missing(failure.to_string()),
            _ => failure,
        }
    })?;
    let is_encrypted = backup.manifest.encryption.is_some();
    let details = [
        ("TAKEN", backup.manifest.taken.clone()),
        ("ENCRYPTED", if is_encrypted { "yes" } else { "no" }.to_owned()),
    ];
    let fields = COLUMNS.into_iter().zip(backup_row(&backup, false)).chain(details);
    let rows = Vec::from_iter(fields.map(|(name, value)| vec![name.to_lowercase(), value]));
    let mut json = backup_json(&backup);
    json["encrypted"] = is_encrypted.into();
    Ok(output.write_text_or_json(format_columns(&rows).trim_end(), json)?)
}

/// The dated backups of `folder`, and of each subfolder that a schedule has named after its cluster's id; the latest in use last.
fn list_timelines(folder: &BackupPath) -> Result<Vec<SortedBackupList>, Failure> {
    let (own, now_ms) = (DatedBackupsFolder::new(folder, None), SystemClock.now_ms());
    let mut timelines = vec![own.list_in_order(now_ms)?];
    for name in own.list_entry_names()? {
        if u128::from_str_radix(&name, 16).is_ok_and(|id| ClusterId(id).to_string() == name) {
            timelines.push(DatedBackupsFolder::new(folder.join(name), None).list_in_order(now_ms)?);
        }
    }
    timelines.sort_indirect_by_key(|it| it.newest().map(|backup| backup.manifest.taken_ms));
    Ok(timelines)
}

fn backup_row(backup: &StoredBackup, is_order_unknown: bool) -> Vec<String> {
    let manifest = &backup.manifest;
    let unnumbered = if is_order_unknown { "unknown" } else { "-" };
    vec![
        backup.folder.display().to_string(),
        backup.number().map_or_else(|| unnumbered.to_owned(), |number| number.to_string()),
        manifest.keys.to_string(),
        format_bytes(manifest.bytes.saturating_add(manifest.file_bytes().unwrap_or(0))),
        manifest.since.as_ref().map_or_else(|| "-".to_owned(), |since| since.folder.display().to_string()),
        (manifest.damage.as_ref().map_or(0, |damage| damage.items) + manifest.missing_trees.len() as u64)
            .to_string(),
        if manifest.is_partial() { manifest.missing_shard_set().to_string() } else { "-".to_owned() },
    ]
}

fn backup_json(backup: &StoredBackup) -> Value {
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
        super::with_missing_keys(super::with_file_bytes(listed, manifest), manifest),
        manifest.damage.as_ref(),
    )
}
