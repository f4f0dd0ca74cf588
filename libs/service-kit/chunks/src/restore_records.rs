//! The records of blobs as a restore writes them. It runs in a command, which has a client and no chunk storage.

use crate::blob::{Blob, BlobId};
use crate::config::Config;
use crate::losses;
use crate::records::Records;
use client::{Client, Error, Transaction};
use std::collections::BTreeSet;
use std::time::Duration;

/// Begins, commits and releases blobs. A command does not know the nodes' settings, so the default periods apply.
pub struct BlobRecordClient(Records);

impl BlobRecordClient {
    /// Does no I/O. Keep the value, because it caches the cluster's shards.
    pub fn new(client: &Client) -> Self {
        Self(Records::new(client))
    }

    /// Records a new blob as pending, in the shard of `owner_key`. The nodes accept its chunks from then on.
    ///
    /// # Errors
    /// As a put.
    pub async fn begin(&self, owner_key: &[u8], length: u64, random: u128) -> Result<Blob, Error> {
        let id = BlobId::new(self.0.shard_tag(owner_key).await?, random);
        self.0.begin(id, Config::default().pending_ttl(), false).await?;
        Ok(Blob { id, length })
    }

    /// Extends a pending blob's deadline; returns whether it is still pending.
    ///
    /// # Errors
    /// As a transaction.
    pub async fn renew(&self, blob: BlobId) -> Result<bool, Error> {
        self.0.renew(blob, Config::default().pending_ttl()).await
    }

    /// The blobs in which the nodes have found a chunk without an intact copy.
    ///
    /// # Errors
    /// As a scan.
    pub async fn list_damaged(&self) -> Result<BTreeSet<BlobId>, Error> {
        Ok(losses::read(&self.0).await?.into_iter().map(|chunk| chunk.blob).collect())
    }

    /// As [`StagedBlob::commit_in`](crate::StagedBlob::commit_in).
    pub fn commit_in(transaction: Transaction, blob: Blob) -> Transaction {
        Records::commit_in(transaction, blob)
    }

    /// As [`Chunks::release`](crate::Chunks::release).
    ///
    /// # Errors
    /// If the cluster's time is unknown.
    pub async fn release(
        &self,
        transaction: Transaction,
        owner_key: &[u8],
        blobs: &[Blob],
    ) -> Result<Transaction, Error> {
        self.0
            .release_in(transaction, owner_key, blobs, Duration::from_millis(Config::default().grace_ms))
            .await
    }
}
