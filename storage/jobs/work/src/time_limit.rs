//! Time limits that exclude pauses of this process. After a pause an ordinary timer fires at once, and the worker would
//! report its own pause as the timeout of a program or a server.

use std::time::Duration;
use tokio::time::{Instant, sleep};

/// The limit is counted down in steps of this length.
const STEP: Duration = Duration::from_millis(250);

/// A step that ends this much too late was interrupted by a pause.
const PAUSE_MIN: Duration = Duration::from_secs(1);

/// Resolves once this process has run for `limit`. Pauses of more than a second do not count.
pub async fn wait_for_time_limit(limit: Duration) {
    let mut remaining = limit;
    while !remaining.is_zero() {
        let (step, started) = (remaining.min(STEP), Instant::now());
        sleep(step).await;
        let elapsed = started.elapsed();
        remaining = match elapsed < step + PAUSE_MIN {
            true => remaining.saturating_sub(elapsed),
            // A result that arrived during the pause needs a moment to be read.
            false => remaining.max(STEP),
        };
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use futures_util::FutureExt;
    use std::pin::pin;
    use tokio::time::advance;

    /// A limit ends on time in a process that runs, and later by the length of a pause in one that was paused.
    #[tokio::test(start_paused = true)]
    async fn pauses_do_not_count() {
        let (limit, pause) = (Duration::from_millis(2_100), Duration::from_secs(4));
        let started = Instant::now();
        wait_for_time_limit(limit).await;
        assert_eq!(started.elapsed(), limit);

        let (started, mut timer) = (Instant::now(), pin!(wait_for_time_limit(limit)));
        assert_eq!(timer.as_mut().now_or_never(), None);
        advance(pause).await;
        timer.await;
        assert_eq!(started.elapsed(), pause + limit);
    }
}
