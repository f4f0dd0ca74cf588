//! Takes the idle partitions from one Fetch's cursors, and gives their bounds to those of the next.

use super::reading::FetchCursor;
use crate::idle_partitions::{FetchPosition, IdlePartitions, LastFetch};
use service_partitions::{AppendWatch, Isolation};
use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::{Instant, sleep};

/// How long they wait for the next Fetch, since they hold memory and keep the node's watch running.
const KEPT_MAX: Duration = Duration::from_secs(5);

/// The memory for one partition and its place in the watch, without the topic's name.
const PARTITION_BYTES: usize = 512;

impl IdlePartitions {
    /// Keeps the bounds of the `cursors` that have nothing to read, if there is memory. `watch` is over the same partitions.
    pub(super) fn keep(&self, watch: AppendWatch, cursors: &[FetchCursor]) {
        let partitions = Vec::from_iter(cursors.iter().map(|cursor| {
            let bounds = cursor.bounds.ok().filter(|_| cursor.fetched.is_none() && !cursor.has_more())?;
            Some((position(cursor), bounds, cursor.bounds_read_at))
        }));
        if partitions.iter().all(Option::is_none) {
            return;
        }
        let bytes: usize =
            cursors.iter().map(|cursor| PARTITION_BYTES + 2 * cursor.partition.topic.name.len()).sum();
        let Some(memory) =
            u32::try_from(bytes).ok().and_then(|bytes| self.room.clone().try_acquire_many_owned(bytes).ok())
        else {
            return;
        };
        let slot = Arc::downgrade(&self.last);
        let expiry = common::task::spawn(async move {
            sleep(KEPT_MAX).await;
            drop(slot.upgrade().and_then(|slot| slot.lock().take()));
        });
        *self.last.lock() =
            Some(LastFetch { watch, partitions, expiry: expiry.abort_handle(), _memory: memory });
    }

    /// Gives `cursors` the bounds that are unchanged and younger than `age_max`. Returns which cursors still need theirs. The caller
    /// already watches their partitions.
    pub(super) fn reuse(&self, cursors: &mut [FetchCursor], age_max: Duration) -> Vec<bool> {
        let Some(last) = self.last.lock().take() else { return vec![true; cursors.len()] };
        let (changes, now) = (last.watch.take_changes(), Instant::now());
        let unchanged = last.partitions.iter().zip(changes).filter_map(|(idle, has_changed)| {
            let (position, bounds, read_at) = (*idle)?;
            (!has_changed && now - read_at < age_max).then_some((position, (bounds, read_at)))
        });
        let unchanged: HashMap<_, _> = unchanged.collect();
        let needs_bounds = |cursor: &mut FetchCursor| {
            let known = unchanged.get(&position(cursor));
            known.map(|(bounds, read_at)| cursor.set_bounds(Ok(*bounds), *read_at)).is_none()
        };
        cursors.iter_mut().map(needs_bounds).collect()
    }
}

fn position(FetchCursor { partition, offset, isolation, .. }: &FetchCursor) -> FetchPosition {
    (partition.topic.id, partition.index, *offset, *isolation == Isolation::ReadCommitted)
}
