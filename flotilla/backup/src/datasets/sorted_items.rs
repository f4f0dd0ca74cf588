//! Sorts a dataset's listing, and encodes items for temporary files.

use super::record_file::{decode_value, encode_value};
use super::sorter::{RecordSorter, SortedRecords};
use crate::error::Error;
use bincode::{Decode, Encode};
use futures_util::TryStreamExt;
use key_files::backup_entry::BackupKeyExpiry;
use service_host::chunks::Blob;
use service_host::dataset::{DataStream, Expiry, Item, ItemClass};

/// Items in the order of their classes and names.
pub struct SortedItems(SortedRecords);

impl SortedItems {
    /// Reads all `items`.
    pub async fn sort(mut items: DataStream<'_, Item>) -> Result<Self, Error> {
        let mut sorter = RecordSorter::default();
        while let Some(item) = items.try_next().await? {
            let key = [&[item.class as u8][..], &item.name[..]].concat();
            sorter.add_record(key, encode_value(&StoredItem::from(item))?)?;
        }
        sorter.into_sorted().await.map(Self)
    }

    /// `None` after the last.
    pub async fn next_item(&mut self) -> Result<Option<Item>, Error> {
        let record = self.0.next_record().await?;
        record.map(|(_, value)| decode_value::<StoredItem>(&value).map(Item::from)).transpose()
    }
}

/// An [`Item`] in a temporary file.
#[derive(Encode, Decode)]
pub(super) struct StoredItem {
    is_metadata: bool,
    name: Vec<u8>,
    bytes: u64,
    summary: String,
    digest: [u8; 32],
    expiry: BackupKeyExpiry,
    blobs: Vec<Blob>,
    revision: u64,
}

impl From<Item> for StoredItem {
    fn from(Item { class, name, bytes, summary, digest, expiry, blobs, revision }: Item) -> Self {
        let expiry = match expiry {
            Expiry::Never => BackupKeyExpiry::Forever,
            Expiry::At(unix_ms) => BackupKeyExpiry::Until(unix_ms),
            Expiry::Lease(ttl_ms) => BackupKeyExpiry::Lease(ttl_ms),
        };
        Self {
            is_metadata: class == ItemClass::Metadata,
            name,
            bytes,
            summary,
            digest,
            expiry,
            blobs,
            revision,
        }
    }
}

impl From<StoredItem> for Item {
    fn from(
        StoredItem { is_metadata, name, bytes, summary, digest, expiry, blobs, revision }: StoredItem,
    ) -> Self {
        let class = if is_metadata { ItemClass::Metadata } else { ItemClass::Contents };
        Self { class, name, bytes, summary, digest, expiry: from_stored_expiry(expiry), blobs, revision }
    }
}

pub(super) fn from_stored_expiry(expiry: BackupKeyExpiry) -> Expiry {
    match expiry {
        BackupKeyExpiry::Forever => Expiry::Never,
        BackupKeyExpiry::Until(unix_ms) => Expiry::At(unix_ms),
        BackupKeyExpiry::Lease(ttl_ms) => Expiry::Lease(ttl_ms),
    }
}
