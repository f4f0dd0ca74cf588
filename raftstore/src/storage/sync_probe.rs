//! Measures the log's syncs on demand: an idle disk shows neither a fault nor its end.

use super::NodeStorage;
use super::log::queue::{QueuedWrite, WriteCompletionCallback};
use super::log::record::LogWriteOperation;
use super::shared::SharedStorage;
use std::time::Duration;

impl NodeStorage {
    /// The duration of the log's last sync, or the age of the pending one if that is longer.
    pub(crate) fn sync_latency(&self) -> Duration {
        self.handle.shared.counters.sync_latency()
    }

    /// The age of the pending sync, if a write waits for it. A probe's own sync does not count: it would cause the next probe.
    pub(crate) fn write_wait(&self) -> Duration {
        let SharedStorage { counters, queue, .. } = &*self.handle.shared;
        counters.pending_sync_age().filter(|_| queue.has_pending_writes()).unwrap_or_default()
    }

    /// Waits up to `timeout` for a sync to end. Causes one only if none is pending, so that it adds little to a slow disk's work.
    pub(crate) async fn probe_sync(&self, timeout: Duration) {
        let shared = &*self.handle.shared;
        let ended = shared.counters.sync_ended.notified();
        let is_pending = shared.counters.pending_sync_age().is_some() || try_repeat_commit_mark(shared);
        if is_pending && tokio::time::timeout(timeout, ended).await.is_err() {
            tracing::debug!(?timeout, "a sync of the log outlasts its probe");
        }
    }
}

/// Writes any group's commit mark again, unless the disk is full. That changes nothing, and every release reads it.
fn try_repeat_commit_mark(shared: &SharedStorage) -> bool {
    if shared.reserve.is_refusing() {
        return false;
    }
    for group in shared.all_groups() {
        // Held until the mark is queued, so that it follows no later mark, nor the group's removal.
        let state = group.lock_state();
        let committed = state.view.committed;
        if committed.is_some() && committed >= state.durable.checkpoint.committed {
            let mark = QueuedWrite::new(
                &group,
                LogWriteOperation::Commit(committed),
                WriteCompletionCallback::Unawaited,
            );
            let is_queued = shared.queue.push(mark).is_ok();
            shared.queue.wake_writer();
            return is_queued;
        }
    }
    false
}
