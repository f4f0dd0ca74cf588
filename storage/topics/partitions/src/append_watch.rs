//! Wakes readers that wait at the end of partitions.
//!
//! This node's appends wake them directly. For other nodes' appends, one watch on all heads runs while there are readers.

use crate::keys;
use crate::store::LogStore;
use crate::topic::Partition;
use bytes::Bytes;
use client::WatchTarget;
use common::btree::CollectBTree;
use parking_lot::Mutex;
use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::convert::Infallible;
use std::fmt;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;
use tokio::sync::Notify;
use tokio::time::sleep;

/// The watch ends after no reader has used it for this time.
const IDLE_TIMEOUT: Duration = Duration::from_secs(10);

/// The pause after each delivery of the watch, so that busy partitions do not cost every node a request per append.
const COALESCING_DELAY: Duration = Duration::from_millis(5);

const RETRY_DELAY: Duration = Duration::from_millis(200);

/// A node's waiting readers.
pub(crate) struct AppendWatchers {
    store: Arc<LogStore>,
    registry: Mutex<WatcherRegistry>,
}

#[derive(Default)]
struct WatcherRegistry {
    /// By the key of the head, and then by the watcher's id.
    by_head: HashMap<Bytes, BTreeMap<u64, Arc<WakeSignal>>>,
    last_id: u64,
    is_following: bool,
}

/// Wakes one reader, and keeps the reasons.
#[derive(Default)]
struct WakeSignal {
    notify: Notify,
    changed_heads: Mutex<BTreeSet<Bytes>>,
    /// Set when changes may have been missed.
    has_gap: AtomicBool,
}

/// Tells of appends to some partitions.
pub struct AppendWatch {
    watchers: Arc<AppendWatchers>,
    id: u64,
    heads: Vec<Bytes>,
    wake: Arc<WakeSignal>,
}

impl AppendWatch {
    /// Returns when one of the partitions may have grown or been deleted since the watch was made or this last returned.
    pub async fn changed(&self) {
        self.wake.notify.notified().await;
    }

    /// For each partition, whether it may have changed since the last call. Call it before reading their bounds.
    pub fn take_changes(&self) -> Vec<bool> {
        let has_gap = self.wake.has_gap.swap(false, Ordering::AcqRel);
        let changed = std::mem::take(&mut *self.wake.changed_heads.lock());
        self.heads.iter().map(|head| has_gap || changed.contains(head)).collect()
    }
}

impl Drop for AppendWatch {
    fn drop(&mut self) {
        let by_head = &mut self.watchers.registry.lock().by_head;
        for head in &self.heads {
            if by_head
                .get_mut(head)
                .is_some_and(|watchers| watchers.remove(&self.id).is_some() && watchers.is_empty())
            {
                by_head.remove(head);
            }
        }
    }
}

impl fmt::Debug for AppendWatch {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("AppendWatch").field("heads", &self.heads).finish_non_exhaustive()
    }
}

impl AppendWatchers {
    pub(crate) fn new(store: Arc<LogStore>) -> Self {
        Self { store, registry: Mutex::default() }
    }

    pub(crate) fn watch(self: &Arc<Self>, partitions: &[Partition]) -> AppendWatch {
        let heads: Vec<Bytes> = partitions.iter().map(|partition| keys::head(partition).into()).collect();
        let (mut registry, wake) = (self.registry.lock(), Arc::new(WakeSignal::default()));
        registry.last_id += 1;
        let id = registry.last_id;
        for head in &heads {
            registry.by_head.entry(head.clone()).or_default().insert(id, wake.clone());
        }
        if !heads.is_empty() && !std::mem::replace(&mut registry.is_following, true) {
            let watchers = self.clone();
            common::task::spawn(async move {
                tokio::select! {
                    biased;
                    () = watchers.wait_until_idle() => {}
                    never = watchers.follow_heads() => match never {},
                }
            });
        }
        AppendWatch { watchers: self.clone(), id, heads, wake }
    }

    pub(crate) fn notify(&self, partition: &Partition) {
        self.notify_head(keys::head(partition).as_bytes());
    }

    fn notify_head(&self, head: &[u8]) {
        let registry = self.registry.lock();
        let Some((head, watchers)) = registry.by_head.get_key_value(head) else { return };
        for wake in watchers.values() {
            wake.changed_heads.lock().insert(head.clone());
            wake.notify.notify_one();
        }
    }

    fn notify_all(&self) {
        let registry = self.registry.lock();
        // In the order of their ids, so that a simulation is repeatable.
        let all = registry.by_head.values().flatten().collect_map();
        for wake in all.into_values() {
            wake.has_gap.store(true, Ordering::Release);
            wake.notify.notify_one();
        }
    }

    async fn wait_until_idle(&self) {
        loop {
            let last_id = self.registry.lock().last_id;
            sleep(IDLE_TIMEOUT).await;
            let mut registry = self.registry.lock();
            if registry.last_id == last_id && registry.by_head.is_empty() {
                registry.is_following = false;
                return;
            }
        }
    }

    async fn follow_heads(&self) -> Infallible {
        loop {
            let Err(error) = self.follow_heads_until_error().await;
            tracing::debug!(%error, "the watch on partitions starts again");
            // The readers find out for themselves whether the cluster answers.
            self.notify_all();
            sleep(RETRY_DELAY).await;
        }
    }

    /// Stands in for a watch that has not begun. It cannot while any group lacks a quorum.
    async fn poll_readers(&self) -> Infallible {
        loop {
            sleep(RETRY_DELAY).await;
            self.notify_all();
        }
    }

    async fn follow_heads_until_error(&self) -> Result<Infallible, client::Error> {
        let mut watch = tokio::select! {
            biased;
            watch = self.store.client.watch(WatchTarget::prefix(keys::HEADS)) => watch?,
            never = self.poll_readers() => match never {},
        };
        // The watch does not report what happened before it began.
        self.notify_all();
        loop {
            let changes = watch.next().await?;
            if changes.compacted {
                self.notify_all();
            }
            changes.changes.iter().for_each(|change| self.notify_head(&change.key));
            sleep(COALESCING_DELAY).await;
        }
    }
}
