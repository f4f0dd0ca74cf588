//! Turns a watch into wake-ups. A watch that fails is not resumed: the next one begins by waking all waiters.

#[cfg(test)]
mod tests;

use crate::waiters::Waiters;
use client::{Client, Code, Error, WatchTarget};
use common::backoff::Backoff;
use futures_util::future::BoxFuture;
use parking_lot::Mutex;
use proto::request::{WatchNotification, WatchStream};
use std::convert::Infallible;
use std::pin::pin;
use std::time::Duration;
use tokio::time::{sleep, timeout};

const RETRY_DELAY_DEFAULT: Duration = Duration::from_millis(200);

/// A node reports progress at least every 5 s. A stream that is silent for this long is broken.
const SILENCE_TIMEOUT: Duration = Duration::from_secs(12);

/// How often a feed that has fallen back to long polls asks its own node for a stream again.
const REOPEN_INTERVAL: Duration = Duration::from_secs(5);

/// How changes reach a [`ChangeFeed`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Delivery {
    /// By the client's long polls, which fail over to any node.
    LongPolls,
    /// By long polls with this pause after each, so that busy keys do not cost a request for each change.
    Coalesced(Duration),
    /// As a stream from the client's own node: a change costs no request, and a busy group cannot starve a slower one. Long polls
    /// stand in while that node refuses.
    Streamed,
}

/// Watches some keys of a space, and wakes their waiters.
#[derive(Debug)]
pub struct ChangeFeed {
    client: Client,
    target: WatchTarget,
    waiters: Waiters,
    delivery: Delivery,
    map_key: fn(&[u8]) -> Option<&[u8]>,
    poll_interval: Option<Duration>,
    /// Reset by each batch of changes.
    backoff: Mutex<Backoff>,
}

impl ChangeFeed {
    /// A feed by long polls, which retries after 200 ms.
    pub fn new(client: Client, target: WatchTarget, waiters: &Waiters) -> Self {
        Self {
            client,
            target,
            waiters: waiters.clone(),
            delivery: Delivery::LongPolls,
            map_key: |key| Some(key),
            poll_interval: None,
            backoff: Mutex::new(Backoff::new(RETRY_DELAY_DEFAULT, RETRY_DELAY_DEFAULT)),
        }
    }

    /// Sets how changes arrive.
    #[must_use]
    pub fn with_delivery(self, delivery: Delivery) -> Self {
        Self { delivery, ..self }
    }

    /// For waiters that subscribe to a part of their keys, such as a job's name. A key that maps to `None` wakes no waiter.
    #[must_use]
    pub fn with_key_mapping(self, map_key: fn(&[u8]) -> Option<&[u8]>) -> Self {
        Self { map_key, ..self }
    }

    /// Wakes all waiters after each failure, and at this interval while the watch is starting. One group without a quorum keeps
    /// the watch of a prefix from starting, and must not block the waiters of the other groups' keys.
    #[must_use]
    pub fn with_polling(self, interval: Duration) -> Self {
        Self { poll_interval: Some(interval), ..self }
    }

    /// Sets the bounds of the exponential delay after a failure.
    #[must_use]
    pub fn with_retry_delay(self, min: Duration, max: Duration) -> Self {
        Self { backoff: Mutex::new(Backoff::new(min, max)), ..self }
    }

    /// Runs until it is dropped, and retries after every failure.
    pub fn run(self) -> BoxFuture<'static, Infallible> {
        Box::pin(async move {
            loop {
                let error = self.run_until_error().await;
                self.back_off(&error).await;
            }
        })
    }

    /// Runs until a permanent error occurs. It waits for a space that does not exist yet.
    pub fn run_until_rejected(self) -> BoxFuture<'static, Error> {
        Box::pin(async move {
            loop {
                let error = self.run_until_error().await;
                if !error.retryable() && !is_missing_space(&error) {
                    return error;
                }
                self.back_off(&error).await;
            }
        })
    }

    /// Runs one watch, for a task that its supervisor restarts.
    pub fn run_until_error(&self) -> BoxFuture<'_, Error> {
        Box::pin(async move {
            let Err(error) = match self.delivery {
                Delivery::LongPolls | Delivery::Coalesced(_) => self.follow_long_polls().await,
                Delivery::Streamed => self.follow_stream().await,
            };
            error
        })
    }

    async fn back_off(&self, error: &Error) {
        tracing::debug!(keys = ?self.target, %error, "the watch for waiting requests failed; retrying");
        let delay = self.backoff.lock().next_delay();
        if self.poll_interval.is_some() {
            // The waiters find out for themselves whether the cluster answers.
            self.waiters.wake_all();
        } else if is_missing_space(error) {
            return self.client.pause_for_missing_space(delay).await;
        }
        sleep(delay).await;
    }

    async fn follow_long_polls(&self) -> Result<Infallible, Error> {
        let mut watch = self.poll_waiters_during(self.client.watch(self.target.clone())).await?;
        // The watch does not report what happened before it began.
        self.waiters.wake_all();
        loop {
            let batch = watch.next().await?;
            match batch.compacted {
                true => self.waiters.wake_all(),
                false => self.deliver(batch.changes.iter().map(|change| &change.key[..])),
            }
            if let Delivery::Coalesced(pause) = self.delivery {
                sleep(pause).await;
            }
        }
    }

    async fn follow_stream(&self) -> Result<Infallible, Error> {
        let mut stream = self.open_stream().await?;
        // This also covers whatever the long polls had not delivered yet.
        self.waiters.wake_all();
        let broken = |last: String| Error::Unavailable { attempts: 1, last };
        loop {
            let next = timeout(SILENCE_TIMEOUT, stream.next()).await;
            let next = next.map_err(|_| broken("the watch reports no progress".to_owned()))?;
            match next.map_err(|error| broken(error.to_string()))? {
                WatchNotification::Changes(changes) => {
                    self.deliver(changes.iter().map(|change| &change.key[..]))
                }
                WatchNotification::Compacted => self.waiters.wake_all(),
                WatchNotification::Progress => {}
            }
        }
    }

    /// Opens a stream at the client's own node, and serves the waiters by long polls for as long as that node refuses.
    async fn open_stream(&self) -> Result<Box<dyn WatchStream>, Error> {
        match self.poll_waiters_during(self.client.watch_at_own_node(&self.target)).await {
            Err(error) if !is_missing_space(&error) => {
                tracing::debug!(keys = ?self.target, %error, "this node streams no changes; using long polls");
            }
            opened => return opened,
        }
        let reopened = async {
            loop {
                sleep(REOPEN_INTERVAL).await;
                if let Ok(stream) = self.client.watch_at_own_node(&self.target).await {
                    return stream;
                }
            }
        };
        tokio::select! {
            biased;
            stream = reopened => Ok(stream),
            failed = self.follow_long_polls() => failed.map(|never| match never {}),
        }
    }

    async fn poll_waiters_during<T>(&self, start: impl Future<Output = T>) -> T {
        let Some(interval) = self.poll_interval else { return start.await };
        let mut start = pin!(start);
        loop {
            match timeout(interval, &mut start).await {
                Ok(started) => return started,
                Err(_) => self.waiters.wake_all(),
            }
        }
    }

    fn deliver<'a>(&self, keys: impl Iterator<Item = &'a [u8]>) {
        self.backoff.lock().reset();
        self.waiters.wake_batch(keys.filter_map(self.map_key));
    }
}

fn is_missing_space(error: &Error) -> bool {
    matches!(error, Error::Rejected { code: Code::UnknownSpace, .. })
}
