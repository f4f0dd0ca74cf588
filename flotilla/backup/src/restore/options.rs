//! What a restore is asked to do, and what it reports.

use crate::datasets::compare::Comparison;
use crate::datasets::selector::{Selector, SelectorSet};
use crate::datasets::space_kind::SpaceKind;
use crate::format::manifest::BackupManifest;
use crate::store::path::BackupPath;
use common::btree::CollectBTree;
use kvserver::RecoveryKey;
use service_host::dataset::ItemFilter;
use std::collections::BTreeSet;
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
    /// The key that opens the backup's signing key.
    pub recovery_key: Option<RecoveryKey>,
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
    /// What was loaded into empty destinations.
    pub loaded: Option<LoadedData>,
    /// The differences that this run has found and applied elsewhere.
    pub comparison: Option<Comparison>,
}

/// What a bulk load has written.
pub struct LoadedData {
    /// The backup's key count in the loaded spaces.
    pub keys: u64,
    /// Whether those include the spaces of files.
    pub has_files: bool,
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
    /// Whether it moves the whole backup, whole spaces or whole trees to this cluster, and deletes nothing.
    pub fn selects_whole_datasets(&self) -> bool {
        let is_whole = |selector: &Selector| match selector {
            Selector::Dataset { selection, .. } if selection.items != ItemFilter::All => false,
            Selector::Dataset { kind: SpaceKind::NAME, .. } => true,
            Selector::Dataset { kind: TREE_KIND, .. } => self.selectors.new_name.is_none(),
            Selector::Dataset { .. } | Selector::Application(_) => false,
        };
        !self.replaces && self.selectors.selectors.iter().all(is_whole)
    }

    /// The backup's id and the options. Only a run with the same may resume.
    pub(super) fn restore_id(&self, manifest: &BackupManifest) -> String {
        let mut words = vec![manifest.id.clone(), self.selectors.to_string()];
        for (flag, is_set) in [
            ("--into-existing", self.into_existing),
            ("--replace", self.replaces),
            ("--without-files", self.without_files),
        ] {
            words.extend(is_set.then(|| flag.to_owned()));
        }
        words.retain(|word| !word.is_empty());
        words.join(" ")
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

    /// The selected datasets of one kind that no prefix or key narrows.
    pub(super) fn whole_datasets(&self, of_kind: &str) -> BTreeSet<String> {
        let name = |selector: &Selector| match selector {
            Selector::Dataset { kind, selection } => {
                (*kind == of_kind && selection.items == ItemFilter::All).then(|| selection.dataset.clone())
            }
            Selector::Application(_) => None,
        };
        self.selectors.selectors.iter().filter_map(name).collect_set()
    }
}
