//! What a restore is asked to do, and which of its two methods does that.
//!
//! **Whole spaces, whole trees under their own names, and the whole backup are loaded in bulk, unless `--replace` is given.**
//! Everything else is compared with the cluster, and only the differences are written.

use crate::datasets::compare::Comparison;
use crate::datasets::selector::{Selector, SelectorSet};
use crate::datasets::space_kind::SpaceKind;
use crate::format::manifest::BackupManifest;
use crate::store::path::BackupPath;
use service_host::dataset::ItemFilter;
use std::path::PathBuf;
use std::time::Duration;

pub(super) const TREE_KIND: &str = "tree";

/// What to restore, and how.
#[derive(Debug)]
pub struct RestoreOptions {
    /// The backup; with `at`, a folder of restore points or dated backups.
    pub folder: BackupPath,
    /// `--at`, as it was typed.
    pub at: Option<String>,
    /// What to restore, and under which name.
    pub selectors: SelectorSet,
    /// Whether the destination may hold data.
    pub into_existing: bool,
    /// The same, and what the backup lacks is deleted there.
    pub replaces: bool,
    /// Whether all of the backup's automations stay paused afterwards.
    pub paused: bool,
    /// Whether to leave out buckets, files, topics, logs and metrics.
    pub without_files: bool,
    /// Revisions continue above this one too; at most [`REVISIONS_ABOVE_MAX`](crate::REVISIONS_ABOVE_MAX).
    pub revisions_above: Option<u64>,
    /// The same for the revisions of trees.
    pub tree_revisions_above: Option<u64>,
    /// The timeout for connecting and for one read or write of keys, including retries.
    pub timeout: Duration,
    /// The flags that resume this restore, quoted for a shell. The cluster stores them, so they must hold no secret.
    pub resume_flags: Vec<String>,
}

/// What a restore has written.
pub struct RestoreReport {
    /// The backup's folder.
    pub folder: PathBuf,
    /// Its manifest.
    pub manifest: BackupManifest,
    /// What was written.
    pub data: RestoredData,
}

/// What each method of restoring knows of its work.
pub enum RestoredData {
    /// A bulk load.
    Loaded {
        /// The backup's key count in the restored spaces.
        keys: u64,
        /// Whether those include the spaces of files.
        has_files: bool,
    },
    /// The differences that this run found and applied.
    Compared(Comparison),
}

/// What a restore would change.
pub struct RestorePreviewReport {
    /// The backup's folder.
    pub folder: PathBuf,
    /// Its manifest.
    pub manifest: BackupManifest,
    /// The changes.
    pub comparison: Comparison,
    /// How far a restore at this moment would move the backup's expiries.
    pub expiry_shift_ms: i64,
}

impl RestoreOptions {
    /// Whether the data is loaded in bulk, rather than compared with the cluster's.
    pub fn is_bulk_load(&self) -> bool {
        let has_only = |kind| self.whole_datasets(kind).len() == self.selectors.selectors.len();
        // A load replaces a tree whole, whereas `--into-existing` keeps what the backup lacks.
        let loads_trees = has_only(TREE_KIND) && self.selectors.new_name.is_none() && !self.into_existing;
        !self.replaces && (has_only(SpaceKind::NAME) || loads_trees)
    }

    /// It names the chosen backup in place of a time, and works from any directory.
    pub(super) fn resume_command(&self, backup: &BackupPath) -> String {
        let mut words =
            vec![format!("flotilla restore '{}'", backup.absolute_address().replace('\'', r"'\''"))];
        words.extend_from_slice(&self.resume_flags);
        words.join(" ")
    }

    pub(super) fn is_whole(&self) -> bool {
        self.selectors.selectors.is_empty()
    }

    /// The spaces of a bulk load; none means all.
    pub(super) fn spaces(&self) -> Vec<String> {
        if self.trees().is_empty() {
            self.whole_datasets(SpaceKind::NAME)
        } else {
            vec![trees::SPACE.to_owned()]
        }
    }

    /// The trees of a bulk load; none means all, if it has their space.
    pub(super) fn trees(&self) -> Vec<String> {
        self.whole_datasets(TREE_KIND)
    }

    fn whole_datasets(&self, of_kind: &str) -> Vec<String> {
        let name = |selector: &Selector| match selector {
            Selector::Dataset { kind, selection } => {
                (*kind == of_kind && selection.items == ItemFilter::All).then(|| selection.dataset.clone())
            }
            Selector::Application(_) => None,
        };
        self.selectors.selectors.iter().filter_map(name).collect()
    }
}
