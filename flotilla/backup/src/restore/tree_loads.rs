//! Restores each tree as one load: its keys with their revisions, and its leases, but not its history.
//!
//! All runs of one restore use the same id for their loads. So a resumed run continues a tree, and skips a finished one, to which
//! clients may have written since.

use super::checkpoint::{RestoreCounter, RestoreOwnershipClaim};
use super::contents::RestoreContents;
use crate::error::Error;
use crate::format::manifest::{StoredBackup, merge_chain};
use crate::format::merge::SortedEntrySource;
use crate::observer::Observer;
use bytes::Bytes;
use client::Client;
use client::tree::{Tree, TreeError, TreeLoader, TreeRefusal};
use key_files::backup_entry::{BackupEntryOrTombstone, KeyOrSequenceValue};
use rand::RngExt;
use tokio::task::coop::consume_budget;
use trees::layout::{RootRecord, TreeRoot};

/// One tree, whose records arrive in order.
struct TreeRestore {
    tree: Tree,
    loader: TreeLoader,
    retention_ms: u64,
    /// Further versions of this key are older.
    last_key: Bytes,
}

pub(super) async fn restore_trees(
    (chain, contents): (&[StoredBackup], &RestoreContents),
    client: &Client,
    run: &RestoreOwnershipClaim,
) -> Result<(), Error> {
    let Some(space) = contents.tree_space() else { return Ok(()) };
    let (mut entries, mut current) = (merge_chain(chain)?, None::<TreeRestore>);
    while let Some(BackupEntryOrTombstone { place, held }) = entries.next()? {
        consume_budget().await;
        let Some(KeyOrSequenceValue::Key { value, .. }) = held.filter(|_| place.space == space) else {
            continue;
        };
        let Some((root, rest)) = TreeRoot::split(&place.key) else {
            return Err(foreign_key_error(&place.key));
        };
        if rest.is_empty() {
            finish(current.take()).await?;
            let record = RootRecord::decode(&value).ok_or_else(|| foreign_key_error(&place.key))?;
            current = begin(client.tree(root.name())?, record, run, &*contents.observer).await?;
        } else if let Some(current) = current.as_mut().filter(|it| it.tree.routing_key() == root.key()) {
            current.add_record(root, &place.key, value).await?;
        }
    }
    finish(current).await
}

/// `None` if the tree is left as it is.
async fn begin(
    tree: Tree,
    record: RootRecord,
    run: &RestoreOwnershipClaim,
    observer: &dyn Observer,
) -> Result<Option<TreeRestore>, Error> {
    if !record.is_complete {
        observer.warn(&format!(
            "the tree {} is left out: the backup was taken while it was imported or deleted",
            tree.name()
        ));
        return Ok(None);
    }
    let load = run
        .read_count(RestoreCounter::TreeLoadId)
        .await?
        .unwrap_or_else(|| raftstore::random().random_range(1..u64::MAX));
    // This also fails if another run has taken over.
    run.save_count(RestoreCounter::TreeLoadId, load).await?;
    match tree.begin_load(load, true).await {
        Err(TreeError::Refused(TreeRefusal::Loaded)) => Ok(None),
        loader => Ok(Some(TreeRestore {
            loader: loader?,
            tree,
            retention_ms: record.retention_ms,
            last_key: Bytes::new(),
        })),
    }
}

/// The load's incarnation exceeds its shard's revision. That is above the replaced tree's, and was raised above any other cluster's.
async fn finish(restore: Option<TreeRestore>) -> Result<(), Error> {
    let Some(TreeRestore { tree, loader, retention_ms, .. }) = restore else { return Ok(()) };
    loader.finish(tree.state().await?.incarnation + 1, Some(retention_ms)).await?;
    Ok(())
}

impl TreeRestore {
    async fn add_record(
        &mut self,
        root: TreeRoot<'_>,
        record: &[u8],
        value: Vec<u8>,
    ) -> Result<(), TreeError> {
        if let Some((lease, ttl_ms)) = root.parse_lease(record, &value) {
            return self.loader.add_lease(lease, ttl_ms).await;
        }
        let Some(version) = root.parse_version(record).filter(|it| *it.key() != self.last_key) else {
            return Ok(());
        };
        self.last_key = version.key().into_owned().into();
        if version.is_deletion() {
            Ok(())
        } else {
            let attributes = Bytes::copy_from_slice(version.attributes());
            self.loader.add_key(self.last_key.clone(), value.into(), version.counters(), attributes).await
        }
    }
}

fn foreign_key_error(key: &[u8]) -> Error {
    Error::Failed(format!("the backup's space {} has a key of no tree: {}", trees::SPACE, key.escape_ascii()))
}
