//! The table of subscriptions. It wakes them in a fixed order, so that a simulation is repeatable.

use bytes::Bytes;
use parking_lot::Mutex;
use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::SeqCst};
use tokio::sync::Notify;

/// The subscriptions to keys and prefixes. Clones share them.
#[derive(Clone, Default)]
pub struct Waiters(Arc<Mutex<WaiterTable>>);

/// One waiter's interest in some keys, until it is dropped. It holds at most one pending wake-up.
#[derive(Debug)]
pub struct Subscription {
    registration: Arc<Registration>,
    /// The signal's generation when the waiter last looked.
    seen: AtomicU64,
}

#[derive(Default)]
struct WaiterTable {
    keys: SignalsByKey,
    /// By the prefixes' length, so that a change costs one lookup for each length in use. No entry is empty.
    prefixes: BTreeMap<usize, SignalsByKey>,
    last_id: u64,
    /// The batches of changes that woke no waiter.
    unwanted_batches: usize,
}

/// By key, and then by a registration's id and the key's index in it. No entry is empty.
type SignalsByKey = BTreeMap<Bytes, BTreeMap<(u64, usize), Arc<Signal>>>;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum KeyMatch {
    Exact,
    Prefix,
}

/// Owns entries of the table. The table never refers to it, so it is never dropped under the table's lock.
#[derive(Debug)]
struct Registration {
    waiters: Waiters,
    id: u64,
    matching: KeyMatch,
    keys: Vec<Bytes>,
    signal: Arc<Signal>,
}

#[derive(Debug)]
struct Signal {
    /// For each key, whether it may have changed.
    changed: Box<[AtomicBool]>,
    /// Counts the wake-ups.
    generation: AtomicU64,
    notify: Notify,
}

impl Waiters {
    /// Subscribes to one key.
    pub fn subscribe(&self, key: &[u8]) -> Subscription {
        self.subscribe_to_keys(vec![Bytes::copy_from_slice(key)])
    }

    /// Subscribes to all keys that start with `prefix`.
    pub fn subscribe_to_prefix(&self, prefix: &[u8]) -> Subscription {
        self.register(KeyMatch::Prefix, vec![Bytes::copy_from_slice(prefix)])
    }

    /// Wakes the subscribers of `key` and of its prefixes.
    pub fn wake(&self, key: &[u8]) {
        self.0.lock().wake(key, &mut |_, _| true);
    }

    /// Wakes every subscriber, because changes may have been missed.
    pub fn wake_all(&self) {
        let table = self.0.lock();
        let all = table.prefixes.values().chain([&table.keys]).flat_map(BTreeMap::values);
        all.flatten().for_each(|((_, index), signal)| signal.raise(*index));
    }

    pub(crate) fn subscribe_to_keys(&self, keys: Vec<Bytes>) -> Subscription {
        self.register(KeyMatch::Exact, keys)
    }

    /// Wakes the subscribers of each key or prefix once: all the changes precede that wake-up.
    pub(crate) fn wake_batch<'a>(&self, keys: impl Iterator<Item = &'a [u8]>) {
        let mut table = self.0.lock();
        let mut woken = BTreeSet::new();
        for key in keys {
            table.wake(key, &mut |matching, length| woken.insert((matching, &key[..length])));
        }
        table.unwanted_batches = table.unwanted_batches.saturating_add(usize::from(woken.is_empty()));
    }

    /// How many batches have woken no waiter since the last call.
    pub(crate) fn take_unwanted_batches(&self) -> usize {
        std::mem::take(&mut self.0.lock().unwanted_batches)
    }

    /// At most `limit` of the keys that have subscribers.
    pub(crate) fn awaited_keys(&self, limit: usize) -> Vec<Bytes> {
        self.0.lock().keys.keys().take(limit).cloned().collect()
    }

    fn register(&self, matching: KeyMatch, keys: Vec<Bytes>) -> Subscription {
        let changed = keys.iter().map(|_| AtomicBool::new(false)).collect();
        let signal = Arc::new(Signal { changed, generation: AtomicU64::new(0), notify: Notify::new() });
        let mut table = self.0.lock();
        table.last_id += 1;
        let id = table.last_id;
        for (index, key) in keys.iter().enumerate() {
            table.section(matching, key).entry(key.clone()).or_default().insert((id, index), signal.clone());
        }
        drop(table);
        let registration = Arc::new(Registration { waiters: self.clone(), id, matching, keys, signal });
        Subscription { registration, seen: AtomicU64::new(0) }
    }
}

impl Subscription {
    /// Returns once a key may have changed since the subscription began, or since this last returned. Cancel safe.
    pub async fn changed(&self) {
        loop {
            // Created before the check, so it receives any wake-up that the check misses.
            let notified = self.registration.signal.notify.notified();
            if self.take_wakeup() {
                return;
            }
            notified.await;
        }
    }

    /// Clears the pending wake-up, and returns whether there was one. Call it before a read, never after.
    pub fn take_wakeup(&self) -> bool {
        let generation = self.registration.signal.generation.load(SeqCst);
        self.seen.fetch_max(generation, SeqCst) < generation
    }

    /// For each key, whether it may have changed since the last call. Call it before reading them.
    pub fn take_changes(&self) -> Vec<bool> {
        self.registration.signal.changed.iter().map(|changed| changed.swap(false, SeqCst)).collect()
    }

