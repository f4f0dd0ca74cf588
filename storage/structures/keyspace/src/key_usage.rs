//! When and how often a node's clients have used keys, for the LRU and LFU policies.
//!
//! A read must not cost a write, so each node keeps a table of fixed size in memory, and a node that evicts asks the others. A full
//! table forgets the keys that were idle longest. A key that no node knows counts as never used.

use parking_lot::Mutex;
use service_recipes::stable_hash;
use tokio::time::Instant;

/// The size of the table on a large node: a million keys.
pub(crate) const USAGE_TABLE_BYTES_MAX: usize = 16 << 20;

/// Counts of uses are halved at this interval, in ms.
const HALF_LIFE_MS: u64 = 600_000;

/// A key's hash selects a bucket, in which it takes any slot.
type Bucket = [Slot; 8];

#[derive(Clone, Copy, Debug, Default)]
struct Slot {
    fingerprint: u32,
    /// As of `used_ms`; 0 if the slot is free.
    uses: u32,
    used_ms: u64,
}

/// See the [module](self).
#[derive(Debug)]
pub(crate) struct KeyUsageTable {
    /// Empty until the first use.
    buckets: Mutex<Vec<Bucket>>,
    bucket_count: usize,
    created_at: Instant,
}

/// Identifies a head among nodes.
pub(crate) fn usage_hash(db: u16, place: &[u8]) -> u64 {
    stable_hash(place, db.into())
}

impl Slot {
    fn uses_at(self, now_ms: u64) -> u32 {
        self.uses >> (now_ms / HALF_LIFE_MS - self.used_ms / HALF_LIFE_MS).min(31)
    }

    fn holds(self, hash: u64) -> bool {
        self.uses > 0 && self.fingerprint == hash as u32
    }
}

impl KeyUsageTable {
    pub(crate) fn new(bytes: usize) -> Self {
        let bucket_count = (bytes / size_of::<Bucket>()).max(1);
        Self { buckets: Mutex::default(), bucket_count, created_at: Instant::now() }
    }

    pub(crate) fn record_use(&self, hash: u64) {
        let mut buckets = self.buckets.lock();
        buckets.resize(self.bucket_count, Bucket::default());
        let (bucket, now_ms) = (&mut buckets[self.bucket_index(hash)], self.now_ms());
        if let Some(slot) = bucket.iter_mut().min_by_key(|slot| (!slot.holds(hash), slot.used_ms, slot.uses))
        {
            let uses = if slot.holds(hash) { slot.uses_at(now_ms).saturating_add(1) } else { 1 };
            *slot = Slot { fingerprint: hash as u32, uses, used_ms: now_ms };
        }
    }

    /// A key's idle time in ms and its recent uses, if it is known.
    pub(crate) fn look_up(&self, hash: u64) -> Option<[u64; 2]> {
        let slot = *self.buckets.lock().get(self.bucket_index(hash))?.iter().find(|slot| slot.holds(hash))?;
        let now_ms = self.now_ms();
        Some([now_ms - slot.used_ms, slot.uses_at(now_ms).into()])
    }

    fn bucket_index(&self, hash: u64) -> usize {
        (hash >> 32) as usize % self.bucket_count
    }

    fn now_ms(&self) -> u64 {
        self.created_at.elapsed().as_millis() as u64
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::time::Duration;
    use tokio::time::advance;

    /// A full table forgets the idlest key, and counts decay.
    #[tokio::test(start_paused = true)]
    async fn the_idlest_key_is_forgotten() {
        let table = KeyUsageTable::new(0);
        assert_eq!(table.look_up(0), None);
        for hash in (0..8).chain([0, 8]) {
            table.record_use(hash);
            advance(Duration::from_millis(1)).await;
        }
        assert_eq!([0, 1, 2].map(|hash| table.look_up(hash)), [Some([2, 2]), None, Some([8, 1])]);
        advance(Duration::from_millis(HALF_LIFE_MS)).await;
        assert_eq!(table.look_up(0), Some([HALF_LIFE_MS + 2, 1]));
    }
}
