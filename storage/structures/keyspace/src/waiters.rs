//! Wakes blocked clients (`BLPOP`, `XREAD BLOCK`) and other services' readers when their key changes.
//!
//! A node has one watch for each database, however many keys have waiters, and none while nothing waits. It covers the whole
//! database, and each change is looked up among the awaited keys. That makes every write more expensive, so the watch
//! narrows where it can: always to a single key, and to a few keys, with a stream each, if other keys change often.
//!
//! No wake-up is lost if a waiter registers, then reads, then waits: a running watch delivers every later change, and a watch
//! that starts or skips changes wakes all waiters.

use crate::change_feed::{self, WakeupScope, WatchScope};
use crate::read_cache::StoreKey;
use crate::store::RedisStore;
use crate::wait_order::WaitLine;
use futures_util::StreamExt;
use futures_util::stream::{BoxStream, select_all};
use parking_lot::Mutex;
use service_host::Host;
use std::collections::{BTreeMap, BTreeSet};
use std::convert::Infallible;
use std::fmt;
use std::sync::{Arc, Weak};
use std::time::Duration;
use tokio::sync::{Notify, watch};
use tokio::time::sleep;

/// How often a watch checks whether it can narrow or end. Clients that block again at once keep the watch they had.
const SHRINK_INTERVAL: Duration = Duration::from_secs(1);

/// The watch narrows to at most this many keys, and only after this many messages in one interval woke no waiter.
const NARROW_KEYS_MAX: usize = 8;
const UNWANTED_MESSAGES_MIN: usize = 10;

/// The keys that have waiters, in all databases.
#[derive(Debug)]
pub(crate) struct KeyWakeupHub {
    databases: Vec<Arc<SharedDatabaseWatch>>,
}

/// A key that has waiters.
#[derive(Debug)]
pub(crate) struct KeyWaitQueue {
    place: Vec<u8>,
    watch: Arc<SharedDatabaseWatch>,
    changes: watch::Sender<()>,
    pub(crate) line: WaitLine,
}

type FeedOpener = dyn Fn(WatchScope) -> BoxStream<'static, WakeupScope> + Send + Sync;

/// The watch of one database, and its waiters.
struct SharedDatabaseWatch {
    open_feed: Box<FeedOpener>,
    registry: Mutex<DatabaseWaiterTable>,
    widened: Notify,
}

#[derive(Default)]
struct DatabaseWaiterTable {
    /// Holds the sender so that a wake-up need not upgrade the weak reference; dropping that `Arc` takes the registry's lock.
    keys: BTreeMap<Vec<u8>, (Weak<KeyWaitQueue>, watch::Sender<()>)>,
    /// What the feeds cover: all of `keys` and `recent_keys`. Empty exactly while no task runs the watch.
    scopes: Vec<WatchScope>,
    /// Since the last check: the keys that were registered, at most one more than [`NARROW_KEYS_MAX`], and the messages that woke
    /// no waiter.
    recent_keys: BTreeSet<Vec<u8>>,
    unwanted_messages: usize,
}

impl KeyWakeupHub {
    pub(crate) fn new(host: &Host, store: &RedisStore) -> Self {
        let database = |space: &str| {
            let (host, space) = (host.clone(), space.to_owned());
            SharedDatabaseWatch::new(Box::new(move |scope| change_feed::watch_changes(&host, &space, &scope)))
        };
        Self { databases: store.space_names().map(database).collect() }
    }

    /// Registers a waiter for a key, and returns the state that all its waiters share.
    pub(crate) fn register_key(&self, (db, place): StoreKey) -> Arc<KeyWaitQueue> {
        self.databases[usize::from(db)].register_key_waiter(place)
    }
}

impl KeyWaitQueue {
    pub(crate) fn subscribe_changes(&self) -> watch::Receiver<()> {
        self.changes.subscribe()
    }
}

impl Drop for KeyWaitQueue {
    fn drop(&mut self) {
        let mut registry = self.watch.registry.lock();
        // A new waiter may have replaced the entry already.
        if registry.keys.get(&self.place).is_some_and(|(key, _)| key.strong_count() == 0) {
            registry.keys.remove(&self.place);
        }
    }
}

