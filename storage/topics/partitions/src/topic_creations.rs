//! The record by which every node notices that a topic was created.

use crate::error::Error;
use crate::keys;
use crate::store::LogStore;
use client::Transaction;
use proto::FormatLevel;
use std::time::Duration;

/// It outlasts a listing, so that a creation cannot come and go unnoticed.
const LAST_CREATED_TTL: Duration = Duration::from_secs(60);

/// Adds the write that outdates all listings to the `transaction` that creates the topic `id`.
pub(crate) fn record_creation(
    store: &LogStore,
    transaction: Transaction,
    id: u64,
) -> Result<Transaction, Error> {
    Ok(match records_creations(store)? {
        true => transaction.put_for(keys::LAST_CREATED, proto::encode(&id), LAST_CREATED_TTL),
        false => transaction,
    })
}

/// Nodes of earlier releases do not.
pub(crate) fn records_creations(store: &LogStore) -> Result<bool, Error> {
    Ok(store.format_level()? >= FormatLevel::CLUSTER_SETTINGS)
}
