//! What a restore of parts refuses before it writes, apart from the kinds' own checks.

use crate::datasets::backup_view::BackupView;
use crate::datasets::compare::Comparison;
use crate::datasets::expansion::{DatasetPair, find_datasets};
use crate::datasets::selector::Selector;
use crate::error::{Error, Result};
use crate::observer::{Observer, Stage};
use crate::restore::options::{RestoreOptions, TREE_KIND};
use common::terminal_escape::escape_line;
use futures_util::TryStreamExt;
use service_host::dataset::{ChangeList, DataView};

/// `--replace` deletes what did not exist at the backup's time, and must not take a gap in the backup for that.
pub(super) async fn require_complete_backup(
    options: &RestoreOptions,
    backup: &BackupView,
    cluster: &dyn DataView,
) -> Result<()> {
    let manifest = backup.manifest();
    let selected = find_datasets(&options.selectors, &[cluster]).await?;
    let is_missing_tree = |pair: &DatasetPair| {
        pair.kind.name() == TREE_KIND && manifest.missing_trees.contains(&pair.source.dataset)
    };
    if (manifest.is_partial() || manifest.lost_values.is_some() || selected.iter().any(is_missing_tree))
        && let Some(missing) = manifest.describe_missing_keys()
    {
        return Err(Error::Failed(format!(
            "{missing}; --replace would delete whatever of that it selects: use another backup, or --into-existing"
        )));
    }
    match selected.iter().find(|pair| pair.has_blobs()) {
        Some(pair) if !manifest.covers_files() && !options.without_files => Err(Error::Failed(format!(
            "the backup includes no files or topics, so --replace cannot put back the {pair}: --without-files restores the rest"
        ))),
        _ => Ok(()),
    }
}

pub(super) fn require_empty_destinations(comparison: &Comparison) -> Result<()> {
    let Some(full) = comparison.datasets.iter().find(|changes| changes.current_contents > 0) else {
        return Ok(());
    };
    let destination =
        Selector::Dataset { kind: full.pair.kind.name(), selection: full.pair.destination.clone() };
    Err(Error::Failed(format!(
        "the cluster holds data at {destination}: --into-existing writes the backup's among it, --replace also deletes what the \
         backup lacks, and --as NAME restores beside it"
    )))
}

/// Reads every chunk that the changes need.
pub(super) async fn verify_chunks(
    comparison: &Comparison,
    backup: &BackupView,
    observer: &dyn Observer,
) -> Result<()> {
    let datasets = comparison.datasets.iter().filter(|dataset| dataset.pair.has_blobs());
    let total =
        datasets.clone().map(|dataset| dataset.counts.created.bytes + dataset.counts.changed.bytes).sum();
    let progress = observer.begin_stage(Stage::VerifyBytes(Some(total)));
    for dataset in datasets {
        let mut changes = dataset.read_changes();
        while let Some(change) = changes.try_next().await? {
            let Some(item) = change.wanted else { continue };
            backup.verify_blobs(&item.blobs).await.map_err(|error| {
                Error::Failed(format!(
                    "cannot restore {} of the {}: {error}",
                    escape_line(&item.name),
                    dataset.pair
                ))
            })?;
            progress.advance(item.bytes);
        }
    }
    Ok(())
}
