//! Restores each tree as one load: its keys with their revisions, and its leases, but not its history.
//!
//! All runs of one restore use the same id for their loads. So a resumed run continues a tree, and skips a finished one, to which
//! clients may have written since. A load never replaces a tree that has keys.

use super::active::ActiveRestore;
use super::checkpoint::{RestoreCounter, RestoreOwnershipClaim};
use super::contents::RestoreContents;
use super::revisions::{RevisionPlan, raise_floor};
use super::selection::LoadSelection;
use crate::error::{Error, Result};
use crate::format::manifest::{BackupManifest, StoredBackup};
use crate::format::merge::SortedEntrySource;
use crate::format::tree_history::TreeHistoryFilter;
use crate::observer::Stage;
use bytes::Bytes;
use client::tree::{Tree, TreeError, TreeLoader, TreeRefusal};
use key_files::backup_entry::{BackupEntryOrTombstone, KeyOrSequenceValue};
use rand::RngExt;
use tokio::task::coop::consume_budget;
use trees::layout::{RootRecord, TreeRoot};

/// What a record may add to a request beside its key and value.
const RECORD_OVERHEAD_BYTES: usize = 64;

/// One tree, whose records arrive in order.
struct TreeRestore {
    tree: Tree,
    loader: TreeLoader,
    /// At least what the loader holds. Its own batches ignore a lowered `limits.batch_bytes_max`.
    pending_bytes: usize,
    retention_ms: u64,
}

/// Loads the selected trees, from the checkpoint on.
pub(super) async fn restore_trees(
    chain: &[StoredBackup],
    contents: &RestoreContents,
    selection: &LoadSelection,
    ActiveRestore { client, run, .. }: &ActiveRestore,
    revisions: &RevisionPlan,
) -> Result<()> {
    let Some(space) = contents.tree_space() else { return Ok(()) };
    let (mut entries, mut current) = (contents.excerpts.trees.read_entries(chain)?, None::<TreeRestore>);
    let progress = contents.observer.begin_stage(Stage::RestoreKeys(contents.excerpts.trees.entry_count));
    let batch_bytes_max = client.cached_cluster().limits.batch_bytes_max;
    // Backups of earlier releases have the history.
    let mut history = TreeHistoryFilter::default();
    while let Some(BackupEntryOrTombstone { place, held }) = entries.next()? {
        consume_budget().await;
        let Some(KeyOrSequenceValue::Key { value, .. }) = held.filter(|_| place.space == space) else {
            continue;
        };
        progress.advance(1);
        if !selection.includes_key(trees::SPACE, &place.key) || history.is_history(&place.key) {
            continue;
        }
        let Some((root, rest)) = TreeRoot::split(&place.key) else {
            return Err(foreign_key_error(&place.key));
        };
        if rest.is_empty() {
            finish(current.take(), &chain[0].manifest, revisions).await?;
            let record = RootRecord::decode(&value).ok_or_else(|| foreign_key_error(&place.key))?;
            current = begin(client.tree(root.name())?, record, run, contents).await?;
        } else if let Some(current) = current.as_mut().filter(|it| it.tree.routing_key() == root.key()) {
            current.add_record(batch_bytes_max, root, &place.key, value).await?;
        }
    }
    finish(current, &chain[0].manifest, revisions).await
}

/// `None` if the tree is left as it is.
async fn begin(
    tree: Tree,
    record: RootRecord,
    run: &RestoreOwnershipClaim,
    contents: &RestoreContents,
) -> Result<Option<TreeRestore>> {
    if !record.is_complete {
        contents.observer.warn(&format!(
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
    // A tree that has a floor records its last revision there when it is cleared.
    raise_floor(&tree, 0).await?;
    match tree.begin_load(load, false).await {
        Err(TreeError::Refused(TreeRefusal::NotEmpty)) => Err(Error::Failed(format!(
            "clients have written to the tree {0} since the plan: stop them, discard their keys with `flotilla tree delete {0}`, and \
             run the same command; or keep their keys by abandoning this restore and repeating it with --into-existing",
            tree.name()
        ))),
        Err(TreeError::Refused(TreeRefusal::Loaded)) => Ok(None),
        loader => Ok(Some(TreeRestore {
            loader: loader?,
            pending_bytes: 0,
            tree,
            retention_ms: record.retention_ms,
        })),
    }
}

async fn finish(
    restore: Option<TreeRestore>,
    manifest: &BackupManifest,
    revisions: &RevisionPlan,
) -> Result<()> {
    let Some(TreeRestore { tree, mut loader, retention_ms, .. }) = restore else { return Ok(()) };
    // This fails if another load has taken over, whose tree must not be raised.
    loader.flush().await?;
    let revision = revisions.first_revision(&tree, manifest).await?;
    loader.finish(revision, Some(retention_ms)).await?;
    Ok(())
}

impl TreeRestore {
    async fn add_record(
        &mut self,
        batch_bytes_max: usize,
        root: TreeRoot<'_>,
        record: &[u8],
        value: Vec<u8>,
    ) -> Result<(), TreeError> {
        let bytes = record.len() + value.len() + RECORD_OVERHEAD_BYTES;
        if self.pending_bytes + bytes > batch_bytes_max && root.tail_owner(record).is_none() {
            self.loader.flush().await?;
            self.pending_bytes = 0;
        }
        self.pending_bytes += bytes;
        if let Some((lease, ttl_ms)) = root.parse_lease(record, &value) {
            return self.loader.add_lease(lease, ttl_ms).await;
        }
        if root.tail_owner(record).is_some() {
            self.loader.extend_last_value(&value);
            return Ok(());
        }
        let Some(version) = root.parse_version(record) else {
            return Ok(());
        };
        let attributes = Bytes::copy_from_slice(version.attributes());
        self.loader
            .add_key(version.key().into_owned().into(), value.into(), version.counters(), attributes)
            .await
    }
}

fn foreign_key_error(key: &[u8]) -> Error {
    Error::Failed(format!("the backup's space {} has a key of no tree: {}", trees::SPACE, key.escape_ascii()))
}
