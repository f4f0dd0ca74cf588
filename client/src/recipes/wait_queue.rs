//! The waiters of a lock or semaphore, ordered by lease id, so that a release wakes one waiter instead of all.
//!
//! ```text
//!   holder ◀── first waiter ◀── second ◀── … ◀── last with a watch        all later ones poll
//! ```
//! Each waiter has a key on its lease and watches its predecessor's key, as in ZooKeeper's lock recipe. The queue decides only
//! when a waiter tries; mutual exclusion rests on the holder's key alone. A waiter may therefore overtake, and does so when it
//! finds the lock free: a dead or paused predecessor does not block the queue until its lease ends.

use super::wakeups::{WakeupReason, WakeupStream, retry_on_change};
use crate::{Client, Code, Error, LeaseId, Page, WatchTarget};
use futures_util::future::BoxFuture;
use std::time::Duration;

/// What follows the prefix of a lock or semaphore in its waiters' keys. It sorts after `holder` and after numbers.
pub(super) const WAITERS: &str = "waiters/";

/// A waiter with more predecessors than this holds no watch.
const WATCHING_WAITERS_MAX: u32 = 128;

/// How often a waiter with a watch tries out of turn.
const RETRY_INTERVAL: Duration = Duration::from_secs(2);

/// How often a waiter without a watch tries, and checks whether it has moved up.
const POLL_INTERVAL: Duration = Duration::from_secs(4);

/// The waiters of one lock or semaphore, ordered by lease id.
#[derive(Clone, Debug)]
pub(super) struct WaitQueue {
    /// The prefix of the waiters' keys.
    prefix: String,
    /// The prefix of the holders' keys, which the first waiter watches.
    holders: String,
}

impl WaitQueue {
    /// The queue of the lock or semaphore whose keys start with `prefix`.
    pub(super) fn new(prefix: &str, holders: String) -> Self {
        Self { prefix: format!("{prefix}{WAITERS}"), holders }
    }

    /// The key of the waiter with this lease. The transaction that takes the lock deletes it.
    pub(super) fn waiter_key(&self, lease: LeaseId) -> String {
        format!("{}{:020}", self.prefix, lease.0)
    }

    /// Calls `attempt` until it returns a value, and waits in the queue in between.
    pub(super) async fn retry_while_queued<'a, T>(
        &self,
        client: &Client,
        lease: LeaseId,
        mut attempt: impl FnMut() -> BoxFuture<'a, Result<Option<T>, Error>>,
    ) -> Result<T, Error> {
        if let Some(taken) = attempt().await? {
            return Ok(taken);
        }
        let key = self.waiter_key(lease);
        enqueue_waiter(client, &key, lease).await?;
        while let Some((predecessor, mut wakeups)) = self.predecessor_key(client, &key).await? {
            loop {
                let wakeup = wakeups.next().await;
                if client.get(&predecessor).await?.is_none() {
                    break;
                }
                if wakeup == WakeupReason::Interval
                    && let Some(taken) = attempt().await?
                {
                    return Ok(taken);
                }
            }
        }
        retry_on_change(client, &self.holders, RETRY_INTERVAL, attempt).await
    }

    /// The key whose removal moves the waiter of `key` up, and when to check it; `None` for the first waiter.
    async fn predecessor_key(
        &self,
        client: &Client,
        key: &str,
    ) -> Result<Option<(Vec<u8>, WakeupStream)>, Error> {
        match client.last(&self.prefix, Some(key.as_bytes()), WATCHING_WAITERS_MAX).await {
            Ok(Page { cursor: Some(farthest), .. }) => {
                Ok(Some((farthest.to_vec(), WakeupStream::polling(POLL_INTERVAL))))
            }
            Ok(Page { records, .. }) => Ok(records.first().map(|nearest| {
                (
                    nearest.key.to_vec(),
                    WakeupStream::watching(client, WatchTarget::key(&nearest.key), RETRY_INTERVAL),
                )
            })),
            // An empty name puts the keys into different shards, which `last` refuses: every waiter acts as the first.
            Err(Error::Rejected { code: Code::BadRequest, .. }) => Ok(None),
            Err(error) => Err(error),
        }
    }
}

async fn enqueue_waiter(client: &Client, key: &str, lease: LeaseId) -> Result<(), Error> {
    let mut retries = client.idempotent_retries("join the queue of waiters");
    loop {
        retries.begin_attempt().await?;
        match client.transaction().put_leased(key, "", lease).commit().await {
            Err(Error::Indeterminate { .. }) => {}
            committed => return committed.map(drop),
        }
    }
}
