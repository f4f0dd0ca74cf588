//! The record of a topic that `flotilla restore` is building. It lets another run continue, and the nodes free what no run will.

use crate::error::Error;
use crate::keys;
use crate::store::LogStore;
use crate::topic::Topic;
use client::{Transaction, WritePrecondition};
use serde::{Deserialize, Serialize};
use service_recipes::{missing_space_as_empty, scan_prefix};
use std::sync::Arc;

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct StagedTopic {
    pub(crate) name: String,
    pub(crate) id: u64,
    pub(crate) partitions: u32,
    /// The topic's id in the backup, and the backup's Unix time and cluster time.
    pub(crate) source: [u64; 3],
    /// Whether the catalog has got it. Offsets may still be missing.
    pub(crate) is_listed: bool,
    /// The topic that it has displaced. Its purge waits, because that deletes offsets which may have to be carried over.
    pub(crate) previous_id: Option<u64>,
}

impl StagedTopic {
    pub(crate) fn decode(value: &[u8]) -> Result<Self, Error> {
        serde_json::from_slice(value).map_err(|error| Error::unreadable(keys::STAGED.as_bytes(), error))
    }

    /// Adds the deletion of this record, and the purge of whichever topic is not in the catalog.
    pub(crate) fn release(&self, mut transaction: Transaction) -> Transaction {
        if !self.is_listed {
            let topic = Topic {
                name: self.name.clone(),
                id: self.id,
                partitions: self.partitions,
                ..Topic::default()
            };
            for partition in Arc::new(topic).all_partitions() {
                transaction = transaction.delete(keys::head(&partition));
            }
        }
        let unlisted_id = if self.is_listed { self.previous_id } else { Some(self.id) };
        if let Some(id) = unlisted_id {
            transaction = transaction.put(keys::purge(id), proto::encode(&id));
        }
        transaction.delete(keys::staged(&self.name))
    }
}

/// Releases the staged topics unless a restore is unfinished. A run that continues one writes its record again.
pub(crate) async fn release_abandoned_topics(store: &LogStore) -> Result<(), Error> {
    let (records, marker) =
        (scan_prefix(&store.reader, keys::STAGED).await?, store.reader.space(chunks::RESTORE_SPACE));
    if records.is_empty() || missing_space_as_empty(marker.get("?").await.map(|_| true))? {
        return Ok(());
    }
    for record in records {
        let unchanged = WritePrecondition::Exactly { version: record.version, revision: record.revision };
        let transaction = store.client.transaction().when(&record.key, unchanged);
        StagedTopic::decode(&record.value)?.release(transaction).commit().await?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_record_keeps_its_layout() {
        let stored =
            r#"{"name":"a","id":7,"partitions":2,"source":[1,2,3],"is_listed":true,"previous_id":5}"#;
        assert_eq!(service_recipes::to_json(&StagedTopic::decode(stored.as_bytes()).unwrap()), stored);
    }
}
