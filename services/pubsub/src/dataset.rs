//! The service's Redis keys as a dataset: retained messages, and the streams of topics that have not moved to the log.

use crate::legacy_streams::{is_leftover_stream, is_migration_key};
use crate::restore::PubSubRestorePlan;
use crate::retention::PAUSES;
use bytes::Bytes;
use futures_util::TryStreamExt;
use service_host::RestorePlan;
use service_host::dataset::{
    DataFuture, DataStream, DataView, DatasetKind, DatasetRestore, DatasetWriter, Item, Selection,
};
use service_keyspace::RedisDatasetKind;

/// Restores the keys after the records without which the nodes would delete or trim a restored stream.
pub(crate) struct PubSubDatasetKind {
    keys: RedisDatasetKind,
}

impl PubSubDatasetKind {
    pub(crate) fn new(space: &'static str) -> Self {
        Self { keys: RedisDatasetKind::for_one_space(space) }
    }
}

impl DatasetKind for PubSubDatasetKind {
    fn name(&self) -> &'static str {
        self.keys.name()
    }

    fn owns_space(&self, space: &str) -> bool {
        self.keys.owns_space(space)
    }

    fn needs_key(&self, selection: Option<&Selection>, space: &str, key: &[u8]) -> bool {
        self.keys.needs_key(selection, space, key)
            || (self.owns_space(space) && (is_migration_key(key) || key.starts_with(PAUSES.as_bytes())))
    }

    fn list_datasets<'a>(&'a self, view: &'a dyn DataView) -> DataFuture<'a, Vec<String>> {
        self.keys.list_datasets(view)
    }

    fn list_items<'a>(&'a self, view: &'a dyn DataView, selection: &'a Selection) -> DataStream<'a, Item> {
        Box::pin(self.keys.list_items(view, selection).try_filter_map(move |item| async move {
            let is_leftover = is_leftover_stream(view, self.name(), &item.name).await?;
            Ok((!is_leftover).then_some(item))
        }))
    }

    fn read_item<'a>(
        &'a self,
        view: &'a dyn DataView,
        dataset: &'a str,
        item: &'a Item,
    ) -> DataStream<'a, Bytes> {
        self.keys.read_item(view, dataset, item)
    }

    fn check_restore<'a>(&'a self, restore: &'a DatasetRestore<'a>) -> DataFuture<'a, Vec<String>> {
        Box::pin(async move {
            let mut warnings = self.keys.check_restore(restore).await?;
            if let Some(mut plan) =
                PubSubRestorePlan::for_changes(self.name(), restore.backup, restore.changes).await?
            {
                warnings.extend(plan.prepare(restore.client).await?.warnings);
            }
            Ok(warnings)
        })
    }

    fn restore<'a>(
        &'a self,
        restore: &'a DatasetRestore<'a>,
        writer: &'a dyn DatasetWriter,
    ) -> DataFuture<'a, ()> {
        Box::pin(async move {
            let space = self.name();
            if let Some(plan) = PubSubRestorePlan::for_changes(space, restore.backup, restore.changes).await?
            {
                writer.ensure_space(space, space).await?;
                plan.merge(writer.target()).await?;
            }
            self.keys.restore(restore, writer).await
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use dataset_testing::MemoryView;

    /// Only a stream that a finished migration is about to delete is left out, also in a backup's view.
    #[tokio::test]
    async fn a_moved_stream_is_a_leftover_unless_restored() {
        let mut view = MemoryView::default();
        view.insert("pubsub", "streams/{copying}/progress", "7 copied 5");
        view.insert("pubsub", "streams/{moved}/progress", "8 moved 9");
        view.insert("pubsub", "streams/{shadowed}/progress", "9 moved 9");
        view.insert("pubsub", "streams/{shadowed}/restored", "");
        view.retain_needed(&PubSubDatasetKind::new("pubsub"), None);
        for key in ["log:{old}", "log:{copying}", "log:{moved}", "log:{shadowed}", "other:{moved}"] {
            let is_leftover = is_leftover_stream(&view, "pubsub", key.as_bytes()).await.unwrap();
            assert_eq!(is_leftover, key == "log:{moved}", "{key}");
        }
    }
}
