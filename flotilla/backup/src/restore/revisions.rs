//! Raises the cluster's revisions and lease ids above those of the cluster that it replaces.
//!
//! This must precede restoring keys: otherwise a restored value could get the ETag that another one had. The backup's own cluster
//! has never stopped counting, and each tree has a floor of its own. In both cases the shards keep their watches.

use super::options::{RestoreOptions, TREE_KIND};
use crate::cluster::connector::Context;
use crate::datasets::space_kind::SpaceKind;
use crate::error::{Error, Result};
use crate::format::manifest::{BackupManifest, StoredBackup};
use crate::observer::Observer;
use client::Client;
use client::tree::{Tree, TreeCommand, TreeError};
use kvserver::machine::tree_revision_floor;
use proto::Revision;
use raftstore::{SystemClock, WallClockSource};
use serde_json::json;
use std::collections::BTreeSet;
use trees::floor::{scale_shard_floor, takes_scaled_floor};

/// The highest revision that a restore can be asked to continue above. Versions reach twice that, and must stay below 2^53.
pub const REVISIONS_ABOVE_MAX: u64 = 3 << 50;

/// Which revisions one restore raises.
pub(super) struct RevisionPlan {
    is_own_backup: bool,
    raises_shards: bool,
    /// `--revisions-above`.
    above: Option<u64>,
    /// `--tree-revisions-above`.
    trees_above: Option<u64>,
    /// The trees that `trees_above` applies to; none means all.
    trees: BTreeSet<String>,
    /// Whether it raises a tree that is in use, which ends that tree's history.
    pub(super) discards_history: bool,
}

impl RevisionPlan {
    pub(super) async fn new(
        options: &RestoreOptions,
        manifest: &BackupManifest,
        is_own_backup: bool,
        client: &Client,
        observer: &dyn Observer,
    ) -> Result<Self> {
        let moves_here = !is_own_backup && options.selects_whole_datasets();
        let has_spaces = options.is_whole() || !options.whole_datasets(SpaceKind::NAME).is_empty();
        let mut plan = Self {
            is_own_backup,
            raises_shards: options.revisions_above.is_some() || (moves_here && has_spaces),
            above: options.revisions_above,
            trees_above: options.tree_revisions_above,
            trees: options.whole_datasets(TREE_KIND),
            discards_history: false,
        };
        if plan.raises_shards || plan.trees_above.is_some() {
            let states = client.tree_states().await?;
            plan.discards_history = states
                .iter()
                .any(|(tree, state)| state.keys > 0 && (plan.raises_shards || plan.selects(tree)));
        }
        if moves_here && plan.trees_above.is_none() {
            warn_of_trees_ahead(manifest, observer);
        }
        Ok(plan)
    }

    /// A line for the plan, or nothing.
    pub(super) fn describe(&self) -> &'static str {
        if self.discards_history {
            "  revisions are raised: the cluster's trees keep their keys, but lose their history\n"
        } else if self.raises_shards {
            "  revisions are raised, so watchers must list their keys again\n"
        } else {
            ""
        }
    }

    /// Raises the shards and the existing trees. A repetition only raises them further.
    pub(super) async fn raise(
        &self,
        backup: &StoredBackup,
        context: &Context,
        client: &Client,
    ) -> Result<()> {
        if self.raises_shards {
            self.raise_shards(&backup.manifest, context).await?;
        }
        if let Some(revision) = self.trees_above {
            for tree in client.trees().await?.iter().filter(|tree| self.selects(tree)) {
                raise_floor(tree, floor_above(tree, revision)).await?;
            }
        }
        Ok(())
    }

    /// The revision at which a loaded tree continues. It skips the one at which an earlier watcher would resume.
    pub(super) async fn first_revision(
        &self,
        tree: &Tree,
        manifest: &BackupManifest,
    ) -> Result<u64, TreeError> {
        let mut floor =
            raise_floor(tree, self.trees_above.map_or(0, |above| floor_above(tree, above))).await?;
        // The backup's own cluster knows how far the tree has counted, unless it has lost the tree since.
        if !self.is_own_backup || manifest.tree_revisions.get(tree.name()).is_some_and(|known| *known > floor)
        {
            floor = raise_floor(tree, manifest.tree_floor(tree.name(), SystemClock.now_ms())).await?;
        }
        // The incarnation exceeds the shard's revision, which is above any earlier tree's and was raised above any other cluster's.
        Ok(if floor == 0 { tree.state().await?.incarnation + 1 } else { floor + 2 })
    }

    fn selects(&self, tree: &Tree) -> bool {
        self.trees.is_empty() || self.trees.contains(tree.name())
    }

    async fn raise_shards(&self, manifest: &BackupManifest, context: &Context) -> Result<()> {
        let now_ms = SystemClock.now_ms();
        if now_ms < manifest.taken_ms && self.above.is_none() {
            context.observer.warn(&format!(
                "this machine's clock is before the backup's time, {}: if the backup was restored before, fencing tokens may be \
                 lower than that cluster's; see --revisions-above",
                manifest.taken
            ));
        }
        let highest = Revision(manifest.highest_revision.max(self.above.unwrap_or(0)));
        let floor = kvserver::revision_floor(highest, manifest.taken_ms, now_ms);
        let raised = context.post("/v1/revisions", json!({"floor": floor.0})).await;
        raised.map_err(|why| Error::Failed(format!("cannot raise the cluster's revisions: {why}")))
    }
}

/// Returns the tree's new floor.
pub(super) async fn raise_floor(tree: &Tree, at_least: u64) -> Result<u64, TreeError> {
    Ok(tree.execute(&TreeCommand::RaiseFloor(at_least)).await?.amount)
}

/// Warns of trees whose floor counts from their backup, because the clock's is lower.
fn warn_of_trees_ahead(manifest: &BackupManifest, observer: &dyn Observer) {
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
