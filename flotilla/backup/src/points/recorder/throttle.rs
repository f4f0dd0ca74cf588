//! Bounds what failing points cost the cluster, whatever the cause: after wasted work, the recorder pauses in proportion to it.
//!
//! Attempts during the pause fail at once. So the failure stays visible, and a node does not take its recorder for hung.

use crate::error::Error;
use std::time::Duration;
use tokio::time::Instant;

/// The pause, as a multiple of the wasted time. It rises from 0 by one with each failure, so a short fault delays no point.
const PAUSE_FACTOR_MAX: u32 = 9;

/// See the module. A stored point replaces it with a new one.
#[derive(Default)]
pub(super) struct FailedCopyThrottle {
    factor: u32,
    /// Its end, and the failure that caused it.
    pause: Option<(Instant, String)>,
}

impl FailedCopyThrottle {
    /// Records an attempt that has failed after copying for `wasted`.
    pub(super) fn record_failure(&mut self, wasted: Duration, error: &Error) {
        self.pause = Some((Instant::now() + wasted * self.factor, error.to_string()));
        self.factor = PAUSE_FACTOR_MAX.min(self.factor + 1);
    }

    /// The error of an attempt that comes too early.
    pub(super) fn refusal(&self) -> Option<Error> {
        let (end, cause) = self.pause.as_ref()?;
        let left_s = end.saturating_duration_since(Instant::now()).as_millis().div_ceil(1_000);
        (left_s > 0).then(|| {
            Error::Failed(format!("{cause}; to spare the cluster, the next attempt waits {left_s} s"))
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use tokio::time::advance;

    /// The first failure is retried at once, and lasting ones take a tenth of the time.
    #[tokio::test(start_paused = true)]
    async fn pauses_follow_the_wasted_work() {
        let (mut throttle, minute) = (FailedCopyThrottle::default(), Duration::from_secs(60));
        for minutes in (0..=9).chain([9, 9]) {
            throttle.record_failure(minute, &Error::Failed("disk full".into()));
            for _ in 0..minutes {
                assert!(throttle.refusal().unwrap().to_string().starts_with("disk full; "));
                advance(minute).await;
            }
            assert!(throttle.refusal().is_none());
        }
    }
}
