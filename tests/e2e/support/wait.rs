//! Waiting, for a condition or for work that must not hang.

use std::time::Duration;
use tests::{TEST_TIMEOUT, eventually};
use tokio::time::{Instant, sleep, timeout};

const BACKOFF_MAX: Duration = Duration::from_millis(250);

/// Polls until `condition` holds. A poll may cost a process, so polls get rarer the longer the wait lasts; use
/// [`eventually`] to catch a state that passes.
pub async fn until<F: Future<Output = bool>>(what: &str, mut condition: impl FnMut() -> F) {
    let start = Instant::now();
    eventually(what, || {
        let poll = condition();
        async move {
            if poll.await {
                return Some(());
            }
            sleep(BACKOFF_MAX.min(start.elapsed() / 4)).await;
            None
        }
    })
    .await;
}

/// The result of `work`, which must end within [`TEST_TIMEOUT`].
#[track_caller]
pub fn in_time<T>(work: impl Future<Output = T>) -> impl Future<Output = T> {
    let caller = std::panic::Location::caller();
    async move { timeout(TEST_TIMEOUT, work).await.unwrap_or_else(|_| panic!("timed out at {caller}")) }
}
