//! When a waiter retries: after a change of the keys that it watches, and at an interval.
//!
//! The watch only shortens the wait. If a node rejects it (too many watches) or hangs, the interval still elapses.

use crate::{Client, Error, Watch, WatchTarget};
use futures_util::future::BoxFuture;
use futures_util::stream::{self, BoxStream, StreamExt};
use std::time::Duration;
use tokio::time::{sleep, timeout};

/// The delay before a failed watch starts again. The waiter retries after each delay.
const WATCH_RETRY_DELAY: Duration = Duration::from_secs(1);

/// Why a waiter woke up.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum WakeupReason {
    /// The watched keys may have changed.
    Change,
    /// The interval has passed.
    Interval,
}

/// Wakes a waiter on key changes and at an interval. The watch starts with the first call of [`next`](Self::next).
pub(super) struct WakeupStream {
    /// Owns the request in flight, so that the end of an interval does not cancel it.
    changes: BoxStream<'static, ()>,
    interval: Duration,
}

impl WakeupStream {
    /// Wakes when the watch has started, since the keys may have changed before that, and after each change.
    pub(super) fn watching(client: &Client, watched: WatchTarget, interval: Duration) -> Self {
        let changes = stream::unfold((client.clone(), watched, None), async |(client, watched, watch)| {
            let watch = start_or_await_watch(&client, &watched, watch).await;
            Some(((), (client, watched, watch)))
        });
        Self { changes: changes.boxed(), interval }
    }

    /// Wakes at the interval only, and needs no watch.
    pub(super) fn polling(interval: Duration) -> Self {
        Self { changes: stream::pending().boxed(), interval }
    }

    pub(super) async fn next(&mut self) -> WakeupReason {
        match timeout(self.interval, self.changes.next()).await {
            Ok(_) => WakeupReason::Change,
            Err(_) => WakeupReason::Interval,
        }
    }
}

/// Retries `attempt` after each change under `prefix` until it returns a value.
pub(super) async fn retry_on_change<'a, T>(
    client: &Client,
    prefix: &str,
    poll_interval: Duration,
    mut attempt: impl FnMut() -> BoxFuture<'a, Result<Option<T>, Error>>,
) -> Result<T, Error> {
    let mut wakeups = WakeupStream::watching(client, WatchTarget::prefix(prefix), poll_interval);
    loop {
        if let Some(taken) = attempt().await? {
            return Ok(taken);
        }
        wakeups.next().await;
    }
}

/// Starts the watch or waits for its next change; `None` after a failure.
async fn start_or_await_watch(client: &Client, watched: &WatchTarget, watch: Option<Watch>) -> Option<Watch> {
    let advanced = match watch {
        None => client.watch(watched.clone()).await,
        Some(mut watch) => watch.next().await.map(|_| watch),
    };
    if let Err(error) = &advanced {
        tracing::debug!(?watched, %error, "cannot watch; the waiter polls");
        sleep(WATCH_RETRY_DELAY).await;
    }
    advanced.ok()
}
