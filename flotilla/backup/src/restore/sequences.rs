//! Raises sequences to the last numbers in the backup.
//!
//! This must precede restoring keys: otherwise a client could take the number of a key that is yet to be restored.

use super::contents::RestoreContents;
use crate::error::Result;
use crate::format::excerpt::ExcerptReader;
use crate::format::manifest::{StoredBackup, merge_chain};
use crate::format::merge::SortedEntrySource;
use crate::observer::Stage;
use client::Client;
use common::btree::CollectBTree;
use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use key_files::backup_entry::{BackupEntryOrTombstone, KeyOrSequenceValue};
use kvserver::service::SpaceJson;
use std::collections::BTreeMap;
use tokio::task::coop::consume_budget;

/// How many sequences are raised at once.
const IN_FLIGHT_MAX: usize = 100;

/// Raises all sequences of `spaces`. Idempotent.
///
/// # Errors
/// If reading the backup or writing to the cluster fails.
pub(super) async fn raise_sequences(
    chain: &[StoredBackup],
    contents: &RestoreContents,
    client: &Client,
    spaces: &[SpaceJson],
) -> Result<()> {
    if spaces.is_empty() {
        return Ok(());
    }
    let homes: BTreeMap<u32, Client> =
        spaces.iter().map(|space| (space.id, client.space(&space.name))).collect_map();
    let sequences = &contents.excerpts.sequences;
    let progress = contents.observer.begin_stage(Stage::ApplyChanges(sequences.entry_count));
    let placement = |space: u32, name: &[u8]| {
        progress.advance(1);
        Some((homes.get(&space)?.clone(), name.to_vec()))
    };
    match sequences.read_from_memory() {
        Some(entries) => raise_sequences_among(entries, &placement).await,
        None => raise_placed_sequences(chain, &placement).await,
    }
}

/// From a sequence's space and name in the backup to those in the cluster; `None` leaves it out.
type SequencePlacement<'a> = &'a dyn Fn(u32, &[u8]) -> Option<(Client, Vec<u8>)>;

/// As [`raise_sequences`], for those that `placement` selects.
pub(super) async fn raise_placed_sequences(
    chain: &[StoredBackup],
    placement: SequencePlacement<'_>,
) -> Result<()> {
    let ends = chain.iter().map(parts_with_sequences).collect::<Result<Vec<_>, _>>()?;
    raise_sequences_among(ExcerptReader::Chain(merge_chain(&ends)?), placement).await
}

async fn raise_sequences_among(
    mut entries: ExcerptReader<'_>,
    placement: SequencePlacement<'_>,
) -> Result<()> {
    let mut raising = FuturesUnordered::new();
    while let Some(BackupEntryOrTombstone { place, held }) = entries.next()? {
        consume_budget().await;
        let Some(KeyOrSequenceValue::Sequence(last)) = held else { continue };
        let Some((client, name)) = placement(place.space, &place.key) else { continue };
        if raising.len() >= IN_FLIGHT_MAX {
            raising.next().await.transpose()?;
        }
        raising.push(async move { client.raise_sequence(name, last).await });
    }
    while raising.next().await.transpose()?.is_some() {}
    Ok(())
}

/// The backup reduced to its last parts, since sequences sort after all keys.
fn parts_with_sequences(backup: &StoredBackup) -> Result<StoredBackup> {
    let mut end = backup.clone();
    for name in std::mem::take(&mut end.manifest.parts).into_iter().rev() {
        end.manifest.parts.insert(0, name);
        // A tombstone does not show what kind of value it replaced.
        if let Some(BackupEntryOrTombstone { held: Some(KeyOrSequenceValue::Key { .. }), .. }) =
            end.read_entries().next()?
        {
            break;
        }
    }
    Ok(end)
}

#[cfg(test)]
mod tests {
    use super::*;
    use flate2::Compression;
    use flate2::write::GzEncoder;
    use key_files::backup_entry::{BackupKeyExpiry, EntrySortKey};
    use std::io::Write;

    /// Only the parts that hold sequences are read.
    #[test]
    fn sequences_are_at_the_end() {
        let folder = tempfile::tempdir().expect("a folder");
        let key =
            Some(KeyOrSequenceValue::Key { value: b"v".into(), version: 1, stay: BackupKeyExpiry::Forever });
        let sequence = |last| Some(KeyOrSequenceValue::Sequence(last));
        let parts = [
            ("1", vec![("a", key.clone())]),
            ("2", vec![("b", key), ("c", sequence(3))]),
            ("3", vec![("d", None), ("e", sequence(5))]),
            ("4", vec![("f", sequence(7))]),
        ];
        for (name, entries) in &parts {
            let file = std::fs::File::create(folder.path().join(name)).expect("a file");
            let mut file = GzEncoder::new(file, Compression::fast());
            file.write_all(b"flotilla backup 1\n").expect("written");
            for (key, held) in entries {
                let place = EntrySortKey { key: key.as_bytes().into(), ..EntrySortKey::default() };
                BackupEntryOrTombstone { place, held: held.clone() }.write_entry(&mut file).expect("written");
            }
            file.finish().expect("written");
        }
        let mut backup =
            StoredBackup { folder: folder.path().into(), manifest: Default::default(), _lock: None };
        backup.manifest.parts = parts.iter().map(|(name, _)| (*name).to_owned()).collect();
        let end = parts_with_sequences(&backup).expect("readable");
        assert_eq!(end.manifest.parts, ["2", "3", "4"]);
    }
}
