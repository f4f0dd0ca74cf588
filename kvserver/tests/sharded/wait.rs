//! Waiting for conditions, as all tests of whole nodes in real time do.

use std::time::Duration;
use tokio::time::{Instant, sleep};

/// The timeout for conditions, long enough for a busy machine and a lossy network.
const TEST_TIMEOUT: Duration = Duration::from_secs(120);

/// The interval between polls of a condition.
const LOOK: Duration = Duration::from_millis(20);

/// Waits until `condition` gives something, and panics with `what` where it never does.
pub(crate) async fn eventually<T, F>(what: &str, mut condition: impl FnMut() -> F) -> T
where
    F: Future<Output = Option<T>>,
{
    let until = Instant::now() + TEST_TIMEOUT;
    loop {
        if let Some(value) = condition().await {
            return value;
        }
        assert!(Instant::now() < until, "never came: {what}");
        sleep(LOOK).await;
    }
}
