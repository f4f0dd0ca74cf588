//! Waiting for a condition where a timeout is a result. Tests use [`eventually`](crate::eventually), which panics.

use std::time::Duration;
use tokio::time::{sleep, timeout};

/// Calls `look` every `interval` until it returns a value; `None` after `limit`.
pub async fn poll<T, F>(limit: Duration, interval: Duration, mut look: impl FnMut() -> F) -> Option<T>
where
    F: Future<Output = Option<T>>,
{
    let polling = async {
        loop {
            match look().await {
                Some(found) => return found,
                None => sleep(interval).await,
            }
        }
    };
    timeout(limit, polling).await.ok()
}
