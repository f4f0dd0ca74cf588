//! A watch that runs only while keys have waiters.
//!
//! A watch of all keys makes every write more expensive, so it can narrow: always to a single key, and to a few keys, with a feed
//! each, if other keys change often. Replacing the feeds loses no wake-up, because each new one begins by waking all waiters.

use crate::waiters::{Subscription, Waiters};
use bytes::Bytes;
use futures_util::StreamExt;
use futures_util::future::BoxFuture;
use futures_util::stream::FuturesUnordered;
use parking_lot::Mutex;
use std::collections::BTreeSet;
use std::convert::Infallible;
use std::fmt;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::Notify;
use tokio::time::sleep;

/// The watch narrows to at most this many keys, and only after this many batches in one interval woke no waiter.
const NARROW_KEYS_MAX: usize = 8;
const UNWANTED_BATCHES_MIN: usize = 10;

/// The keys that one feed must cover.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum WatchScope {
    /// This key.
    Key(Bytes),
    /// Every key that may get a waiter.
    All,
}

/// Which scopes an [`OnDemandWatch`] uses.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ScopePolicy {
    /// Only [`WatchScope::All`].
    Wide,
    /// Single keys while few have waiters.
    Narrowing,
}

type FeedRunner = dyn Fn(WatchScope, &Waiters) -> BoxFuture<'static, ()> + Send + Sync;

/// Waiters whose feeds start with the first subscription, and end after the last.
pub struct OnDemandWatch {
    waiters: Waiters,
    policy: ScopePolicy,
    shrink_interval: Duration,
    run_feed: Box<FeedRunner>,
    /// Locked before the table of `waiters`.
    coverage: Mutex<Coverage>,
    widened: Notify,
}

#[derive(Default)]
struct Coverage {
    /// Covers all awaited keys and `recent_keys`. Empty exactly while no task runs the watch.
    scopes: Vec<WatchScope>,
    /// The keys that got a subscriber in this interval; at most one more than [`NARROW_KEYS_MAX`].
    recent_keys: BTreeSet<Bytes>,
}

impl OnDemandWatch {
    /// `run_feed` runs a [`ChangeFeed`](crate::ChangeFeed), and may end only when the service stops. The watch narrows or ends
    /// once in `shrink_interval`, so that waiters that return at once keep the feeds they had.
    pub fn new(policy: ScopePolicy, shrink_interval: Duration, run_feed: Box<FeedRunner>) -> Arc<Self> {
        Arc::new(Self {
            waiters: Waiters::default(),
            policy,
            shrink_interval,
            run_feed,
            coverage: Mutex::default(),
            widened: Notify::new(),
        })
    }

    /// Subscribes to `keys`, and starts or widens the watch if it does not cover them.
    pub fn subscribe(self: &Arc<Self>, keys: Vec<Bytes>) -> Subscription {
        // Held until the keys are in the table, so that the watch cannot shrink in between.
        let mut coverage = self.coverage.lock();
        for key in &keys {
            self.cover(&mut coverage, key);
        }
        self.waiters.subscribe_to_keys(keys)
    }

    /// Wakes the waiters of a key that this node has changed, ahead of the feed.
    pub fn wake(&self, key: &[u8]) {
        self.waiters.wake(key);
    }

    fn cover(self: &Arc<Self>, coverage: &mut Coverage, key: &Bytes) {
        let scope = match self.policy {
            ScopePolicy::Wide => WatchScope::All,
            ScopePolicy::Narrowing => WatchScope::Key(key.clone()),
        };
        if coverage.scopes.is_empty() {
            coverage.scopes.push(scope);
            common::task::spawn(self.clone().run(coverage.scopes.clone()));
        } else if coverage.scopes != [WatchScope::All] && !coverage.scopes.contains(&scope) {
            coverage.scopes = vec![WatchScope::All];
            self.widened.notify_one();
        }
        if coverage.recent_keys.len() <= NARROW_KEYS_MAX {
            coverage.recent_keys.insert(key.clone());
        }
    }

    /// Runs until no key has waiters. It survives pauses: a stale wake-up only makes a waiter read again.
    async fn run(self: Arc<Self>, mut scopes: Vec<WatchScope>) {
        while !scopes.is_empty() {
            scopes = tokio::select! {
                biased;
                next = self.wait_for_scope_change(&scopes) => next,
                never = self.run_feeds(&scopes) => match never {},
            };
        }
    }

    async fn run_feeds(&self, scopes: &[WatchScope]) -> Infallible {
        let mut feeds: FuturesUnordered<_> =
            scopes.iter().map(|scope| (self.run_feed)(scope.clone(), &self.waiters)).collect();
        while feeds.next().await.is_some() {}
        // The service is stopping.
        std::future::pending().await
    }

    /// Waits until the waiters need other scopes than `current`.
    async fn wait_for_scope_change(&self, current: &[WatchScope]) -> Vec<WatchScope> {
        loop {
            let is_due = tokio::select! {
                biased;
                () = self.widened.notified() => false,
                () = sleep(self.shrink_interval) => true,
            };
            // Shrinks and reads under one lock: once the scopes are empty, the next waiter starts another task.
            let mut coverage = self.coverage.lock();
            if is_due {
                self.shrink(&mut coverage);
            }
            if coverage.scopes != current {
                return coverage.scopes.clone();
            }
        }
    }

