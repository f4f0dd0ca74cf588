//! Writers that wait for transactions to release a key.
//!
//! Any number of transactions may hold a shared lock on a key, so there may always be one that does, and a writer of that key would
//! wait for ever. So the leader grants no new lock on a key for which somebody has waited longer. It decides this before it proposes
//! a command: what a command in the log does must not change.
//!
//! Owns nothing that replicas agree on; a new leader begins without it. Must never have transactions wait for each other in a
//! circle:
//! - One that has waited longer than another is not kept out by it.
//! - One that waits does not keep out others that need the key for themselves. Two that wait for each other at different leaders,
//!   each of which has heard of another one first, would go on for ever.
//! - A plain write keeps all out that came later: it holds nothing itself.

use crate::machine::{KeyRange, LockKey};
use proto::{Operation, Stamp};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;
use tokio::time::Instant;

/// How long a writer is remembered after an attempt. It tries again within 100 ms, unless its caller has given up.
const REMEMBERED: Duration = Duration::from_millis(500);

/// The most writers that are remembered, and keys that each of them waits for. The others have their turn later.
const WRITERS_MAX: usize = 4_096;
const KEYS_MAX: usize = 256;

/// A writer, the same for all attempts.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum WriterId {
    /// A write of one key, by its stamp.
    Plain { client: u128, sequence: u64 },
    /// A transaction, or the end of a lease, by its request's id: each attempt has another stamp.
    Request(u128),
}

impl WriterId {
    pub(super) fn new(operation: &Operation<'_>, stamp: Option<&Stamp>, request_id: u128) -> Self {
        match stamp {
            Some(stamp) if !operation.is_internal() => {
                Self::Plain { client: stamp.client.0, sequence: stamp.sequence.0 }
            }
            _ => Self::Request(request_id),
        }
    }
}

/// See the [module](self).
#[derive(Debug, Default)]
pub(super) struct WaitingWriters {
    /// Whether there are any. Most of the time there are none, and a write must not take the lock to learn it.
    any: AtomicBool,
    queue: Mutex<WaitQueue>,
}

#[derive(Debug, Default)]
struct WaitQueue {
    writers: BTreeMap<WriterId, WaitingWriter>,
    /// Who waits for a key; none is kept for which nobody does.
    keys: BTreeMap<LockKey, BTreeSet<WriterId>>,
    sweep_at: Option<Instant>,
}

#[derive(Debug)]
struct WaitingWriter {
    since: Instant,
    last_tried: Instant,
    keys: BTreeSet<LockKey>,
}

impl WaitingWriters {
    /// Whether any writer waits.
    pub(super) fn any(&self) -> bool {
        self.any.load(Ordering::Relaxed)
    }

    /// Notes that a writer was refused because transactions have locked `keys`.
    pub(super) fn wait(&self, writer: WriterId, keys: Vec<LockKey>) {
        if keys.is_empty() {
            return;
        }
        let mut queue = self.lock();
        let now = Instant::now();
        if queue.writers.len() >= WRITERS_MAX && !queue.writers.contains_key(&writer) {
            return;
        }
        let WaitQueue { writers, keys: by_key, .. } = &mut *queue;
        let waiting = writers.entry(writer).or_insert_with(|| WaitingWriter {
            since: now,
            last_tried: now,
            keys: BTreeSet::new(),
        });
        waiting.last_tried = now;
        for key in keys {
            if waiting.keys.len() < KEYS_MAX && waiting.keys.insert(key.clone()) {
                by_key.entry(key).or_default().insert(writer);
            }
        }
        self.any.store(true, Ordering::Relaxed);
    }

    /// Notes that a writer has had `keys` for itself. It keeps its place in the order: a transaction may have to try again because of
    /// other keys.
    pub(super) fn leave(&self, writer: WriterId, keys: &[LockKey]) {
        let mut queue = self.lock();
        let WaitQueue { writers, keys: by_key, .. } = &mut *queue;
        let Some(waiting) = writers.get_mut(&writer) else { return };
        for key in keys.iter().filter(|key| waiting.keys.remove(*key)) {
            remove(by_key, key, writer);
        }
    }

    /// Whether a transaction must let others go first, where it wants to lock these keys, each for itself alone or not.
    pub(super) fn go_first(&self, writer: WriterId, locks: impl Iterator<Item = (LockKey, bool)>) -> bool {
        let queue = self.lock();
        let since = queue.writers.get(&writer).map(|waiting| waiting.since);
        let is_earlier = |other: &WriterId| {
            let others = queue.writers[other].since;
            *other != writer && since.is_none_or(|since| (others, *other) < (since, writer))
        };
        let mut locks = locks;
        locks.any(|(key, is_exclusive)| {
            if let Some(range) = KeyRange::of(key.space, &key.key) {
                let first = LockKey { shard: key.shard, space: range.space, key: range.lower_bound().into() };
                let is_inside =
                    |other: &LockKey| other.shard == key.shard && range.contains(other.space, &other.key);
                let inside = queue.keys.range(first..).take_while(|(other, _)| is_inside(other));
                return inside.flat_map(|(_, writers)| writers).any(is_earlier);
            }
            let mut waiting = queue.keys.get(&key).into_iter().flatten();
            waiting
                .any(|other| is_earlier(other) && (!is_exclusive || matches!(other, WriterId::Plain { .. })))
        })
    }

    /// The queue, without those who did not come back in time.
    fn lock(&self) -> MutexGuard<'_, WaitQueue> {
        let mut queue = self.queue.lock().unwrap_or_else(PoisonError::into_inner);
        let now = Instant::now();
        if queue.sweep_at.is_none_or(|at| at <= now) {
            queue.sweep_at = Some(now + REMEMBERED / 4);
            let WaitQueue { writers, keys, .. } = &mut *queue;
            writers.retain(|writer, waiting| {
                let is_here = waiting.last_tried + REMEMBERED > now;
                if !is_here {
                    waiting.keys.iter().for_each(|key| remove(keys, key, *writer));
                }
                is_here
            });
            self.any.store(!writers.is_empty(), Ordering::Relaxed);
        }
        queue
    }
}

fn remove(keys: &mut BTreeMap<LockKey, BTreeSet<WriterId>>, key: &LockKey, writer: WriterId) {
    if let Some(writers) = keys.get_mut(key) {
        writers.remove(&writer);
        if writers.is_empty() {
            keys.remove(key);
        }
    }
}
