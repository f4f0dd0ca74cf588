//! Names the files, records and time ranges that a backup holds without all of their chunks.

use super::inventory::for_each_key;
use super::merge::SortedEntrySource;
use crate::error::Result;
use crate::kinds::blob_owners;
use common::terminal_escape::escape_line;
use key_files::backup_entry::KeyOrSequenceValue;
use kvserver::service::SpaceJson;
use serde::{Deserialize, Serialize};
use service_host::chunks::{Blob, BlobId};
use std::collections::BTreeSet;
use std::fmt;

/// The most items that are named, which bounds the manifest.
const NAMES_MAX: usize = 1_000;

/// Chunks, each by its blob and its number.
pub(crate) type ChunkSet = BTreeSet<(BlobId, u32)>;

/// What a backup lacks because the cluster had lost it.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct BackupDamage {
    pub(crate) chunks: u64,
    /// The number of keys that own lost chunks.
    pub items: u64,
    /// The first of these, each as `KIND: NAME`.
    pub(crate) names: Vec<String>,
}

impl BackupDamage {
    /// Finds the owners of the `missing` chunks among `entries`; `None` if no chunk is missing.
    pub(crate) async fn find(
        spaces: &[SpaceJson],
        entries: impl SortedEntrySource<Held = KeyOrSequenceValue>,
        missing: &ChunkSet,
    ) -> Result<Option<Self>> {
        if missing.is_empty() {
            return Ok(None);
        }
        let mut damage = Self { chunks: missing.len() as u64, ..Self::default() };
        let is_damaged = |blob: &Blob| missing.range((blob.id, 0)..=(blob.id, u32::MAX)).next().is_some();
        for_each_key(spaces, entries, |space, key, value| {
            for kind in blob_owners(&space.name) {
                if kind.blobs_of(key, value).is_ok_and(|blobs| blobs.iter().any(is_damaged)) {
                    damage.items += 1;
                    if damage.names.len() < NAMES_MAX {
                        damage.names.push(format!("{}: {}", kind.name(), kind.describe(key, value)));
                    }
                }
            }
        })
        .await?;
        damage.names.sort_unstable();
        Ok(Some(damage))
    }
}

impl fmt::Display for BackupDamage {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "the backup lacks {} chunks, so {} items are damaged:", self.chunks, self.items)?;
        self.names.iter().try_for_each(|name| write!(f, "\n  {}", escape_line(name)))?;
        match self.items.saturating_sub(self.names.len() as u64) {
            0 => Ok(()),
            more => write!(f, "\n  and {more} more"),
        }
    }
}
