//! The deadlines at which a node reads keys in order to [expire](crate::active_expiry) them or their fields.
//!
//! A timer is a hint. One that is out of date costs a read, and a scan replaces one that is lost.

use bytes::Bytes;
use std::collections::{BTreeMap, BTreeSet};

/// The memory for timers on a large node.
pub(crate) const TIMER_BYTES_MAX: usize = 32 << 20;

/// The memory of a timer, beside its key.
const TIMER_OVERHEAD_BYTES: usize = 192;

/// A database and a Redis key.
type TimerKey = (u16, Bytes);

/// At most one timer for each key. When they exceed their memory, the latest are dropped.
#[derive(Debug)]
pub(crate) struct ExpiryTimers {
    by_key: BTreeMap<TimerKey, u64>,
    by_deadline: BTreeSet<(u64, TimerKey)>,
    bytes: usize,
    bytes_max: usize,
}

impl ExpiryTimers {
    pub(crate) fn new(bytes_max: usize) -> Self {
        Self { by_key: BTreeMap::new(), by_deadline: BTreeSet::new(), bytes: 0, bytes_max }
    }

    pub(crate) fn set(&mut self, key: TimerKey, deadline_ms: u64) {
        self.cancel(&key);
        self.bytes += key.1.len() + TIMER_OVERHEAD_BYTES;
        self.by_key.insert(key.clone(), deadline_ms);
        self.by_deadline.insert((deadline_ms, key));
        while self.bytes > self.bytes_max
            && let Some((_, latest)) = self.by_deadline.last().cloned()
        {
            self.cancel(&latest);
        }
    }

    pub(crate) fn cancel(&mut self, key: &TimerKey) {
        if let Some((key, deadline_ms)) = self.by_key.remove_entry(key) {
            self.bytes -= key.1.len() + TIMER_OVERHEAD_BYTES;
            self.by_deadline.remove(&(deadline_ms, key));
        }
    }

    pub(crate) fn first_deadline_ms(&self) -> Option<u64> {
        self.by_deadline.first().map(|(deadline_ms, _)| *deadline_ms)
    }

    pub(crate) fn pop_due(&mut self, now_ms: u64) -> Option<TimerKey> {
        let (_, key) = self.by_deadline.first().filter(|(deadline_ms, _)| *deadline_ms <= now_ms)?.clone();
        self.cancel(&key);
        Some(key)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A renewal replaces a timer, and the earliest timers stay when memory is short.
    #[test]
    fn the_earliest_timers_stay() {
        let mut timers = ExpiryTimers::new(2 * TIMER_OVERHEAD_BYTES);
        for (db, deadline_ms) in [(0, 5), (0, 20), (1, 30), (2, 10)] {
            timers.set((db, Bytes::new()), deadline_ms);
        }
        let due = [9, 99, 99, 99].map(|now_ms| timers.pop_due(now_ms).map(|(db, _)| db));
        assert_eq!((due, timers.bytes), ([None, Some(2), Some(0), None], 0));
    }
}