    /// Subscribes another waiter to the same keys, from now on. A change costs nothing for it unless it is waiting in
    /// [`changed`](Self::changed). Both share the record of [`take_changes`](Self::take_changes).
    #[must_use]
    pub fn share(&self) -> Self {
        let seen = AtomicU64::new(self.registration.signal.generation.load(SeqCst));
        Self { registration: self.registration.clone(), seen }
    }
}

impl WaiterTable {
    fn section(&mut self, matching: KeyMatch, key: &[u8]) -> &mut SignalsByKey {
        match matching {
            KeyMatch::Exact => &mut self.keys,
            KeyMatch::Prefix => self.prefixes.entry(key.len()).or_default(),
        }
    }

    /// Asks `is_due` about `key` and each of its prefixes, by their length, if they have subscribers.
    fn wake(&self, key: &[u8], is_due: &mut dyn FnMut(KeyMatch, usize) -> bool) {
        let prefixes =
            self.prefixes.range(..=key.len()).map(|(length, section)| (KeyMatch::Prefix, *length, section));
        for (matching, length, section) in prefixes.chain([(KeyMatch::Exact, key.len(), &self.keys)]) {
            if let Some(signals) = section.get(&key[..length])
                && is_due(matching, length)
            {
                signals.iter().for_each(|((_, index), signal)| signal.raise(*index));
            }
        }
    }
}

impl Signal {
    fn raise(&self, key_index: usize) {
        // In this order: a waiter that sees one step also sees those before it.
        self.changed[key_index].store(true, SeqCst);
        self.generation.fetch_add(1, SeqCst);
        self.notify.notify_waiters();
    }
}

impl Drop for Registration {
    fn drop(&mut self) {
        let mut table = self.waiters.0.lock();
        for (index, key) in self.keys.iter().enumerate() {
            let section = table.section(self.matching, key);
            let signals = section.get_mut(key).expect("only its registration removes an entry");
            signals.remove(&(self.id, index));
            if signals.is_empty() {
                section.remove(key);
            }
            if self.matching == KeyMatch::Prefix && section.is_empty() {
                table.prefixes.remove(&key.len());
            }
        }
    }
}

impl fmt::Debug for Waiters {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Waiters").finish_non_exhaustive()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use futures_util::FutureExt;
    use std::pin::pin;

    fn is_empty(waiters: &Waiters) -> bool {
        let table = waiters.0.lock();
        table.keys.is_empty() && table.prefixes.is_empty()
    }

    /// A change wakes the waiters for its key and its prefixes and no others; waiters that end leave nothing behind.
    #[test]
    fn a_change_wakes_only_its_own_waiters() {
        let waiters = Waiters::default();
        let mut all: Vec<_> = (0..500).map(|n| waiters.subscribe(format!("locks/{n}").as_bytes())).collect();
        all.extend(
            ["locks/", "locks/7", "locks/70", "jobs/"]
                .map(|prefix| waiters.subscribe_to_prefix(prefix.as_bytes())),
        );
        drop((waiters.subscribe_to_prefix(b"locks/"), waiters.subscribe(b"locks/7")));
        waiters.wake(b"locks/7");
        let woken: Vec<_> = (0..all.len()).filter(|index| all[*index].take_wakeup()).collect();
        assert_eq!(woken, [7, 500, 501]);
        waiters.wake_all();
        assert!(all.iter().all(Subscription::take_wakeup));
        drop(all);
        assert!(is_empty(&waiters));
    }

    /// A batch costs one signal for a waiter, however many of its changes concern that waiter.
    #[test]
    fn a_batch_signals_each_waiter_once() {
        let waiters = Waiters::default();
        let all = [waiters.subscribe_to_prefix(b"a"), waiters.subscribe(b"a"), waiters.subscribe(b"ab")];
        for batches in 1..=2 {
            waiters.wake_batch(["ab", "a", "ac", "ab", "a"].into_iter().map(str::as_bytes));
            assert!(all.iter().all(|one| one.registration.signal.generation.load(SeqCst) == batches));
        }
        assert_eq!(waiters.take_unwanted_batches(), 0);
    }

    /// Changes before the wait make one wake-up, and a cancelled wait does not consume it.
    #[test]
    fn a_wakeup_is_kept_until_it_is_taken() {
        let waiters = Waiters::default();
        let subscription = waiters.subscribe(b"a");
        {
            let mut cancelled = pin!(subscription.changed());
            assert!(cancelled.as_mut().now_or_never().is_none());
            waiters.wake(b"a");
            waiters.wake(b"a");
        }
        assert!(subscription.changed().now_or_never().is_some());
        assert!(subscription.changed().now_or_never().is_none());
    }

    /// A subscription reports which of its keys changed, also if it names one twice.
    #[test]
    fn changes_are_reported_by_key() {
        let waiters = Waiters::default();
        let subscription = waiters.subscribe_to_keys(vec!["a".into(), "b".into(), "a".into()]);
        waiters.wake(b"a");
        assert_eq!(subscription.take_changes(), [true, false, true]);
        assert_eq!(subscription.take_changes(), [false; 3]);
        waiters.wake_all();
        assert_eq!(subscription.take_changes(), [true; 3]);
        drop(subscription);
        assert!(is_empty(&waiters));
    }

    /// Each waiter of a shared subscription has its own wake-ups, and the last one ends it.
    #[test]
    fn a_subscription_can_be_shared() {
        let waiters = Waiters::default();
        let first = waiters.subscribe(b"a");
        waiters.wake(b"a");
        let second = first.share();
        assert!(!second.take_wakeup() && first.take_wakeup());
        drop(first);
        waiters.wake(b"a");
        assert!(second.take_wakeup());
        drop(second);
        assert!(is_empty(&waiters));
    }
}
