//! Wakes blocked clients (`BLPOP`, `XREAD BLOCK`) and other services' readers when their key changes.
//!
//! A node has at most one watch for each database, however many keys have waiters, and none while nothing waits. For a single
//! key the watch names that key, so that other writes cost nothing. For more it covers the database, and each change is looked
//! up among the waited keys.
//!
//! No wake-up is lost if a waiter registers, then reads, then waits: a running watch delivers every later change, and a watch
//! that starts or skips changes wakes all waiters.

use crate::change_feed::{self, Scope, Wakeup};
use crate::known::At;
use crate::store::Store;
use futures_util::StreamExt;
use futures_util::stream::BoxStream;
use service_host::Host;
use std::collections::BTreeMap;
use std::fmt;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, Weak};
use std::time::Duration;
use tokio::sync::{Notify, OwnedMutexGuard, watch};
use tokio::time::sleep;

/// How often a watch checks whether it can narrow or end. Clients that block again at once keep the watch they had.
const SHRINK_INTERVAL: Duration = Duration::from_secs(1);

/// Keys that somebody waits for.
#[derive(Debug)]
pub(crate) struct Waiting {
    databases: Vec<Arc<SharedWatch>>,
}

/// A key that somebody waits for.
#[derive(Debug)]
pub(crate) struct Key {
    place: Vec<u8>,
    watch: Arc<SharedWatch>,
    changes: watch::Sender<()>,
    turn: Arc<tokio::sync::Mutex<()>>,
}

type OpenFeed = dyn Fn(Scope) -> BoxStream<'static, Wakeup> + Send + Sync;

/// The watch of one database, and its waiters.
struct SharedWatch {
    open_feed: Box<OpenFeed>,
    registry: Mutex<WaiterRegistry>,
    widened: Notify,
}

#[derive(Default)]
struct WaiterRegistry {
    /// The sender is here so that a wake-up needs no `Arc<Key>`, whose drop takes the registry's lock.
    keys: BTreeMap<Vec<u8>, (Weak<Key>, watch::Sender<()>)>,
    /// Covers all of `keys`. `Some` exactly while a task runs the watch.
    scope: Option<Scope>,
}

impl Waiting {
    pub(crate) fn new(host: &Host, store: &Store) -> Self {
        let database = |space: &str| {
            let (host, space) = (host.clone(), space.to_owned());
            SharedWatch::new(Box::new(move |scope| change_feed::open(&host, &space, &scope)))
        };
        Self { databases: store.spaces().map(database).collect() }
    }

    /// The key, as all who wait for it share it.
    pub(crate) fn key(&self, (db, place): At) -> Arc<Key> {
        self.databases[usize::from(db)].register(place)
    }
}

impl Key {
    pub(crate) fn changes(&self) -> watch::Receiver<()> {
        self.changes.subscribe()
    }

    /// Waits for those who came before.
    pub(crate) async fn turn(&self) -> OwnedMutexGuard<()> {
        self.turn.clone().lock_owned().await
    }
}

impl Drop for Key {
    fn drop(&mut self) {
        let mut registry = self.watch.lock();
        // A new waiter may have replaced the entry already.
        if registry.keys.get(&self.place).is_some_and(|(key, _)| key.strong_count() == 0) {
            registry.keys.remove(&self.place);
        }
    }
}

impl SharedWatch {
    fn new(open_feed: Box<OpenFeed>) -> Arc<Self> {
        Arc::new(Self { open_feed, registry: Mutex::default(), widened: Notify::new() })
    }

    fn lock(&self) -> MutexGuard<'_, WaiterRegistry> {
        self.registry.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn register(self: &Arc<Self>, place: Vec<u8>) -> Arc<Key> {
        let mut registry = self.lock();
        if let Some(key) = registry.keys.get(&place).and_then(|(key, _)| key.upgrade()) {
            return key;
        }
        match &registry.scope {
            None => {
                let scope = registry.scope.insert(Scope::Key(place.clone()));
                tokio::spawn(self.clone().run(scope.clone()));
            }
            Some(Scope::Key(watched)) if *watched != place => {
                registry.scope = Some(Scope::Database);
                self.widened.notify_one();
            }
            Some(_) => {}
        }
        let changes = watch::Sender::new(());
        let key = Arc::new(Key { place, watch: self.clone(), changes, turn: Arc::default() });
        registry.keys.insert(key.place.clone(), (Arc::downgrade(&key), key.changes.clone()));
        key
    }

