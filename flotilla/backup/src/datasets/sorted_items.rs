//! Sorts a dataset's listing.

use super::temporary_files::{decode_value, encode_value, new_sorter};
use crate::error::Result;
use common::external_sort::SortedRecords;
use futures_util::TryStreamExt;
use service_host::dataset::{DataStream, Item};
use tokio::task::coop::consume_budget;

/// Items in the order of their classes and names.
pub struct SortedItems(SortedRecords);

impl SortedItems {
    /// Reads all `items`.
    pub async fn sort(mut items: DataStream<'_, Item>) -> Result<Self> {
        let mut sorter = new_sorter();
        while let Some(item) = items.try_next().await? {
            let key = [&[item.class as u8][..], &item.name[..]].concat();
            sorter.add_record(key, encode_value(&item)?)?;
        }
        Ok(Self(sorter.into_sorted()?))
    }

    /// `None` after the last.
    pub async fn next_item(&mut self) -> Result<Option<Item>> {
        // So that the command notices a signal.
        consume_budget().await;
        let record = self.0.next_record()?;
        record.map(|(_, value)| decode_value(&value)).transpose()
    }
}
