//! Sorts a dataset's listing, and encodes items for temporary files.

use super::record_file::{decode_value, encode_value};
use super::sorter::{RecordSorter, SortedRecords};
use crate::error::Result;
use futures_util::TryStreamExt;
use service_host::dataset::{DataStream, Item};

/// Items in the order of their classes and names.
pub struct SortedItems(SortedRecords);

impl SortedItems {
    /// Reads all `items`.
    pub async fn sort(mut items: DataStream<'_, Item>) -> Result<Self> {
        let mut sorter = RecordSorter::default();
        while let Some(item) = items.try_next().await? {
            let key = [&[item.class as u8][..], &item.name[..]].concat();
            sorter.add_record(key, encode_value(&item)?)?;
        }
        sorter.into_sorted().await.map(Self)
    }

    /// `None` after the last.
    pub async fn next_item(&mut self) -> Result<Option<Item>> {
        let record = self.0.next_record().await?;
        record.map(|(_, value)| decode_value(&value)).transpose()
    }
}
