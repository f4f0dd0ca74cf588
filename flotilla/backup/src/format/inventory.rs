//! One pass over the keys of a snapshot or a backup, to find the blobs that they own, incomplete trees, and the cluster's own keys.
//!
//! Owners decide which blobs a backup has, not the records in the chunk space: a record may have outlived its owner, and the other
//! way round. Memory grows by some 100 bytes for each blob.

use super::merge::SortedEntrySource;
use crate::error::Result;
use crate::kinds::blob_owners;
use crate::observer::Observer;
use common::btree::CollectBTree;
use key_files::backup_entry::{BackupEntryOrTombstone, KeyOrSequenceValue};
use kvserver::SEALED_SIGNING_KEY;
use kvserver::service::SpaceJson;
use service_host::chunks::{self, Blob, BlobId};
use service_host::{CLOCK_KEY, CLOCK_SPACE};
use std::collections::{BTreeMap, BTreeSet};
use tokio::task::coop::consume_budget;
use trees::layout::{RootRecord, TreeRoot};

/// See the module.
#[derive(Debug, Default)]
pub(crate) struct BackupInventory {
    /// The length of each blob that a key owns.
    pub(crate) blobs: BTreeMap<BlobId, u64>,
    /// The length of each blob that has a record and is not released.
    pub(crate) recorded: BTreeMap<BlobId, u64>,
    pub(crate) sealed_signing_key: Option<String>,
    /// The value of the cluster clock's key.
    pub(crate) clock: Option<Vec<u8>>,
    /// The trees that were being imported or deleted.
    pub(crate) incomplete_trees: Vec<String>,
}

impl BackupInventory {
    /// Whether [`read`](Self::read) finds anything in the space `name`.
    pub(crate) fn needs_space(name: &str) -> bool {
        [chunks::SPACE, CLOCK_SPACE, access::SPACE, trees::SPACE].contains(&name)
            || !blob_owners(name).is_empty()
    }

    /// Reads all `entries`, which are in these `spaces`. `visit` sees each key with its space and value.
    pub(crate) async fn read(
        spaces: &[SpaceJson],
        entries: impl SortedEntrySource<Held = KeyOrSequenceValue>,
        observer: &dyn Observer,
        mut visit: impl FnMut(&SpaceJson, &[u8], &[u8]),
    ) -> Result<Self> {
        let (mut found, mut released, mut unreadable) = (Self::default(), BTreeSet::new(), None);
        let mut has_unknown_owners = false;
        for_each_key(spaces, entries, |space, key, value| {
            match InventoryKey::classify(&space.name, key, value) {
                Some(InventoryKey::Owner { blobs, unreadable: why }) => {
                    found.blobs.extend(blobs.iter().map(|blob| (blob.id, blob.length)));
                    has_unknown_owners |= why.is_some();
                    // Nothing is wrong with the keys of a service that this build lacks.
                    if why.is_some() && service_catalog::missing_feature(&space.name).is_none() {
                        unreadable = why;
                    }
                }
                Some(InventoryKey::BlobRecord(blob)) => found.recorded.extend([(blob.id, blob.length)]),
                Some(InventoryKey::Garbage(blobs)) => released.extend(blobs.iter().map(|blob| blob.id)),
                Some(InventoryKey::IncompleteTree(name)) => found.incomplete_trees.push(name),
                Some(InventoryKey::SealedSigningKey(sealed)) => found.sealed_signing_key = Some(sealed),
                None if space.name == CLOCK_SPACE && key == CLOCK_KEY.as_bytes() => {
                    found.clock = Some(value.to_vec())
                }
                None => {}
            }
            visit(space, key, value);
        })
        .await?;
        found.recorded.retain(|blob, _| !released.contains(blob));
        if let Some(error) = &unreadable {
            observer.warn(&format!(
                "all blobs are included, because a key that may own some is unreadable: {error}"
            ));
        }
        if has_unknown_owners {
            found.blobs.extend(&found.recorded);
        }
        Ok(found)
    }

    /// The size of all blobs; `None` without any.
    pub(crate) fn file_bytes(&self) -> Option<u64> {
        self.blobs.values().copied().reduce(u64::saturating_add)
    }

    /// Whether a backup keeps this key of the chunk space. Placement, holds and unfinished writes mean nothing in another cluster.
    pub(crate) fn keeps_record(&self, key: &[u8], value: &[u8]) -> bool {
        chunks::parse_blob_record(key, value).is_some_and(|blob| self.blobs.contains_key(&blob.id))
    }
}

/// What a key means for an inventory.
pub(crate) enum InventoryKey {
    /// If it is `unreadable`, it may own more blobs.
    Owner {
        blobs: Vec<Blob>,
        unreadable: Option<Box<str>>,
    },
    BlobRecord(Blob),
    Garbage(Vec<Blob>),
    IncompleteTree(String),
    SealedSigningKey(String),
}

impl InventoryKey {
    pub(crate) fn classify(space: &str, key: &[u8], value: &[u8]) -> Option<Self> {
        match space {
            chunks::SPACE => chunks::parse_blob_record(key, value)
                .map(Self::BlobRecord)
                .or_else(|| chunks::parse_garbage_record(key, value).map(Self::Garbage)),
            access::SPACE if key == SEALED_SIGNING_KEY.as_bytes() => {
                Some(Self::SealedSigningKey(String::from_utf8_lossy(value).into_owned()))
            }
            trees::SPACE => incomplete_tree_name(key, value).map(Self::IncompleteTree),
            _ => {
                let mut blobs = Vec::new();
                let mut unreadable = None;
                for kind in blob_owners(space) {
                    match kind.blobs_of(key, value) {
                        Ok(owned) => blobs.extend(owned),
                        Err(error) => unreadable = Some(error.to_string().into()),
                    }
                }
                blobs.shrink_to_fit();
                (unreadable.is_some() || !blobs.is_empty()).then_some(Self::Owner { blobs, unreadable })
            }
        }
    }
}

/// The name of the tree whose root this record is, unless that tree is complete.
pub(crate) fn incomplete_tree_name(key: &[u8], value: &[u8]) -> Option<String> {
    let root = TreeRoot::parse(key)?;
    (!RootRecord::decode(value)?.is_complete).then(|| root.name().to_owned())
}

/// Calls `visit` with the space, key and value of each of the `entries` in these `spaces`.
pub(crate) async fn for_each_key(
    spaces: &[SpaceJson],
    mut entries: impl SortedEntrySource<Held = KeyOrSequenceValue>,
    mut visit: impl FnMut(&SpaceJson, &[u8], &[u8]),
) -> Result<()> {
    let spaces: BTreeMap<u32, &SpaceJson> = spaces.iter().map(|space| (space.id, space)).collect_map();
    while let Some(BackupEntryOrTombstone { place, held }) = entries.next()? {
        consume_budget().await;
        if let (Some(space), Some(KeyOrSequenceValue::Key { value, .. })) = (spaces.get(&place.space), held) {
            visit(space, &place.key, &value);
        }
    }
    Ok(())
}