    /// Runs until no key has waiters. It survives pauses: a stale wake-up only makes a waiter read again.
    async fn run(self: Arc<Self>, mut scope: Scope) {
        loop {
            let next = tokio::select! {
                biased;
                next = self.next_scope(&scope) => next,
                next = self.deliver(scope.clone()) => next,
            };
            let Some(next) = next else { return };
            scope = next;
        }
    }

    /// Wakes waiters by the feed, and never returns.
    async fn deliver<T>(&self, scope: Scope) -> T {
        let mut feed = (self.open_feed)(scope);
        while let Some(wakeup) = feed.next().await {
            let keys = &self.lock().keys;
            let wake = |(_, changes): &(Weak<Key>, watch::Sender<()>)| changes.send_replace(());
            match wakeup {
                Wakeup::All => keys.values().for_each(wake),
                Wakeup::Keys(changed) => changed.iter().filter_map(|place| keys.get(place)).for_each(wake),
            }
        }
        // The service stops.
        drop(feed);
        std::future::pending().await
    }

    /// Waits until the waiters need another scope than `current`; `None` where they need no watch.
    async fn next_scope(&self, current: &Scope) -> Option<Scope> {
        loop {
            let scope = tokio::select! {
                biased;
                () = self.widened.notified() => self.lock().scope.clone(),
                () = sleep(SHRINK_INTERVAL) => self.shrink(),
            };
            if scope.as_ref() != Some(current) {
                return scope;
            }
        }
    }

    fn shrink(&self) -> Option<Scope> {
        let mut registry = self.lock();
        if registry.keys.len() <= 1 {
            registry.scope = registry.keys.keys().next().cloned().map(Scope::Key);
        }
        registry.scope.clone()
    }
}

impl fmt::Debug for SharedWatch {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("shared watch")
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use futures_util::stream;
    use tokio::sync::mpsc::{self, UnboundedReceiver, UnboundedSender};

    type OpenedFeeds = UnboundedReceiver<(Scope, UnboundedSender<Wakeup>)>;

    fn shared_watch() -> (Arc<SharedWatch>, OpenedFeeds) {
        let (opened, feeds) = mpsc::unbounded_channel();
        let open_feed = move |scope| {
            let (feed, mut wakeups) = mpsc::unbounded_channel();
            opened.send((scope, feed)).unwrap();
            stream::poll_fn(move |context| wakeups.poll_recv(context)).boxed()
        };
        (SharedWatch::new(Box::new(open_feed)), feeds)
    }

    /// One watch serves 50,000 keys and wakes only those that change. It narrows to the last key, and ends with it.
    #[tokio::test(start_paused = true)]
    async fn one_watch_follows_the_waiters() {
        let (watch, mut feeds) = shared_watch();
        let first = watch.register(b"first".to_vec());
        let (scope, narrow) = feeds.recv().await.unwrap();
        assert_eq!(scope, Scope::Key(b"first".to_vec()));

        let keys: Vec<_> = (0..50_000).map(|n| watch.register(n.to_string().into_bytes())).collect();
        let mut changes: Vec<_> = keys.iter().map(|key| key.changes()).collect();
        let (scope, wide) = feeds.recv().await.unwrap();
        assert!(scope == Scope::Database && narrow.is_closed());
        let woken = |changes: &[watch::Receiver<()>]| {
            changes.iter().filter(|changes| changes.has_changed().unwrap()).count()
        };
        wide.send(Wakeup::Keys(vec![b"other".to_vec(), b"7".to_vec()])).unwrap();
        changes[7].changed().await.unwrap();
        assert_eq!(woken(&changes), 0);
        wide.send(Wakeup::All).unwrap();
        changes[7].changed().await.unwrap();
        assert_eq!(woken(&changes), 49_999);

        drop(keys);
        let (scope, narrow) = feeds.recv().await.unwrap();
        assert!(scope == Scope::Key(b"first".to_vec()) && wide.is_closed());
        drop(first);
        narrow.closed().await;
        assert!(watch.lock().keys.is_empty() && feeds.is_empty());

        let _again = watch.register(b"again".to_vec());
        assert_eq!(feeds.recv().await.unwrap().0, Scope::Key(b"again".to_vec()));
    }
}
