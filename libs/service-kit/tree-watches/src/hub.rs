//! A node's one feed of a tree's changes, which all its watchers share.

use crate::registry::{FeedHead, WatchRegistry};
use crate::watcher_memory::{WatcherBudget, WatcherMemory};
use access::{MemoryAccount, MemoryClass, RequestMemory};
use client::tree::{ChangeDetail, KeyRange, Tree, TreeError};
use client::{Code, Error};
use parking_lot::Mutex;
use service_host::prometheus_client::metrics::counter::Counter;
use service_host::prometheus_client::metrics::gauge::Gauge;
use service_host::{Host, count_scans_times};
use std::time::Duration;
use tokio::sync::Notify;
use tokio::time::{sleep, timeout};

const RECENT_BYTES_MAX: usize = 8 << 20;

/// How often the feed of a quiet tree checks that it still reaches the leader.
const IDLE_READ_INTERVAL: Duration = Duration::from_secs(2);

const RETRY_INTERVAL: Duration = Duration::from_millis(200);

/// How often a read that finds no memory is repeated. Each attempt waits for some seconds, unless it can never fit.
pub(crate) const SHORTAGES_MAX: u32 = 5;

/// A node's feed of one tree, and its watchers.
pub struct WatchHub {
    pub(crate) tree: Tree,
    pub(crate) detail: ChangeDetail,
    pub(crate) registry: Mutex<WatchRegistry>,
    pub(crate) activated: Notify,
    pub(crate) feed_memory: MemoryAccount,
    watcher_budget: WatcherBudget,
    pub(crate) metrics: WatchMetrics,
}

/// What the hubs of one service count.
#[derive(Clone, Default)]
pub struct WatchMetrics {
    /// Open [`Subscription`](crate::Subscription)s.
    pub streams: Gauge,
    /// Their watchers.
    pub watchers: Gauge,
    /// The changes passed to those.
    pub events: Counter,
    pub(crate) history_reads: Counter,
    watcher_bytes: Gauge,
}

impl WatchMetrics {
    /// Exports them as the metrics of the service of `host`.
    pub fn register(host: &Host) -> Self {
        let metrics = Self::default();
        host.register_metric("watch_streams", "Open watch streams", metrics.streams.clone());
        host.register_metric("watchers", "Watchers on those streams", metrics.watchers.clone());
        host.register_metric("watcher_bytes", "Memory reserved for watchers", metrics.watcher_bytes.clone());
        host.register_metric("events", "Changes passed to watchers", metrics.events.clone());
        host.register_metric(
            "history_reads",
            "Reads for watchers that were behind the recent changes",
            metrics.history_reads.clone(),
        );
        metrics
    }
}

impl WatchHub {
    /// The feed reads as much `detail` as any watcher may need, and counts that in the memory account `account`.
    pub fn new(
        tree: Tree,
        detail: ChangeDetail,
        (memory, account): (&RequestMemory, &'static str),
        metrics: WatchMetrics,
    ) -> Self {
        let registry = Mutex::new(WatchRegistry::new(memory.cache_bytes(RECENT_BYTES_MAX)));
        Self {
            tree,
            detail,
            registry,
            activated: Notify::new(),
            feed_memory: memory.account(account, MemoryClass::Read),
            watcher_budget: WatcherBudget::new(memory, metrics.watcher_bytes.clone()),
            metrics,
        }
    }

    /// An empty reservation, which a connection grows by what each of its watchers takes.
    pub fn watcher_memory(&self) -> WatcherMemory {
        self.watcher_budget.empty_reservation()
    }

    /// Runs for ever, and reads only while there are subscriptions.
    pub async fn run_feed(&self) {
        loop {
            if self.head().is_none() {
                self.activated.notified().await;
            } else if let Err(error) = self.follow().await {
                tracing::debug!(tree = self.tree.name(), %error, "the feed of watchers is interrupted");
                self.skip_to_present().await;
                sleep(RETRY_INTERVAL).await;
            }
        }
    }

    pub(crate) fn head(&self) -> Option<FeedHead> {
        self.registry.lock().head()
    }

    async fn follow(&self) -> Result<(), TreeError> {
        let (mut wakeups, mut shortages) = (self.tree.wakeups().await?, 0);
        while let Some(head) = self.head() {
            let (batch, memory) = count_scans_times(
                1,
                &self.feed_memory,
                self.tree.changes(KeyRange::ALL, head.revision + 1, self.detail),
            )
            .await;
            // Giving up would make every watcher read for itself.
            let is_short =
                matches!(batch, Err(TreeError::Call(Error::Rejected { code: Code::Overloaded, .. })));
            shortages = if is_short { shortages + 1 } else { 0 };
            if (1..=SHORTAGES_MAX).contains(&shortages) {
                continue;
            }
            let is_current = self.registry.lock().publish(head, batch?);
            drop(memory);
            if is_current && let Ok(woken) = timeout(IDLE_READ_INTERVAL, wakeups.next()).await {
                woken?;
            }
        }
        Ok(())
    }

    /// Leaves what the feed cannot read to the watchers that need it. It may be purged, too large, or have a lost value.
    async fn skip_to_present(&self) {
        match self.tree.state().await {
            Ok(state) => self.registry.lock().skip_to(FeedHead::of(&state)),
            Err(_) => self.registry.lock().report_outage(),
        }
    }
}
