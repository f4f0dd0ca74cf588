//! Compares two listings in memory.

use futures_util::{TryStreamExt, stream};
use service_host::dataset::{ChangeList, DataStream, DataView, DatasetKind, Item, ItemChange, Selection};
use std::collections::BTreeMap;

/// The selected items by class and name. It panics if the kind lists one twice.
pub async fn list_sorted(kind: &dyn DatasetKind, view: &dyn DataView, selection: &Selection) -> Vec<Item> {
    let (mut items, mut sorted) = (kind.list_items(view, selection), BTreeMap::new());
    while let Some(item) = items.try_next().await.expect("the listing succeeds") {
        assert_eq!(sorted.insert((item.class, item.name.clone()), item), None, "an item is listed twice");
    }
    sorted.into_values().collect()
}

/// Changes by class and name.
#[derive(Clone, Debug, Default)]
pub struct MemoryChanges(pub Vec<ItemChange>);

impl MemoryChanges {
    /// What a restore of `source` to `destination` changes. It has deletions only if it `replaces`.
    pub async fn compare(
        kind: &dyn DatasetKind,
        (backup, source): (&dyn DataView, &Selection),
        (cluster, destination): (&dyn DataView, &Selection),
        replaces: bool,
    ) -> Self {
        let mut sides = BTreeMap::new();
        for item in list_sorted(kind, backup, source).await {
            let item = kind.rename_metadata(item, source, destination);
            sides.insert((item.class, item.name_at(source, destination)), (Some(item), None));
        }
        for item in list_sorted(kind, cluster, destination).await {
            let (_, current) = sides.entry((item.class, item.name.clone())).or_default();
            *current = Some(item);
        }
        let all =
            sides.into_iter().map(|((_, name), (wanted, current))| ItemChange { name, wanted, current });
        let differs = |change: &ItemChange| match (&change.wanted, &change.current) {
            (Some(wanted), Some(current)) => !wanted.is_restored_in(current, 0),
            (wanted, _) => replaces || wanted.is_some(),
        };
        let mut changes = Vec::new();
        for change in all.filter(|change| !kind.is_left_alone(change)) {
            if differs(&change) || change.is_repair(backup, cluster).await.expect("the views are readable") {
                changes.push(change);
            }
        }
        Self(changes)
    }
}

impl ChangeList for MemoryChanges {
    fn read_changes(&self) -> DataStream<'_, ItemChange> {
        Box::pin(stream::iter(self.0.iter().cloned().map(Ok)))
    }
}
