//! Lets `DEL` and `FLUSHDB` remove keys whose values every replica has lost. Both read what they remove, and so would never succeed.

use super::CommandEngine;
use crate::key_layout::{is_redis_head, split_item_key};
use crate::keyspace::remove_all_keys;
use crate::outage::STALL_TIME;
use crate::read_cache::StoreKey;
use crate::unit::AtomicCommandBatch;
use client::{Client, Error};
use common::btree::CollectBTree;
use proto::LostValueQuery;
use tokio::time::timeout;

impl CommandEngine {
    /// Removes all keys of database `db` through `client`; atomically if they are few.
    ///
    /// # Errors
    /// Those of the client.
    pub async fn flush_database(&self, db: u16, client: &Client) -> Result<(), Error> {
        let is_of_redis = |key: &[u8]| is_redis_head(split_item_key(key).map_or(key, |(head, ..)| head));
        loop {
            // A failed read has also made the damage known.
            match remove_all_keys(client).await {
                Err(Error::Unavailable { .. }) if self.delete_known_losses(db, &is_of_redis).await? > 0 => {}
                result => return result,
            }
        }
    }

    /// If the unit is a lone `DEL` or `UNLINK` that `has_stalled` or would, deletes those of its keys whose heads are lost, and counts
    /// them. They stay deleted if the rest of the command fails. The sweep finds the items of a collection.
    pub(super) async fn delete_lost_heads(
        &self,
        unit: &AtomicCommandBatch,
        has_stalled: bool,
    ) -> Result<i64, Error> {
        let ([command], []) = (&unit.requests[..], &unit.watched[..]) else { return Ok(0) };
        if !matches!(command.spec.name, "del" | "unlink") {
            return Ok(0);
        }
        let heads = command.named_heads().collect_set();
        if !has_stalled && timeout(STALL_TIME, self.store.probe_heads(&heads)).await.is_ok() {
            return Ok(0);
        }
        self.delete_known_losses(command.db, &|key| heads.contains(&(command.db, key.to_vec()))).await
    }

    /// Returns how many of the selected records it has deleted.
    async fn delete_known_losses(
        &self,
        db: u16,
        is_selected: &(dyn Fn(&[u8]) -> bool + Sync),
    ) -> Result<i64, Error> {
        let mut deleted = 0;
        let mut next = Some(Vec::new());
        while let Some(cursor) = next
            && let Some(page) = self.lost_values.query(LostValueQuery::List { cursor }).await
        {
            for value in page.values {
                if value.space == self.space_name(db) && is_selected(&value.key) {
                    deleted += i64::from(self.delete_if_lost((db, value.key)).await?);
                }
            }
            next = page.cursor;
        }
        Ok(deleted)
    }

    /// Returns whether it has deleted the record.
    async fn delete_if_lost(&self, (db, key): StoreKey) -> Result<bool, Error> {
        let query = LostValueQuery::Confirm { space: self.space_name(db).to_owned(), key };
        let confirmed = self.lost_values.query(query).await.and_then(|mut page| page.values.pop());
        let Some(value) = confirmed else { return Ok(false) };
        match self.database_client(db).delete_if(&value.key, value.unchanged).await {
            Err(Error::VersionMismatch { .. } | Error::NotFound) => Ok(false),
            deletion => deletion.map(|_| true),
        }
    }
}
