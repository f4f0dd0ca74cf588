//! Passive health checking: a server that keeps failing gets no new work for a while.

use std::sync::atomic::{AtomicU32, AtomicU64, Ordering::Relaxed};
use std::time::Duration;
use tokio::time::Instant;

/// Consecutive failures after which a server is ejected.
const FAILURES_MAX: u32 = 5;

/// The ejection time, which grows with each ejection up to the maximum.
const EJECTION_TIME: Duration = Duration::from_secs(5);
const EJECTION_TIME_MAX: Duration = Duration::from_secs(60);

/// One server's recent failures.
#[derive(Debug)]
pub struct EjectionState {
    failures_in_a_row: AtomicU32,
    /// Ejections since its last success.
    ejections: AtomicU32,
    /// The end of its ejection, in ms since `began`.
    ejected_until: AtomicU64,
    began: Instant,
}

impl Default for EjectionState {
    fn default() -> Self {
        Self {
            failures_in_a_row: 0.into(),
            ejections: 0.into(),
            ejected_until: 0.into(),
            began: Instant::now(),
        }
    }
}

impl EjectionState {
    /// Whether to avoid the server.
    #[inline]
    pub fn is_ejected(&self) -> bool {
        match self.ejected_until.load(Relaxed) {
            0 => false,
            until => until > to_millis(self.began.elapsed()),
        }
    }

    /// Ends a series of failures.
    #[inline]
    pub fn record_success(&self) {
        // Avoids writes in the common case.
        if self.failures_in_a_row.load(Relaxed) != 0 {
            self.failures_in_a_row.store(0, Relaxed);
            self.ejections.store(0, Relaxed);
        }
    }

    /// Counts a failure. After too many, ejects the server if `may_eject` allows it, and returns for how long. After an
    /// ejection, one failure ejects it again.
    pub fn record_failure(&self, may_eject: impl FnOnce() -> bool) -> Option<Duration> {
        if self.failures_in_a_row.fetch_add(1, Relaxed) + 1 < FAILURES_MAX
            || self.is_ejected()
            || !may_eject()
        {
            return None;
        }
        let time = (EJECTION_TIME * (self.ejections.fetch_add(1, Relaxed) + 1)).min(EJECTION_TIME_MAX);
        self.ejected_until.store(to_millis(self.began.elapsed() + time), Relaxed);
        Some(time)
    }
}

fn to_millis(time: Duration) -> u64 {
    u64::try_from(time.as_millis()).unwrap_or(u64::MAX)
}

#[cfg(test)]
mod tests {
    use super::*;
    use tokio::time::advance;

    /// A failing backend is ejected for longer each time, unless it is the last one; a success resets the count.
    #[tokio::test(start_paused = true)]
    async fn failing_backend_is_ejected() {
        let backend = EjectionState::default();
        let fail = |times: u32| {
            for _ in 0..times {
                backend.record_failure(|| true);
            }
        };
        fail(FAILURES_MAX - 1);
        backend.record_success();
        fail(FAILURES_MAX - 1);
        assert!(!backend.is_ejected());
        fail(1);
        assert!(backend.is_ejected());
        advance(EJECTION_TIME).await;
        assert!(!backend.is_ejected());
        fail(1);
        advance(EJECTION_TIME).await;
        assert!(backend.is_ejected());
        advance(EJECTION_TIME).await;
        assert!(!backend.is_ejected());
        backend.record_success();
        fail(FAILURES_MAX - 1);
        backend.record_failure(|| false);
        assert!(!backend.is_ejected());
    }
}
