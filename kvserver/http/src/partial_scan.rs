//! Lets a front end allow the scan of its request to leave out shards, and learn which those are. The permission travels with
//! the task, so that the request passes the same checks and retries as any other.

use proto::ShardSet;
use std::sync::{Arc, OnceLock};
use std::time::Duration;
use tokio::time::Instant;

tokio::task_local! {
    static SCAN: Arc<PartialScan>;
}

/// One page of a scan that may leave out shards.
pub struct PartialScan {
    /// The shards that the scan does not wait for.
    pub skipped: ShardSet,
    /// How long a group may take to answer one attempt.
    pub attempt_timeout: Duration,
    /// Until then the scan is retried, so that an election or a move costs no shard.
    retry_until: Instant,
    missing: OnceLock<ShardSet>,
}

impl PartialScan {
    /// Runs `request`, and also returns the shards that its scan has left out.
    pub(crate) async fn allow<T>(
        skipped: ShardSet,
        deadline: Instant,
        request: impl Future<Output = T>,
    ) -> (T, ShardSet) {
        let attempt_timeout = deadline.saturating_duration_since(Instant::now()) * 2 / 5;
        let retry_until = Instant::now() + attempt_timeout;
        let scan = Arc::new(Self { skipped, attempt_timeout, retry_until, missing: OnceLock::new() });
        (SCAN.scope(scan.clone(), request).await, scan.missing.get().cloned().unwrap_or_default())
    }

    /// The scan of the current request, if it may be partial.
    pub fn current() -> Option<Arc<Self>> {
        SCAN.try_with(Clone::clone).ok()
    }

    /// Whether a page without the `missing` shards is the result; otherwise the scan must be retried.
    pub fn accept(&self, missing: &ShardSet) -> bool {
        (Instant::now() >= self.retry_until || missing.iter().all(|shard| self.skipped.contains(shard)))
            && self.missing.get_or_init(|| missing.clone()) == missing
    }
}
