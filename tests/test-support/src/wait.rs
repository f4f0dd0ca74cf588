//! Waiting for conditions. The timeout only detects hangs: a slow machine makes a test slow, but does not fail it.

use std::time::Duration;
use tokio::time::Instant;

/// How long a condition may take that a working cluster reaches in seconds. Long, because the machine may be busy
/// with other things; a test that runs into it has failed.
pub const TEST_TIMEOUT: Duration = Duration::from_secs(60);

/// The interval between polls of a condition.
const PACE: Duration = Duration::from_millis(20);

const BACKOFF_MAX: Duration = Duration::from_millis(250);

/// Polls `look` until it returns a value.
///
/// # Panics
/// If no poll returns a value within [`TEST_TIMEOUT`]; `what` describes the condition.
pub async fn eventually<T, F>(what: &str, look: impl FnMut() -> F) -> T
where
    F: Future<Output = Option<T>>,
{
    eventually_within(TEST_TIMEOUT, what, look).await
}

/// [`eventually`] with another timeout: for a longer wait, or for a bound in simulated time.
///
/// # Panics
/// If no poll returns a value within `timeout`.
pub async fn eventually_within<T, F>(timeout: Duration, what: &str, mut look: impl FnMut() -> F) -> T
where
    F: Future<Output = Option<T>>,
{
    let until = Instant::now() + timeout;
    loop {
        if let Ok(Some(found)) = tokio::time::timeout_at(until, look()).await {
            return found;
        }
        assert!(Instant::now() < until, "waited {timeout:?} in vain until {what}");
        tokio::time::sleep(PACE).await;
    }
}

/// Polls `look` until it returns a value. A poll costs a request or a process, so polls get rarer the longer the wait
/// lasts; use [`eventually`] to catch a state that passes.
pub async fn until_some<T, F: Future<Output = Option<T>>>(what: &str, mut look: impl FnMut() -> F) -> T {
    let start = Instant::now();
    eventually(what, || {
        let poll = look();
        async move {
            let found = poll.await;
            if found.is_none() {
                tokio::time::sleep(BACKOFF_MAX.min(start.elapsed() / 4)).await;
            }
            found
        }
    })
    .await
}

/// [`until_some`] for a condition.
pub async fn until<F: Future<Output = bool>>(what: &str, mut condition: impl FnMut() -> F) {
    until_some(what, || {
        let holds = condition();
        async move { holds.await.then_some(()) }
    })
    .await;
}

/// The result of `work`, which must end within [`TEST_TIMEOUT`].
#[track_caller]
pub fn in_time<T>(work: impl Future<Output = T>) -> impl Future<Output = T> {
    let caller = std::panic::Location::caller();
    async move {
        tokio::time::timeout(TEST_TIMEOUT, work).await.unwrap_or_else(|_| panic!("timed out at {caller}"))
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
