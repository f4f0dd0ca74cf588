//! A cache with a limit in bytes. It knows nothing of age: a value that can become stale carries its own expiry.

use parking_lot::Mutex;
use std::collections::{BTreeMap, HashMap};
use std::fmt;
use std::hash::Hash;
use std::sync::Arc;

/// Roughly what the cache's own tables need for a value.
const SLOT_BYTES: usize = 128;

/// Evicts the least recently used values when their sizes exceed a limit.
pub struct BoundedCache<K, V> {
    bytes_max: usize,
    state: Mutex<CacheState<K, V>>,
}

struct CacheState<K, V> {
    slots: HashMap<K, CacheSlot<V>>,
    by_last_use: BTreeMap<u64, K>,
    uses: u64,
    bytes: usize,
}

struct CacheSlot<V> {
    value: Arc<V>,
    bytes: usize,
    last_use: u64,
}

impl<K: Clone + Eq + Hash, V> BoundedCache<K, V> {
    /// An empty cache.
    pub fn new(bytes_max: usize) -> Self {
        let state = CacheState { slots: HashMap::new(), by_last_use: BTreeMap::new(), uses: 0, bytes: 0 };
        Self { bytes_max, state: Mutex::new(state) }
    }

    /// Looks a value up, which counts as a use.
    pub fn get(&self, key: &K) -> Option<Arc<V>> {
        let state = &mut *self.state.lock();
        let slot = state.slots.get_mut(key)?;
        state.by_last_use.remove(&slot.last_use);
        state.uses += 1;
        slot.last_use = state.uses;
        state.by_last_use.insert(state.uses, key.clone());
        Some(slot.value.clone())
    }

    /// Adds or replaces a value that takes `bytes` of memory, unless it alone exceeds the limit.
    pub fn insert(&self, key: K, value: Arc<V>, bytes: usize) {
        let (state, bytes) = (&mut *self.state.lock(), bytes.saturating_add(SLOT_BYTES));
        state.remove(&key);
        if bytes > self.bytes_max {
            return;
        }
        while state.bytes + bytes > self.bytes_max
            && let Some((_, oldest)) = state.by_last_use.pop_first()
        {
            state.remove(&oldest);
        }
        state.uses += 1;
        state.bytes += bytes;
        state.by_last_use.insert(state.uses, key.clone());
        state.slots.insert(key, CacheSlot { value, bytes, last_use: state.uses });
    }

    /// Forgets a value.
    pub fn remove(&self, key: &K) {
        self.state.lock().remove(key);
    }
}

impl<K: Eq + Hash, V> CacheState<K, V> {
    fn remove(&mut self, key: &K) {
        if let Some(slot) = self.slots.remove(key) {
            self.by_last_use.remove(&slot.last_use);
            self.bytes -= slot.bytes;
        }
    }
}

impl<K, V> fmt::Debug for BoundedCache<K, V> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("BoundedCache").field("bytes_max", &self.bytes_max).finish_non_exhaustive()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_least_recently_used_value_is_evicted() {
        let cache = BoundedCache::new(2 * (1_000 + SLOT_BYTES));
        for key in ["a", "a", "b"] {
            cache.insert(key, Arc::new(()), 1_000);
        }
        assert!(cache.get(&"a").is_some());
        cache.insert("c", Arc::new(()), 1_000);
        cache.insert("too large", Arc::new(()), 3_000);
        assert_eq!(
            ["a", "b", "c", "too large"].map(|key| cache.get(&key).is_some()),
            [true, false, true, false]
        );
    }
}
