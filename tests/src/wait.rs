//! Waiting for conditions. The timeout only detects hangs: a slow machine makes a test slow, but does not fail it.

use std::future::Future;
use std::time::Duration;
use tokio::time::Instant;

/// How long a condition may take that a working cluster reaches in seconds. Long, because the machine may be busy
/// with other things; a test that runs into it has failed.
pub const TEST_TIMEOUT: Duration = Duration::from_secs(60);

/// The interval between polls of a condition.
const PACE: Duration = Duration::from_millis(20);

/// Polls `look` until it returns a value.
///
/// # Panics
/// If no poll returns a value within [`TEST_TIMEOUT`]; `what` describes the condition.
pub async fn eventually<T, F>(what: &str, mut look: impl FnMut() -> F) -> T
where
    F: Future<Output = Option<T>>,
{
    let until = Instant::now() + TEST_TIMEOUT;
    loop {
        if let Ok(Some(found)) = tokio::time::timeout_at(until, look()).await {
            return found;
        }
        assert!(Instant::now() < until, "waited {TEST_TIMEOUT:?} in vain until {what}");
        tokio::time::sleep(PACE).await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A poll that never returns is aborted at the timeout.
    #[tokio::test(start_paused = true)]
    #[should_panic(expected = "in vain until a node answers")]
    async fn a_hanging_poll_times_out() {
        eventually("a node answers", std::future::pending::<Option<()>>).await;
    }
}
