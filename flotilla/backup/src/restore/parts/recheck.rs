//! Holds a new comparison against the plan. An operator may take an hour to answer, and clients go on meanwhile.

use common::terminal_escape::escape_line;
use futures_util::{StreamExt, TryStreamExt, stream};
use proto::Error;
use service_host::dataset::{ChangeList, DataStream, ItemChange, ItemClass};
use std::future::ready;

/// What the plan says of a change that a later comparison has found.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum ChangeStatus {
    /// The plan has it, and the item is as the plan saw it.
    Planned,
    /// The plan has it, but the item has changed since.
    Outdated,
    /// The plan leaves the item alone, which did not differ then.
    Unplanned,
}

/// Lists the changes that are still needed and [planned](ChangeStatus::Planned).
pub(super) struct RecheckedChanges<'a> {
    pub(super) planned: &'a dyn ChangeList,
    pub(super) fresh: &'a dyn ChangeList,
}

impl RecheckedChanges<'_> {
    /// The printable name of the first fresh change that `matches`.
    pub(super) async fn find(
        &self,
        matches: impl Fn(ChangeStatus, ItemClass) -> bool,
    ) -> Result<Option<String>, Error> {
        let mut changes = self.classify();
        while let Some((status, change)) = changes.try_next().await? {
            if matches(status, sort_key(&change).0) {
                return Ok(Some(escape_line(&change.name)));
            }
        }
        Ok(None)
    }

    /// A merge join of the two lists.
    fn classify(&self) -> DataStream<'_, (ChangeStatus, ItemChange)> {
        let start = (self.fresh.read_changes(), self.planned.read_changes().fuse(), None::<ItemChange>);
        Box::pin(stream::try_unfold(start, |(mut fresh, mut planned, mut next)| async move {
            let Some(change) = fresh.try_next().await? else { return Ok(None) };
            while next.as_ref().is_none_or(|next| sort_key(next) < sort_key(&change)) {
                next = planned.try_next().await?;
                if next.is_none() {
                    break;
                }
            }
            let status = match next.as_ref().filter(|next| sort_key(next) == sort_key(&change)) {
                Some(seen) if seen.is_as_seen(change.current.as_ref()) => ChangeStatus::Planned,
                Some(_) => ChangeStatus::Outdated,
                None => ChangeStatus::Unplanned,
            };
            Ok::<_, Error>(Some(((status, change), (fresh, planned, next))))
        }))
    }
}

impl ChangeList for RecheckedChanges<'_> {
    fn read_changes(&self) -> DataStream<'_, ItemChange> {
        let planned = |(status, change)| ready(Ok((status == ChangeStatus::Planned).then_some(change)));
        Box::pin(self.classify().try_filter_map(planned))
    }
}

fn sort_key(change: &ItemChange) -> (ItemClass, &[u8]) {
    let item = change.wanted.as_ref().or(change.current.as_ref());
    (item.map(|item| item.class).unwrap_or_default(), &change.name)
}

#[cfg(test)]
mod tests {
    use super::*;
    use dataset_testing::MemoryChanges;
    use service_host::dataset::Item;

    /// Each entry is a name, and the first byte of the digest that the cluster has.
    fn changes(entries: &[(&str, Option<u8>)]) -> MemoryChanges {
        let change = |&(name, digest): &(&str, Option<u8>)| ItemChange {
            name: name.into(),
            wanted: Some(Item::default()),
            current: digest.map(|digest| Item { digest: [digest; 32], ..Item::default() }),
        };
        MemoryChanges(entries.iter().map(change).collect())
    }

    /// Only an item that the plan has, and that nobody has created, changed or deleted since, is written.
    #[tokio::test]
    async fn only_what_the_plan_saw_is_written() {
        use ChangeStatus::{Outdated, Planned, Unplanned};
        let planned = changes(&[
            ("b", Some(1)),
            ("c", None),
            ("d", Some(1)),
            ("done", None),
            ("e", None),
            ("f", Some(1)),
        ]);
        let fresh = changes(&[
            ("a", Some(1)),
            ("b", Some(1)),
            ("c", Some(1)),
            ("d", Some(2)),
            ("e", None),
            ("f", None),
            ("g", None),
            ("h", None),
        ]);
        let rechecked = RecheckedChanges { planned: &planned, fresh: &fresh };
        let statuses: Vec<_> = rechecked.classify().map_ok(|(status, _)| status).try_collect().await.unwrap();
        assert_eq!(
            statuses,
            [Unplanned, Planned, Outdated, Outdated, Planned, Outdated, Unplanned, Unplanned]
        );
        let written: Vec<_> =
            rechecked.read_changes().map_ok(|change| change.name).try_collect().await.unwrap();
        assert_eq!(written, [b"b", b"e"]);
        assert_eq!(rechecked.find(|status, _| status == Outdated).await.unwrap().as_deref(), Some("c"));
    }
}
