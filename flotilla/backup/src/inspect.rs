//! Lists, reads and compares the contents of backups, without a cluster.

use crate::datasets::backup_view::BackupView;
use crate::datasets::compare::{CompareOptions, Comparison, ItemCount, compare_datasets};
use crate::datasets::expansion::{DatasetPair, find_datasets, require_items};
use crate::datasets::selector::SelectorSet;
use crate::datasets::space_kind::SpaceKind;
use crate::datasets::space_roles::{SpaceRole, SpaceRoles};
use crate::error::{Error, Result};
use crate::observer::{Observer, Stage};
use futures_util::TryStreamExt;
use service_host::dataset::{DataView, Item, ItemClass};

/// The selected datasets, in order. It refuses an empty selection.
pub async fn list_datasets(view: &BackupView, selectors: &SelectorSet) -> Result<Vec<DatasetPair>> {
    require_items(selectors, &[view]).await?;
    find_datasets(selectors, &[view]).await
}

/// All datasets with their sizes, in order, except the empty spaces of services.
pub async fn summarize_datasets(view: &BackupView) -> Result<Vec<(DatasetPair, ItemCount)>> {
    let roles = SpaceRoles::all();
    let mut listed = Vec::new();
    for dataset in list_datasets(view, &SelectorSet::default()).await? {
        let count = count_contents(view, &dataset).await?;
        let (kind, name) = (dataset.kind.name(), dataset.source.dataset.as_str());
        // A service with its own kind, such as chat, gives the kind and its one dataset the name of its space.
        let is_internal =
            [SpaceKind::NAME, name].contains(&kind) && !matches!(roles.role_of(name), SpaceRole::User);
        if count.items > 0 || !is_internal {
            listed.push((dataset, count));
        }
    }
    Ok(listed)
}

/// Counts a dataset's items, without its metadata.
async fn count_contents(view: &BackupView, dataset: &DatasetPair) -> Result<ItemCount> {
    let (mut items, mut count) = (dataset.kind.list_items(view, &dataset.source), ItemCount::default());
    while let Some(item) = items.try_next().await? {
        if item.class == ItemClass::Contents {
            count.add_item(&item);
        }
    }
    Ok(count)
}

/// The item that a selection of one key or file names.
pub async fn find_item(view: &BackupView, selectors: &SelectorSet) -> Result<(DatasetPair, Item)> {
    let missing = || Error::Missing(format!("the backup has nothing for {selectors}"));
    let dataset = list_datasets(view, selectors).await?.pop().ok_or_else(missing)?;
    let item = dataset.kind.list_items(view, &dataset.source).try_next().await?.ok_or_else(missing)?;
    Ok((dataset, item))
}

/// What was created, changed and deleted between two backups. It refuses a selection that is empty in both.
pub async fn compare_backups(
    from: &BackupView,
    to: &BackupView,
    selectors: &SelectorSet,
    observer: &dyn Observer,
) -> Result<Comparison> {
    let views: [&dyn DataView; 2] = [from, to];
    require_items(selectors, &views).await?;
    let options = CompareOptions { deletes: true, ..CompareOptions::default() };
    let mut pairs = find_datasets(selectors, &views).await?;
    let omits_files = [from, to].iter().any(|view| view.manifest().without_files == Some(true));
    if omits_files && pairs.iter().any(DatasetPair::has_blobs) {
        observer.warn("buckets and topics are not compared, because a backup was taken --without-files");
        pairs.retain(|pair| !pair.has_blobs());
    }
    let progress = observer.begin_stage(Stage::CompareItems);
    compare_datasets(pairs, to, from, options, &|| progress.advance(1)).await
}
