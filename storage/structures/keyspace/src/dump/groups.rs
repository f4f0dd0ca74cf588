//! Reads all consumer groups of a stream, for `DUMP`.

use crate::consumer_groups::{ALL, ConsumerGroupPosition, GROUPS, load_consumers, load_pending};
use crate::error::{CommandError, collect_all};
use crate::rdb::{RdbConsumer, RdbGroup, RdbPendingEntry};
use crate::view::{CollectionHandle, ScanDirection, TxnView};
use bytes::Bytes;
use std::collections::BTreeMap;

pub(super) fn export_groups(
    view: &mut TxnView<'_>,
    stream: &CollectionHandle,
) -> Result<Vec<RdbGroup>, CommandError> {
    let groups = view.items_in_range(stream, GROUPS, (&[], None), usize::MAX, ScanDirection::Ascending)?;
    collect_all(groups.into_iter().map(|(name, record)| {
        let position = ConsumerGroupPosition::decode_group_position(&record);
        let consumers = export_consumers(view, stream, &name)?;
        Ok(RdbGroup { name: name.into(), last_id: position.last, entries_read: position.read, consumers })
    }))
}

fn export_consumers(
    view: &mut TxnView<'_>,
    stream: &CollectionHandle,
    group: &[u8],
) -> Result<Vec<RdbConsumer>, CommandError> {
    let (time, mut consumers) = (view.time(), BTreeMap::<Bytes, (u64, Vec<_>)>::new());
    for (name, times) in load_consumers(view, stream, group)? {
        consumers.insert(name, (time.to_wall_ms(times.seen_ms), Vec::new()));
    }
    for (id, entry) in load_pending(view, stream, group, ALL, usize::MAX)? {
        let (_, pending) = consumers.entry(entry.consumer).or_default();
        pending.push(RdbPendingEntry {
            id,
            delivered_unix_ms: time.to_wall_ms(entry.delivered_ms),
            deliveries: entry.deliveries,
        });
    }
    Ok(consumers
        .into_iter()
        .map(|(name, (seen_unix_ms, pending))| RdbConsumer { name, seen_unix_ms, pending })
        .collect())
}
