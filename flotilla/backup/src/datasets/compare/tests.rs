//! The comparison on disk, against the one in memory.

use super::*;
use crate::datasets::kinds::{DatasetKinds, SPACE};
use dataset_testing::{MemoryChanges, MemoryView};
use service_host::dataset::{Expiry, ItemFilter, Selection};

/// Restores the prefix `old/` of a space as `new-`.
fn renaming_pair() -> DatasetPair {
    let [source, destination] = ["old/", "new-"]
        .map(|prefix| Selection { dataset: "billing".into(), items: ItemFilter::Prefix(prefix.into()) });
    DatasetPair { kind: DatasetKinds::all().find(SPACE).unwrap().clone(), source, destination }
}

/// Listings that outgrow memory give the model's changes, and datasets that share the file see only their own.
#[tokio::test]
async fn changes_equal_the_model() {
    let (mut wanted, mut current, pair) = (MemoryView::default(), MemoryView::default(), renaming_pair());
    for number in 0..300 {
        wanted.insert("billing", format!("old/{}", number * 2), "same");
        current.insert(
            "billing",
            format!("new-{}", number * 3),
            if number % 4 == 0 { "same" } else { "diff" },
        );
    }
    for deletes in [false, true] {
        let options = CompareOptions { deletes, ..CompareOptions::default() };
        let comparison =
            compare_datasets(vec![pair.clone(); 2], &wanted, &current, options, &|| ()).await.unwrap();
        let model = MemoryChanges::compare(
            &*pair.kind,
            (&wanted, &pair.source),
            (&current, &pair.destination),
            deletes,
        )
        .await;
        for dataset in &comparison.datasets {
            assert_eq!(dataset.read_changes().try_collect::<Vec<_>>().await.unwrap(), model.0);
            let [created, changed, deleted, unchanged] =
                [200, 50, 200 * u64::from(deletes), 50].map(|items| ItemCount { items, bytes: 4 * items });
            assert_eq!(
                dataset.counts,
                ChangeCounts { created, changed, deleted, unchanged, ..ChangeCounts::default() }
            );
            assert_eq!(dataset.current_contents, 300);
        }
    }
}

/// An expiry is unchanged near its own time, and near the time that an earlier run gave it.
#[tokio::test]
async fn expiries_have_a_tolerance() {
    let (mut wanted, mut current) = (MemoryView::default(), MemoryView::default());
    wanted.insert("billing", "old/a", "").expiry = Expiry::At(100_000);
    let options = CompareOptions { expiry_shift_ms: 60_000, ..CompareOptions::default() };
    for (expiry, changes) in
        [(Expiry::At(95_000), 0), (Expiry::At(105_001), 1), (Expiry::At(161_000), 0), (Expiry::Never, 1)]
    {
        current.insert("billing", "new-a", "").expiry = expiry;
        let comparison =
            compare_datasets(vec![renaming_pair()], &wanted, &current, options, &|| ()).await.unwrap();
        assert_eq!(comparison.totals().changes(), changes, "{expiry:?}");
    }
}