impl SharedDatabaseWatch {
    fn new(open_feed: Box<FeedOpener>) -> Arc<Self> {
        Arc::new(Self { open_feed, registry: Mutex::default(), widened: Notify::new() })
    }

    fn register_key_waiter(self: &Arc<Self>, place: Vec<u8>) -> Arc<KeyWaitQueue> {
        let mut registry = self.registry.lock();
        if let Some(key) = registry.keys.get(&place).and_then(|(key, _)| key.upgrade()) {
            return key;
        }
        let scope = WatchScope::Key(place.clone());
        if registry.scopes.is_empty() {
            registry.scopes.push(scope);
            common::task::spawn(self.clone().run_watch_loop(registry.scopes.clone()));
        } else if registry.scopes != [WatchScope::Database] && !registry.scopes.contains(&scope) {
            registry.scopes = vec![WatchScope::Database];
            self.widened.notify_one();
        }
        if registry.recent_keys.len() <= NARROW_KEYS_MAX {
            registry.recent_keys.insert(place.clone());
        }
        let changes = watch::Sender::new(());
        let key = Arc::new(KeyWaitQueue { place, watch: self.clone(), changes, line: WaitLine::default() });
        registry.keys.insert(key.place.clone(), (Arc::downgrade(&key), key.changes.clone()));
        key
    }

    /// Runs until no key has waiters. It survives pauses: a stale wake-up only makes a waiter read again.
    async fn run_watch_loop(self: Arc<Self>, mut scopes: Vec<WatchScope>) {
        while !scopes.is_empty() {
            scopes = tokio::select! {
                biased;
                next = self.wait_for_scope_change(&scopes) => next,
                never = self.deliver_wakeups(&scopes) => match never {},
            };
        }
    }

    /// Wakes waiters on events from the feeds of `scopes`.
    async fn deliver_wakeups(&self, scopes: &[WatchScope]) -> Infallible {
        let mut feeds = select_all(scopes.iter().cloned().map(&self.open_feed));
        while let Some(wakeup) = feeds.next().await {
            self.registry.lock().wake_waiters(&wakeup);
        }
        // The service is stopping.
        std::future::pending().await
    }

    /// Waits until the waiters need other scopes than `current`.
    async fn wait_for_scope_change(&self, current: &[WatchScope]) -> Vec<WatchScope> {
        loop {
            tokio::select! {
                biased;
                () = self.widened.notified() => {}
                () = sleep(SHRINK_INTERVAL) => {
                    // Read under the same lock: once it is empty, the next waiter starts another task.
                    if self.registry.lock().narrow_scopes().is_empty() {
                        return Vec::new();
                    }
                }
            }
            let registry = self.registry.lock();
            if registry.scopes != current {
                return registry.scopes.clone();
            }
        }
    }
}

impl DatabaseWaiterTable {
    fn wake_waiters(&mut self, wakeup: &WakeupScope) {
        let woken: Vec<_> = match wakeup {
            WakeupScope::All => self.keys.values().collect(),
            WakeupScope::Keys(changed) => changed.iter().filter_map(|place| self.keys.get(place)).collect(),
        };
        self.unwanted_messages += usize::from(woken.is_empty());
        woken.into_iter().for_each(|(_, changes)| changes.send_replace(()));
    }

    /// Narrows the scopes to the last interval's awaited keys, if there is at most one, or few while other keys change often.
    fn narrow_scopes(&mut self) -> &[WatchScope] {
        let mut wanted = std::mem::take(&mut self.recent_keys);
        wanted.extend(self.keys.keys().take(NARROW_KEYS_MAX + 1).cloned());
        let is_busy = std::mem::take(&mut self.unwanted_messages) >= UNWANTED_MESSAGES_MIN;
        if wanted.len() <= 1 || (is_busy && wanted.len() <= NARROW_KEYS_MAX) {
            self.scopes = wanted.into_iter().map(WatchScope::Key).collect();
        }
        &self.scopes
    }
}

