//! Which trees a restore replaces, and the revisions at which they continue.

use crate::error::Error;
use crate::format::manifest::BackupManifest;
use crate::observer::Observer;
use client::Client;
use client::tree::{Tree, TreeCommand, TreeError};
use common::btree::CollectBTree;
use kvserver::machine::tree_revision_floor;
use proto::Revision;
use raftstore::{SystemClock, WallClockSource};
use std::collections::BTreeSet;
use trees::floor::{scale_shard_floor, takes_scaled_floor};
use trees::layout::{RootRecord, TreeRoot};

/// See the module.
#[derive(Default)]
pub(super) struct TreeLoadPlan {
    /// The complete trees of the backup.
    available: BTreeSet<String>,
    /// Those that `--tree` names; none means all.
    selected: BTreeSet<String>,
    /// Whether the cluster is at [`proto::FormatLevel::TREE_FLOORS`].
    has_floors: bool,
    /// Whether the backup is the cluster's own.
    pub(super) is_own_backup: bool,
}

impl TreeLoadPlan {
    /// Takes a record of the backup's trees.
    pub(super) fn collect(&mut self, key: &[u8], value: &[u8]) {
        let root =
            TreeRoot::parse(key).filter(|_| RootRecord::decode(value).is_some_and(|it| it.is_complete));
        self.available.extend(root.map(|root| root.name().to_owned()));
    }

    /// Limits the restore to `names`, if there are any. Returns the options that do so, in one spelling.
    pub(super) fn select(&mut self, names: &[String], has_floors: bool) -> Result<String, Error> {
        if let Some(name) = names.iter().find(|name| !self.available.contains(*name)) {
            let available = Vec::from_iter(self.available.iter().map(String::as_str)).join(", ");
            return Err(Error::Failed(format!(
                "the backup has no complete tree {name}; it has: {available}"
            )));
        }
        if !names.is_empty() && !has_floors {
            return Err(Error::Failed(
                "--tree needs nodes of this release, and `flotilla upgrade finish`".to_owned(),
            ));
        }
        (self.selected, self.has_floors) = (names.iter().cloned().collect_set(), has_floors);
        Ok(self.selected.iter().flat_map(|name| [" --tree ", name.as_str()]).collect())
    }

    /// Whether the restore writes nothing but some trees.
    pub(super) fn is_selective(&self) -> bool {
        !self.selected.is_empty()
    }

    /// Whether the restore takes this key of a restored space. A tree's etcd users are stored under its root too.
    pub(super) fn includes(&self, key: &[u8]) -> bool {
        !self.is_selective()
            || TreeRoot::split(key).is_some_and(|(root, _)| self.selected.contains(root.name()))
    }

    /// Tells what a load into a cluster with trees does to them.
    pub(super) fn warn_of_replacement(&self, observer: &dyn Observer) {
        if !self.available.is_empty() {
            let names = Vec::from_iter(self.available.iter().map(String::as_str)).join(", ");
            observer.warn(&format!(
                "these trees are replaced whole, and lose any newer keys and their history: {names}. \
                 --tree NAME --replace keeps the history, and --tree NAME --into-existing also the newer keys"
            ));
        }
    }

    /// Fails if a selected tree holds keys or leases.
    pub(super) async fn require_empty(&self, client: &Client) -> Result<(), Error> {
        for (tree, state) in client.tree_states().await? {
            let name = tree.name();
            if self.selected.contains(name) && (state.keys > 0 || state.leases > 0) {
                return Err(Error::Failed(format!(
                    "the tree {name} is not empty: --replace puts it back as it was, --into-existing keeps what the backup lacks, \
                     and --as NAME restores beside it"
                )));
            }
        }
        Ok(())
    }

    /// Makes the cluster's trees continue above `revision`, also those that the backup lacks.
    pub(super) async fn raise_existing(&self, client: &Client, revision: u64) -> Result<(), Error> {
        for tree in client.trees().await? {
            if self.includes(tree.routing_key()) {
                self.raise_floor(&tree, floor_above(&tree, revision)).await?;
            }
        }
        Ok(())
    }

    /// Returns the tree's new floor, or 0 if the cluster keeps none.
    pub(super) async fn raise_floor(&self, tree: &Tree, at_least: u64) -> Result<u64, TreeError> {
        if !self.has_floors {
            return Ok(0);
        }
        Ok(tree.execute(&TreeCommand::RaiseFloor(at_least)).await?.amount)
    }

    /// The revision at which a loaded tree continues. It skips the one at which an earlier watcher would resume.
    pub(super) async fn first_revision(
        &self,
        tree: &Tree,
        manifest: &BackupManifest,
        above: Option<u64>,
    ) -> Result<u64, TreeError> {
        let mut floor = self.raise_floor(tree, above.map_or(0, |above| floor_above(tree, above))).await?;
        // The backup's own cluster knows how far the tree has counted, unless it has lost the tree since.
        if !self.is_own_backup || manifest.tree_revisions.get(tree.name()).is_some_and(|known| *known > floor)
        {
            floor = self.raise_floor(tree, manifest.tree_floor(tree.name(), SystemClock.now_ms())).await?;
        }
        // The incarnation exceeds the shard's revision, which is above the replaced tree's and was raised above any other cluster's.
        Ok(if floor == 0 { tree.state().await?.incarnation + 1 } else { floor + 2 })
    }
}

/// Warns of trees whose floor counts from their backup, because the clock's is lower.
pub(super) fn warn_of_trees_ahead(manifest: &BackupManifest, observer: &dyn Observer) {
    let shards =
        kvserver::revision_floor(Revision(manifest.highest_revision), manifest.taken_ms, manifest.taken_ms);
    for (name, revision) in &manifest.tree_revisions {
        if takes_scaled_floor(name, *revision) && *revision >= scale_shard_floor(shards.0) {
            observer.warn(&format!(
                "the tree {name} is at the unusually high revision {revision}: if an older backup was restored after this one \
                 was taken, pass the last revision that its clients saw as --tree-revisions-above"
            ));
        }
    }
}

fn floor_above(tree: &Tree, revision: u64) -> u64 {
    let now_ms = SystemClock.now_ms();
    tree_revision_floor(tree.name(), revision, now_ms, now_ms)
}
