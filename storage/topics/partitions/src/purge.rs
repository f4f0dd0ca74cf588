//! Removes the keys, blobs and committed offsets of deleted topics. Their heads and tails are gone, so nothing else changes their entries.

use crate::entry::Entry;
use crate::error::Error;
use crate::group_index::GroupIndex;
use crate::keys;
use crate::staging::release_abandoned_topics;
use crate::store::{BATCH_KEYS, LogStore, decode};
use client::{Range, Record, WritePrecondition};
use service_recipes::scan_prefix;

pub(crate) async fn purge_deleted_topics(store: &LogStore, groups: &GroupIndex) -> Result<(), Error> {
    release_abandoned_topics(store).await?;
    for purge in scan_prefix(&store.reader, keys::PURGES).await? {
        let topic_id = decode(&purge.key, &purge.value)?;
        let prefix = keys::topic_data(topic_id);
        let mut scan = store.client.scan(Range { page_records: BATCH_KEYS as u32, ..Range::prefix(prefix) });
        while let Some(page) = scan.next_page().await? {
            let is_same_partition =
                |a: &Record, b: &Record| keys::parse_data(&a.key).0 == keys::parse_data(&b.key).0;
            for records in page.records.chunk_by(is_same_partition) {
                if !delete_keys(store, records).await? {
                    // Another node is at work.
                    return Ok(());
                }
            }
        }
        groups.purge(topic_id).await?;
        store.client.transaction().delete(&purge.key).commit().await?;
    }
    Ok(())
}

/// Deletes keys of one partition, unless one of their blobs has been released already.
async fn delete_keys(store: &LogStore, records: &[Record]) -> Result<bool, Error> {
    let (mut transaction, mut blobs) = (store.client.transaction(), Vec::new());
    for Record { key, value, .. } in records {
        if keys::parse_data(key).1
            && let Some(blob) = Entry::decode(key, value)?.header.blob
        {
            blobs.push(blob);
            transaction = transaction.when(key, WritePrecondition::Present);
        }
        transaction = transaction.delete(key);
    }
    Ok(store.release_blobs(transaction, &records[0].key, &blobs).await?.commit().await?.held)
}
