//! Exponential backoff with jitter, so that conflicting transactions do not collide again.

use common::backoff::{self, jitter};
use proto::Error;
use raftstore::random;
use std::time::Duration;
use tokio::time::{Instant, sleep};

const PAUSE_MIN: Duration = Duration::from_millis(1);
const PAUSE_MAX: Duration = Duration::from_millis(50);

/// The next delay and the deadline.
pub(super) struct Backoff {
    delays: backoff::Backoff,
    deadline: Instant,
}

impl Backoff {
    pub(super) fn with_deadline(deadline: Instant) -> Self {
        Self { delays: backoff::Backoff::new(PAUSE_MIN, PAUSE_MAX), deadline }
    }

    /// Waits after an attempt that failed.
    ///
    /// # Errors
    /// That attempt's error, if no time is left for another.
    pub(super) async fn wait_or_fail(&mut self, error: Error) -> Result<(), Error> {
        if self.deadline.saturating_duration_since(Instant::now()) <= self.delays.peek() {
            return Err(error);
        }
        sleep(jitter(self.delays.next_delay(), &mut random())).await;
        Ok(())
    }
}
