//! Blocking queries on keys and sessions. A node's queries share one watch, and a change wakes only the affected ones.
//!
//! A query subscribes, then reads, then waits. A wakeup only says that it should read again.

use client::{Client, Error, WatchTarget};
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::time::Duration;
use tokio::sync::watch;
use tokio::time::sleep;

/// All keys of this service start with this.
const ROOT: &str = "{consul}/";

/// While queries wait, the watch is requested again at this interval: the node that serves it may be paused.
const REQUEST_INTERVAL: Duration = Duration::from_secs(2);

/// Which keys a query waits for.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum KeyMatchScope {
    Key,
    Prefix,
}

/// See the module. Each subscription belongs to a request, so the endpoint's `connections_max` bounds their number.
#[derive(Debug, Default)]
pub(crate) struct BlockingQueryWaiters(Mutex<KeySubscriptionTable>);

#[derive(Debug, Default)]
struct KeySubscriptionTable {
    /// Every sender has at least one receiver.
    senders: BTreeMap<(KeyMatchScope, Vec<u8>), watch::Sender<()>>,
    /// How many prefixes of each length `senders` has.
    prefix_lengths: BTreeMap<usize, usize>,
}

/// One query's subscription, which ends when it is dropped.
pub(crate) struct KeyChangeSubscription<'a> {
    waiters: &'a BlockingQueryWaiters,
    selector: (KeyMatchScope, Vec<u8>),
    /// `None` only while it is dropped.
    receiver: Option<watch::Receiver<()>>,
}

impl BlockingQueryWaiters {
    pub(crate) fn subscribe_to_keys(&self, scope: KeyMatchScope, key: &str) -> KeyChangeSubscription<'_> {
        let selector = (scope, key.as_bytes().to_vec());
        let KeySubscriptionTable { senders, prefix_lengths } = &mut *self.0.lock();
        let sender = senders.entry(selector.clone()).or_insert_with(|| {
            if scope == KeyMatchScope::Prefix {
                *prefix_lengths.entry(key.len()).or_default() += 1;
            }
            watch::Sender::new(())
        });
        KeyChangeSubscription { waiters: self, selector, receiver: Some(sender.subscribe()) }
    }

    /// Runs the shared watch until it fails.
    pub(crate) async fn run_watch(&self, keys: &Client) -> Result<(), Error> {
        let mut watch = keys.watch(WatchTarget::prefix(ROOT)).await?;
        // Keys may have changed while no watch ran.
        self.wake_all();
        loop {
            let batch = tokio::select! {
                batch = watch.next() => batch?,
                () = self.wait_for_rewatch_interval() => continue,
            };
            if batch.compacted {
                self.wake_all();
            }
            batch.changes.iter().for_each(|change| self.wake_key_subscribers(&change.key));
        }
    }

    async fn wait_for_rewatch_interval(&self) {
        loop {
            sleep(REQUEST_INTERVAL).await;
            if !self.0.lock().senders.is_empty() {
                return;
            }
        }
    }

    fn wake_key_subscribers(&self, key: &[u8]) {
        let subscriptions = self.0.lock();
        let lengths = subscriptions.prefix_lengths.range(..=key.len());
        let prefixes = lengths.map(|(length, _)| (KeyMatchScope::Prefix, key[..*length].to_vec()));
        let selectors = prefixes.chain([(KeyMatchScope::Key, key.to_vec())]);
        selectors
            .filter_map(|selector| subscriptions.senders.get(&selector))
            .for_each(|sender| sender.send_replace(()));
    }

    fn wake_all(&self) {
        self.0.lock().senders.values().for_each(|sender| sender.send_replace(()));
    }
}

impl KeyChangeSubscription<'_> {
    /// Returns once the keys may have changed since the subscription began or the last call returned.
    pub(crate) async fn wait_for_change(&mut self) {
        let receiver = self.receiver.as_mut().expect("a subscription has its receiver until it is dropped");
        receiver.changed().await.expect("a sender stays while it has receivers");
    }
}

impl Drop for KeyChangeSubscription<'_> {
    fn drop(&mut self) {
        let KeySubscriptionTable { senders, prefix_lengths } = &mut *self.waiters.0.lock();
        // Hold the lock, so that one of two subscriptions that end concurrently sees that it is the last.
        self.receiver = None;
        if senders.get(&self.selector).is_some_and(|sender| sender.receiver_count() > 0) {
            return;
        }
        senders.remove(&self.selector);
        if let (KeyMatchScope::Prefix, prefix) = &self.selector
            && let Some(count) = prefix_lengths.get_mut(&prefix.len())
        {
            *count -= 1;
            if *count == 0 {
                prefix_lengths.remove(&prefix.len());
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A change wakes the queries for its key and its prefixes and no others; queries that end leave nothing behind.
    #[test]
    fn a_change_wakes_only_its_own_waiters() {
        let waiters = BlockingQueryWaiters::default();
        let mut all: Vec<_> =
            (0..500).map(|n| waiters.subscribe_to_keys(KeyMatchScope::Key, &format!("locks/{n}"))).collect();
        all.extend(
            ["locks/", "locks/7", "locks/70", "jobs/"]
                .map(|prefix| waiters.subscribe_to_keys(KeyMatchScope::Prefix, prefix)),
        );
        drop(waiters.subscribe_to_keys(KeyMatchScope::Prefix, "locks/"));
        waiters.wake_key_subscribers(b"locks/7");
        let is_woken =
            |one: &&KeyChangeSubscription<'_>| one.receiver.as_ref().unwrap().has_changed().unwrap();
        let woken: Vec<_> =
            all.iter().filter(is_woken).map(|one| (one.selector.0, &one.selector.1[..])).collect();
        assert_eq!(
            woken,
            [
                (KeyMatchScope::Key, &b"locks/7"[..]),
                (KeyMatchScope::Prefix, b"locks/"),
                (KeyMatchScope::Prefix, b"locks/7")
            ]
        );
        drop(all);
        let left = waiters.0.lock();
        assert_eq!((left.senders.len(), left.prefix_lengths.len()), (0, 0));
    }
}
