//! Waiting, for a condition or for work that must not hang.

use futures_util::FutureExt;
use std::time::Duration;
use tests::{TEST_TIMEOUT, eventually};
use tokio::time::{Instant, sleep, timeout};

const BACKOFF_MAX: Duration = Duration::from_millis(250);

/// Polls `look` until it returns a value. A poll costs a request or a process, so polls get rarer the longer the wait
/// lasts; use [`eventually`] to catch a state that passes.
pub async fn until_some<T, F: Future<Output = Option<T>>>(what: &str, mut look: impl FnMut() -> F) -> T {
    let start = Instant::now();
    eventually(what, || {
        let poll = look();
        async move {
            let found = poll.await;
            if found.is_none() {
                sleep(BACKOFF_MAX.min(start.elapsed() / 4)).await;
            }
            found
        }
    })
    .await
}

/// [`until_some`] for a condition.
pub async fn until<F: Future<Output = bool>>(what: &str, mut condition: impl FnMut() -> F) {
    until_some(what, || condition().map(|holds| holds.then_some(()))).await;
}

/// The result of `work`, which must end within [`TEST_TIMEOUT`].
#[track_caller]
pub fn in_time<T>(work: impl Future<Output = T>) -> impl Future<Output = T> {
    let caller = std::panic::Location::caller();
    async move { timeout(TEST_TIMEOUT, work).await.unwrap_or_else(|_| panic!("timed out at {caller}")) }
}
