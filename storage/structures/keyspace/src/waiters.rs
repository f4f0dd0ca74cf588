//! Wakes blocked clients (`BLPOP`, `XREAD BLOCK`) and other services' readers when their key changes.
//!
//! A node has one [`OnDemandWatch`] for each database. All waiters of a key share one subscription, so a write costs nothing for
//! the clients that stand behind others in the key's [`WaitLine`].

use crate::read_cache::StoreKey;
use crate::store::RedisStore;
use crate::wait_order::WaitLine;
use bytes::Bytes;
use client::WatchTarget;
use futures_util::future::BoxFuture;
use parking_lot::Mutex;
use service_host::Host;
use service_wakeups::{ChangeFeed, Delivery, OnDemandWatch, ScopePolicy, Subscription, Waiters, WatchScope};
use std::collections::BTreeMap;
use std::sync::{Arc, Weak};
use std::time::Duration;

/// How often a watch checks whether it can narrow or end.
const SHRINK_INTERVAL: Duration = Duration::from_secs(1);

/// The bounds of the delay after a watch has failed.
const RETRY_DELAY_MIN: Duration = Duration::from_millis(50);
const RETRY_DELAY_MAX: Duration = Duration::from_secs(1);

/// How often waiters read their keys while the watch cannot start.
const POLL_INTERVAL: Duration = Duration::from_millis(500);

/// The keys that have waiters, in all databases.
#[derive(Debug)]
pub(crate) struct KeyWakeupHub {
    databases: Vec<Arc<DatabaseWaiters>>,
}

/// A key that has waiters.
#[derive(Debug)]
pub(crate) struct KeyWaitQueue {
    key: Bytes,
    database: Arc<DatabaseWaiters>,
    changes: Subscription,
    pub(crate) line: WaitLine,
}

#[derive(Debug)]
struct DatabaseWaiters {
    watch: Arc<OnDemandWatch>,
    queues: Mutex<BTreeMap<Bytes, Weak<KeyWaitQueue>>>,
}

impl KeyWakeupHub {
    pub(crate) fn new(host: &Host, store: &RedisStore) -> Self {
        let database = |space: &str| {
            let (host, space) = (host.clone(), space.to_owned());
            let feed = move |scope: WatchScope, waiters: &Waiters| run_feed(&host, &space, scope, waiters);
            let watch = OnDemandWatch::new(ScopePolicy::Narrowing, SHRINK_INTERVAL, Box::new(feed));
            Arc::new(DatabaseWaiters { watch, queues: Mutex::default() })
        };
        Self { databases: store.space_names().map(database).collect() }
    }

    /// Registers a waiter for a key, and returns the state that all its waiters share.
    pub(crate) fn register_key(&self, (db, key): StoreKey) -> Arc<KeyWaitQueue> {
        let database = &self.databases[usize::from(db)];
        let mut queues = database.queues.lock();
        if let Some(queue) = queues.get(&key[..]).and_then(Weak::upgrade) {
            return queue;
        }
        let key = Bytes::from(key);
        let changes = database.watch.subscribe(vec![key.clone()]);
        let queue =
            Arc::new(KeyWaitQueue { key, database: database.clone(), changes, line: WaitLine::default() });
        queues.insert(queue.key.clone(), Arc::downgrade(&queue));
        queue
    }
}

impl KeyWaitQueue {
    pub(crate) fn subscribe_changes(&self) -> Subscription {
        self.changes.share()
    }
}

impl Drop for KeyWaitQueue {
    fn drop(&mut self) {
        let mut queues = self.database.queues.lock();
        // A new waiter may have replaced the entry already.
        if queues.get(&self.key).is_some_and(|queue| queue.strong_count() == 0) {
            queues.remove(&self.key);
        }
    }
}

/// Follows `scope` until the service stops. It does not create a missing space.
fn run_feed(host: &Host, space: &str, scope: WatchScope, waiters: &Waiters) -> BoxFuture<'static, ()> {
    let target = match scope {
        WatchScope::Key(key) => WatchTarget::key(key),
        WatchScope::All => WatchTarget::prefix(""),
    };
    let feed = ChangeFeed::new(host.client().space(space), target, waiters)
        .with_delivery(Delivery::Streamed)
        .with_polling(POLL_INTERVAL)
        .with_retry_delay(RETRY_DELAY_MIN, RETRY_DELAY_MAX);
    let stopping = host.stopping();
    Box::pin(async move {
        tokio::select! {
            biased;
            () = stopping => {}
            never = feed.run() => match never {},
        }
    })
}
