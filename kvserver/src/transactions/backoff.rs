//! Exponential backoff with jitter, so that conflicting transactions do not collide again.

use proto::Error;
use raftstore::random;
use rand::RngExt;
use std::time::Duration;
use tokio::time::{Instant, sleep};

const PAUSE_MIN: Duration = Duration::from_millis(1);
const PAUSE_MAX: Duration = Duration::from_millis(50);

/// The next delay and the deadline.
pub(super) struct Backoff {
    pause: Duration,
    deadline: Instant,
}

impl Backoff {
    pub(super) fn with_deadline(deadline: Instant) -> Self {
        Self { pause: PAUSE_MIN, deadline }
    }

    /// Waits after an attempt that failed.
    ///
    /// # Errors
    /// That attempt's error, if no time is left for another.
    pub(super) async fn wait_or_fail(&mut self, error: Error) -> Result<(), Error> {
        if self.deadline.saturating_duration_since(Instant::now()) <= self.pause {
            return Err(error);
        }
        sleep(self.pause.mul_f64(random().random_range(0.5..1.0))).await;
        self.pause = (self.pause * 2).min(PAUSE_MAX);
        Ok(())
    }
}