    /// Narrows the scopes to the last interval's awaited keys, if they are few enough.
    fn shrink(&self, coverage: &mut Coverage) {
        let mut wanted = std::mem::take(&mut coverage.recent_keys);
        wanted.extend(self.waiters.awaited_keys(NARROW_KEYS_MAX + 1));
        let is_busy = self.waiters.take_unwanted_batches() >= UNWANTED_BATCHES_MIN;
        let keys_max = match self.policy {
            ScopePolicy::Wide => 0,
            ScopePolicy::Narrowing if is_busy => NARROW_KEYS_MAX,
            ScopePolicy::Narrowing => 1,
        };
        if wanted.len() <= keys_max {
            coverage.scopes = wanted.into_iter().map(WatchScope::Key).collect();
        }
    }
}

impl fmt::Debug for OnDemandWatch {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("OnDemandWatch").field("policy", &self.policy).finish_non_exhaustive()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use futures_util::FutureExt;
    use tokio::sync::mpsc::{self, UnboundedReceiver, UnboundedSender};

    const SHRINK_INTERVAL: Duration = Duration::from_secs(1);

    /// Each feed takes batches of changed keys.
    type OpenedFeeds = UnboundedReceiver<(WatchScope, UnboundedSender<Vec<&'static str>>)>;

    fn shared_watch(policy: ScopePolicy) -> (Arc<OnDemandWatch>, OpenedFeeds) {
        let (opened, feeds) = mpsc::unbounded_channel();
        let run_feed = move |scope: WatchScope, waiters: &Waiters| {
            let (feed, mut batches) = mpsc::unbounded_channel::<Vec<&'static str>>();
            opened.send((scope, feed)).unwrap();
            let waiters = waiters.clone();
            let deliver = async move {
                while let Some(keys) = batches.recv().await {
                    waiters.wake_batch(keys.into_iter().map(str::as_bytes));
                }
            };
            deliver.boxed()
        };
        (OnDemandWatch::new(policy, SHRINK_INTERVAL, Box::new(run_feed)), feeds)
    }

    /// One watch serves 50,000 keys and wakes only those that change. It narrows to the last key, and ends with it.
    #[tokio::test(start_paused = true)]
    async fn one_watch_follows_the_waiters() {
        let (watch, mut feeds) = shared_watch(ScopePolicy::Narrowing);
        let first = watch.subscribe(vec!["first".into()]);
        let (scope, narrow) = feeds.recv().await.unwrap();
        assert_eq!(scope, WatchScope::Key("first".into()));

        let keys: Vec<_> = (0..50_000).map(|n| watch.subscribe(vec![n.to_string().into()])).collect();
        let (scope, wide) = feeds.recv().await.unwrap();
        assert!(scope == WatchScope::All && narrow.is_closed());
        let woken = || keys.iter().filter(|key| key.take_wakeup()).count();
        wide.send(vec!["other", "7"]).unwrap();
        keys[7].changed().await;
        assert_eq!(woken(), 0);
        watch.waiters.wake_all();
        assert_eq!(woken(), 50_000);

        drop(keys);
        let (scope, narrow) = feeds.recv().await.unwrap();
        assert!(scope == WatchScope::Key("first".into()) && wide.is_closed());
        drop(first);
        narrow.closed().await;
        assert!(watch.waiters.awaited_keys(1).is_empty() && feeds.is_empty());

        let _again = watch.subscribe(vec!["again".into()]);
        assert_eq!(feeds.recv().await.unwrap().0, WatchScope::Key("again".into()));
    }

    /// A few keys share one watch, and get a feed each only while they stay the same and other keys change often.
    #[tokio::test(start_paused = true)]
    async fn a_few_keys_leave_a_busy_space() {
        let (watch, mut feeds) = shared_watch(ScopePolicy::Narrowing);
        let keys = ["a", "b"].map(|key| watch.subscribe(vec![key.into()]));
        sleep(5 * SHRINK_INTERVAL).await;
        let (scope, wide) = std::iter::from_fn(|| feeds.try_recv().ok()).last().unwrap();
        assert_eq!(scope, WatchScope::All);

        (0..UNWANTED_BATCHES_MIN).for_each(|_| wide.send(vec!["other"]).unwrap());
        let (first, _first_feed) = feeds.recv().await.unwrap();
        let (second, feed) = feeds.recv().await.unwrap();
        assert_eq!([first, second], ["a", "b"].map(|key| WatchScope::Key(key.into())));
        assert!(wide.is_closed());
        feed.send(vec!["b"]).unwrap();
        keys[1].changed().await;

        let _third = watch.subscribe(vec!["c".into()]);
        assert_eq!(feeds.recv().await.unwrap().0, WatchScope::All);
        assert!(feed.is_closed());
    }

    /// A wide watch keeps one feed from its first key to its last.
    #[tokio::test(start_paused = true)]
    async fn a_wide_watch_never_narrows() {
        let (watch, mut feeds) = shared_watch(ScopePolicy::Wide);
        let _no_keys = watch.subscribe(Vec::new());
        assert!(watch.coverage.lock().scopes.is_empty());
        let only = watch.subscribe(vec!["a".into()]);
        let (scope, feed) = feeds.recv().await.unwrap();
        sleep(5 * SHRINK_INTERVAL).await;
        assert!(scope == WatchScope::All && !feed.is_closed());
        drop(only);
        feed.closed().await;
        assert!(feeds.is_empty());
    }
}