impl fmt::Debug for SharedDatabaseWatch {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("shared watch")
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use futures_util::stream;
    use tokio::sync::mpsc::{self, UnboundedReceiver, UnboundedSender};

    type OpenedFeeds = UnboundedReceiver<(WatchScope, UnboundedSender<WakeupScope>)>;

    fn shared_watch() -> (Arc<SharedDatabaseWatch>, OpenedFeeds) {
        let (opened, feeds) = mpsc::unbounded_channel();
        let open_feed = move |scope| {
            let (feed, mut wakeups) = mpsc::unbounded_channel();
            opened.send((scope, feed)).unwrap();
            stream::poll_fn(move |context| wakeups.poll_recv(context)).boxed()
        };
        (SharedDatabaseWatch::new(Box::new(open_feed)), feeds)
    }

    /// One watch serves 50,000 keys and wakes only those that change. It narrows to the last key, and ends with it.
    #[tokio::test(start_paused = true)]
    async fn one_watch_follows_the_waiters() {
        let (watch, mut feeds) = shared_watch();
        let first = watch.register_key_waiter(b"first".to_vec());
        let (scope, narrow) = feeds.recv().await.unwrap();
        assert_eq!(scope, WatchScope::Key(b"first".to_vec()));

        let keys: Vec<_> =
            (0..50_000).map(|n| watch.register_key_waiter(n.to_string().into_bytes())).collect();
        let mut changes: Vec<_> = keys.iter().map(|key| key.subscribe_changes()).collect();
        let (scope, wide) = feeds.recv().await.unwrap();
        assert!(scope == WatchScope::Database && narrow.is_closed());
        let woken = |changes: &[watch::Receiver<()>]| {
            changes.iter().filter(|changes| changes.has_changed().unwrap()).count()
        };
        wide.send(WakeupScope::Keys(vec![b"other".to_vec(), b"7".to_vec()])).unwrap();
        changes[7].changed().await.unwrap();
        assert_eq!(woken(&changes), 0);
        wide.send(WakeupScope::All).unwrap();
        changes[7].changed().await.unwrap();
        assert_eq!(woken(&changes), 49_999);

        drop(keys);
        let (scope, narrow) = feeds.recv().await.unwrap();
        assert!(scope == WatchScope::Key(b"first".to_vec()) && wide.is_closed());
        drop(first);
        narrow.closed().await;
        assert!(watch.registry.lock().keys.is_empty() && feeds.is_empty());

        let _again = watch.register_key_waiter(b"again".to_vec());
        assert_eq!(feeds.recv().await.unwrap().0, WatchScope::Key(b"again".to_vec()));
    }

    /// A few keys share one watch, and get a stream each only while they stay the same and other keys change often.
    #[tokio::test(start_paused = true)]
    async fn a_few_keys_leave_a_busy_database() {
        let (watch, mut feeds) = shared_watch();
        let keys = [b"a", b"b"].map(|place| watch.register_key_waiter(place.to_vec()));
        sleep(5 * SHRINK_INTERVAL).await;
        let (scope, wide) = std::iter::from_fn(|| feeds.try_recv().ok()).last().unwrap();
        assert_eq!(scope, WatchScope::Database);

        (0..UNWANTED_MESSAGES_MIN)
            .for_each(|_| wide.send(WakeupScope::Keys(vec![b"other".to_vec()])).unwrap());
        let ((first, _first_feed), (second, feed)) =
            (feeds.recv().await.unwrap(), feeds.recv().await.unwrap());
        assert_eq!([first, second], [b"a", b"b"].map(|place| WatchScope::Key(place.to_vec())));
        assert!(wide.is_closed());
        let mut changes = keys[1].subscribe_changes();
        feed.send(WakeupScope::Keys(vec![b"b".to_vec()])).unwrap();
        changes.changed().await.unwrap();

        let _third = watch.register_key_waiter(b"c".to_vec());
        assert_eq!(feeds.recv().await.unwrap().0, WatchScope::Database);
        assert!(feed.is_closed());
    }
}
