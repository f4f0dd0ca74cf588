//! `flotilla backup list`: the dated backups of a folder, in the order in which they were taken.

use super::keeping::Shelf;
use super::order::RankedBackup;
use crate::kv::Failure;
use crate::output::{OutputFormat, write_line};
use crate::terminal::{columns, human_bytes};
use raftstore::{Clock, SystemClock};
use serde_json::{Value, json};
use std::path::Path;

/// Prints the backups, the newest last. Those whose place is unknown come first.
pub(super) fn print(folder: &Path, output: OutputFormat) -> Result<(), Failure> {
    let timeline = Shelf::of(folder, None).timeline(SystemClock.now_ms())?;
    let mut backups: Vec<&RankedBackup> = timeline.iter().rev().collect();
    backups.sort_by_key(|ranked| !ranked.is_order_unknown);
    match output {
        OutputFormat::Text => {
            let header = ["BACKUP", "NUMBER", "KEYS", "BYTES", "BUILDS ON"].map(String::from).to_vec();
            let rows: Vec<_> = [header].into_iter().chain(backups.into_iter().map(row)).collect();
            write_line(columns(&rows).trim_end())?;
        }
        OutputFormat::Json => {
            write_line(&json!({"backups": backups.into_iter().map(object).collect::<Vec<_>>()}).to_string())?
        }
    }
    Ok(())
}

fn row(RankedBackup { backup, is_order_unknown, .. }: &RankedBackup) -> Vec<String> {
    let manifest = &backup.manifest;
    let unnumbered = if *is_order_unknown { "unknown" } else { "-" };
    vec![
        backup.folder.display().to_string(),
        backup.number().map_or_else(|| unnumbered.to_owned(), |number| number.to_string()),
        manifest.keys.to_string(),
        human_bytes(manifest.bytes),
        manifest.since.as_ref().map_or_else(|| "-".to_owned(), |since| since.folder.display().to_string()),
    ]
}

fn object(RankedBackup { backup, .. }: &RankedBackup) -> Value {
    let manifest = &backup.manifest;
    json!({
        "folder": backup.folder.to_string_lossy(),
        "number": backup.number(),
        "taken": manifest.taken,
        "keys": manifest.keys,
        "bytes": manifest.bytes,
        "since": manifest.since.as_ref().map(|since| since.folder.to_string_lossy()),
    })
}
