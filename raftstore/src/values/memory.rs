//! The memory that a node's values take, and its limit. Eviction begins at the limit; new data waits only if it outruns eviction.

use super::file_set::FLUSH_BYTES;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use tokio::sync::Notify;

/// New data waits once the limit is exceeded by this much.
const SLACK_BYTES: u64 = 16 << 20;

/// The same under a limit that is smaller than those bytes.
const SLACK_BYTES_MIN: u64 = 64 << 10;

/// See the [module](self).
#[derive(Debug)]
pub(crate) struct ValueMemoryTracker {
    used_bytes: AtomicU64,
    /// The limit is the smaller of these: one follows the free memory, the other is configured.
    budget_bytes: AtomicU64,
    configured_bytes: AtomicU64,
    /// Until this is set there is no limit.
    is_enabled: AtomicBool,
    /// Whether eviction frees nothing, as on a full disk. Nothing waits for it then.
    is_stalled: AtomicBool,
    exceeded: Notify,
    relieved: Notify,
}

impl Default for ValueMemoryTracker {
    fn default() -> Self {
        Self {
            used_bytes: AtomicU64::new(0),
            budget_bytes: AtomicU64::new(u64::MAX),
            configured_bytes: AtomicU64::new(u64::MAX),
            is_enabled: AtomicBool::new(false),
            is_stalled: AtomicBool::new(false),
            exceeded: Notify::new(),
            relieved: Notify::new(),
        }
    }
}

impl ValueMemoryTracker {
    pub(super) fn enable(&self) {
        self.is_enabled.store(true, Ordering::Relaxed);
        self.wake_waiters();
    }

    pub(crate) fn is_enabled(&self) -> bool {
        self.is_enabled.load(Ordering::Relaxed)
    }

    pub(crate) fn set_budget(&self, bytes: u64) {
        self.budget_bytes.store(bytes, Ordering::Relaxed);
        self.wake_waiters();
    }

    /// Lowers the budget, if there is one, until it is next set: a machine that loads can grow faster than memory is measured.
    pub(crate) fn reduce_budget(&self, bytes: u64) {
        let budget = self.budget_bytes.load(Ordering::Relaxed);
        if budget < u64::MAX {
            self.budget_bytes.fetch_min(budget.saturating_sub(bytes), Ordering::Relaxed);
            self.wake_waiters();
        }
    }

    pub(crate) fn set_configured_limit(&self, bytes: u64) {
        self.configured_bytes.store(bytes, Ordering::Relaxed);
        self.wake_waiters();
    }

    pub(super) fn set_stalled(&self, is_stalled: bool) {
        self.is_stalled.store(is_stalled, Ordering::Relaxed);
        self.relieved.notify_waiters();
    }

    pub(super) fn used_bytes(&self) -> u64 {
        self.used_bytes.load(Ordering::Relaxed)
    }

    /// `u64::MAX` if there is none.
    pub(super) fn limit_bytes(&self) -> u64 {
        let limit =
            self.budget_bytes.load(Ordering::Relaxed).min(self.configured_bytes.load(Ordering::Relaxed));
        if self.is_enabled() { limit } else { u64::MAX }
    }

    /// Records that one machine's values take `after` bytes instead of `before`.
    pub(super) fn record_change(&self, before: u64, after: u64) {
        self.used_bytes.fetch_add(after.wrapping_sub(before), Ordering::Relaxed);
        if after < before {
            self.relieved.notify_waiters();
        } else if self.is_exceeded() {
            self.exceeded.notify_one();
        }
    }

    /// How much eviction should still free, once it has begun.
    pub(super) fn excess_bytes(&self) -> u64 {
        self.used_bytes().saturating_sub(self.target_bytes())
    }

    /// Whether values can return without making others leave.
    pub(super) fn has_spare_room(&self) -> bool {
        self.used_bytes() < self.target_bytes()
    }

    /// Whether values can return without making new data wait.
    pub(super) fn is_keeping_up(&self) -> bool {
        self.used_bytes().saturating_sub(self.limit_bytes()) <= self.slack_bytes() / 2
    }

    fn has_room(&self) -> bool {
        self.used_bytes().saturating_sub(self.limit_bytes()) <= self.slack_bytes()
            || self.is_stalled.load(Ordering::Relaxed)
    }

    /// Waits until new data may enter.
    pub(crate) async fn wait_for_room(&self) {
        while !self.has_room() {
            let relieved = self.relieved.notified();
            if !self.has_room() {
                relieved.await;
            }
        }
    }

    /// Only one task may wait here.
    pub(super) async fn wait_until_exceeded(&self) {
        while !self.is_exceeded() {
            self.exceeded.notified().await;
        }
    }

    fn is_exceeded(&self) -> bool {
        self.used_bytes() > self.limit_bytes()
    }

    /// Eviction stops one flush below the limit, or a quarter below a small one, so that one sync covers many values.
    fn target_bytes(&self) -> u64 {
        let limit = self.limit_bytes();
        limit - FLUSH_BYTES.min(limit / 4)
    }

    fn slack_bytes(&self) -> u64 {
        self.limit_bytes().saturating_mul(2).clamp(SLACK_BYTES_MIN, SLACK_BYTES)
    }

    fn wake_waiters(&self) {
        self.relieved.notify_waiters();
        if self.is_exceeded() {
            self.exceeded.notify_one();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use futures_util::FutureExt;
    use std::pin::pin;

    /// New data waits only well above the limit, and not for an eviction that frees nothing.
    #[test]
    fn new_data_waits_only_for_eviction_that_works() {
        let memory = ValueMemoryTracker::default();
        memory.set_budget(64 << 20);
        memory.record_change(0, 81 << 20);
        assert!(memory.has_room() && memory.excess_bytes() == 0, "values cannot leave yet");
        memory.enable();
        assert_eq!(memory.excess_bytes(), 18 << 20);
        let mut waiting = pin!(memory.wait_for_room());
        assert!(waiting.as_mut().now_or_never().is_none());
        memory.record_change(81 << 20, 80 << 20);
        assert!(waiting.now_or_never().is_some() && !memory.is_keeping_up());
        memory.set_configured_limit(1);
        let mut waiting = pin!(memory.wait_for_room());
        assert!(waiting.as_mut().now_or_never().is_none());
        memory.set_stalled(true);
        assert!(waiting.now_or_never().is_some());
    }
}
