//! Replaces a tree's contents with keys that keep their revisions, for imports and restores.

use super::error::TreeError;
use super::handle::Tree;
use bytes::Bytes;
use std::time::Duration;
use trees::{KeyCounters, LoadedItem, TreeCommand, TreeRefusal};

/// The size of one command, unless it has a single key.
const BATCH_BYTES_MAX: usize = 512 << 10;

/// What an item counts for beside its key and value. This also limits their number.
const ITEM_OVERHEAD_BYTES: usize = 128;

const CLEARING_POLL_INTERVAL: Duration = Duration::from_millis(100);

/// A load in progress. The tree serves no client until a load [finishes](Self::finish), or it is deleted.
#[derive(Debug)]
pub struct TreeLoader {
    tree: Tree,
    load: u64,
    keys: Vec<(Bytes, Bytes, KeyCounters, Bytes)>,
    leases: Vec<LoadedItem<'static>>,
    bytes: usize,
}

impl Tree {
    /// Empties the tree for the load with the id `load`, or continues that load. See [`TreeCommand::BeginLoad`].
    pub async fn begin_load(&self, load: u64, replaces: bool) -> Result<TreeLoader, TreeError> {
        let mut begun = self.execute(&TreeCommand::BeginLoad { load, replaces }).await;
        while begun == Err(TreeRefusal::NotServing.into()) {
            tokio::time::sleep(CLEARING_POLL_INTERVAL).await;
            // Beginning again would take the tree back from a later load.
            begun = self.execute(&TreeCommand::Load { load, items: Vec::new() }).await;
        }
        begun.map(|_| TreeLoader { tree: self.clone(), load, keys: Vec::new(), leases: Vec::new(), bytes: 0 })
    }
}

impl TreeLoader {
    /// Adds or replaces a key; with version 0, removes it. For `attributes`, see [`TreeEntry`](super::TreeEntry).
    pub async fn add_key(
        &mut self,
        key: Bytes,
        value: Bytes,
        counters: KeyCounters,
        attributes: Bytes,
    ) -> Result<(), TreeError> {
        self.make_room(key.len() + value.len() + attributes.len()).await?;
        self.keys.push((key, value, counters, attributes));
        Ok(())
    }

    /// Extends the value of the key that the previous call added.
    #[doc(hidden)]
    pub fn extend_last_value(&mut self, tail: &[u8]) {
        if let Some((_, value, ..)) = self.keys.last_mut() {
            let mut longer = Vec::from(std::mem::take(value));
            longer.extend_from_slice(tail);
            (*value, self.bytes) = (longer.into(), self.bytes + tail.len());
        }
    }

    /// Adds a lease, whose TTL starts when the load finishes.
    pub async fn add_lease(&mut self, lease: i64, ttl_ms: u64) -> Result<(), TreeError> {
        self.make_room(0).await?;
        self.leases.push(LoadedItem::Lease { lease, ttl_ms });
        Ok(())
    }

    /// Stores what was added.
    pub async fn flush(&mut self) -> Result<(), TreeError> {
        let keys = self.keys.iter().map(|(key, value, counters, attributes)| LoadedItem::Key {
            key,
            value,
            counters: *counters,
            attributes,
        });
        let items = keys.chain(self.leases.iter().copied()).collect();
        self.tree.execute(&TreeCommand::Load { load: self.load, items }).await?;
        (self.keys, self.leases, self.bytes) = Default::default();
        Ok(())
    }

    /// Opens the tree to clients, and returns its revision. See [`TreeCommand::FinishLoad`].
    pub async fn finish(mut self, revision: u64, retention_ms: Option<u64>) -> Result<u64, TreeError> {
        self.flush().await?;
        Ok(self
            .tree
            .execute(&TreeCommand::FinishLoad { load: self.load, revision, retention_ms })
            .await?
            .revision)
    }

    async fn make_room(&mut self, bytes: usize) -> Result<(), TreeError> {
        if self.bytes > 0 && self.bytes + bytes > BATCH_BYTES_MAX {
            self.flush().await?;
        }
        self.bytes += bytes + ITEM_OVERHEAD_BYTES;
        Ok(())
    }
}
