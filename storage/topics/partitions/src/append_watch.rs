//! Wakes readers that wait at the end of partitions.
//!
//! This node's appends wake them directly. For other nodes' appends, one watch on all heads runs while there are readers.

use crate::keys;
use crate::topic::Partition;
use client::{Client, WatchTarget};
use service_wakeups::{ChangeFeed, Delivery, OnDemandWatch, ScopePolicy, Subscription};
use std::sync::Arc;
use std::time::Duration;

/// The watch ends after no reader has used it for this time.
const IDLE_TIMEOUT: Duration = Duration::from_secs(10);

/// The pause after each delivery of the watch, so that busy partitions do not cost every node a request per append.
const COALESCING_DELAY: Duration = Duration::from_millis(5);

/// How often readers look at their partitions while the watch cannot start.
const POLL_INTERVAL: Duration = Duration::from_millis(200);

/// A node's waiting readers.
pub(crate) struct AppendWatchers(Arc<OnDemandWatch>);

/// Tells of appends to some partitions.
#[derive(Debug)]
pub struct AppendWatch(Subscription);

impl AppendWatch {
    /// Returns when one of the partitions may have grown or been deleted since the watch was made or this last returned.
    pub async fn changed(&self) {
        self.0.changed().await;
    }

    /// For each partition, whether it may have changed since the last call. Call it before reading their bounds.
    pub fn take_changes(&self) -> Vec<bool> {
        self.0.take_changes()
    }
}

impl AppendWatchers {
    pub(crate) fn new(client: Client) -> Self {
        Self(OnDemandWatch::new(
            ScopePolicy::Wide,
            IDLE_TIMEOUT,
            Box::new(move |_, readers| {
                let feed = ChangeFeed::new(client.clone(), WatchTarget::prefix(keys::HEADS), readers)
                    .with_delivery(Delivery::Coalesced(COALESCING_DELAY))
                    .with_polling(POLL_INTERVAL);
                Box::pin(async move { match feed.run().await {} })
            }),
        ))
    }

    pub(crate) fn watch(&self, partitions: &[Partition]) -> AppendWatch {
        AppendWatch(
            self.0.subscribe(partitions.iter().map(|partition| keys::head(partition).into()).collect()),
        )
    }

    pub(crate) fn notify(&self, partition: &Partition) {
        self.0.wake(keys::head(partition).as_bytes());
    }
}
