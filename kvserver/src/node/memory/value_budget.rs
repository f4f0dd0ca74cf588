//! Decides how much memory a node's values may take before cold ones move to disk. A pure state machine, fed periodic usage samples.
//!
//! An allocator returns memory late and only in whole pages, so eviction does not show in the next sample. The budget therefore grows
//! while much is free, holds in a band below that, and shrinks gradually once the node comes close to refusing new data.

use super::pressure::MemoryLimitUsage;
use std::time::Duration;

/// The band of free memory, in quarters of the node's reserve.
const GROW_ABOVE_QUARTERS: u64 = 7;
const SHRINK_BELOW_QUARTERS: u64 = 5;

/// Keys and values take at most so many thirds of the limit. The rest serves as page cache for the value files.
const DATA_THIRDS: u64 = 2;

/// Values may always take this fraction of the limit, up to these bytes: less would make every write wait for eviction.
const LEAST_SHARE: u64 = 64;
const LEAST_BYTES_MAX: u64 = 64 << 20;

/// Within the band, the budget stays this far above what values take: eviction frees a little more than it must.
const HOLD_MARGIN_BYTES: u64 = 2 << 20;

/// A shortage that lasts is real, so what was evicted counts less and less.
const EVICTED_DECAY_TIME: Duration = Duration::from_secs(30);

/// See the [module](self).
#[derive(Debug, Default)]
pub(super) struct ValueMemoryBudget {
    /// `None` before the first sample.
    bytes: Option<u64>,
}

impl ValueMemoryBudget {
    /// The budget after a sample that was taken `elapsed` after the last. Of the usage, `key_bytes` are data that cannot leave.
    pub(super) fn update(
        &mut self,
        bound: &MemoryLimitUsage,
        key_bytes: u64,
        value_bytes: u64,
        elapsed: Duration,
    ) -> u64 {
        let (free, quarter) = (bound.free_bytes(), bound.headroom_bytes() / 4);
        let bytes = match free.checked_sub(GROW_ABOVE_QUARTERS * quarter) {
            // Half, because new keys, queues and the allocator's rounding take their part.
            Some(surplus) => value_bytes + HOLD_MARGIN_BYTES + surplus / 2,
            None => {
                let deficit = (SHRINK_BELOW_QUARTERS * quarter).saturating_sub(free);
                let held = self.bytes.unwrap_or(u64::MAX).min(value_bytes + HOLD_MARGIN_BYTES);
                held.saturating_sub((deficit as f64 * elapsed.as_secs_f64().min(1.0)) as u64)
            }
        };
        let bytes_max = (bound.limit / 3 * DATA_THIRDS).saturating_sub(key_bytes);
        *self.bytes.insert(bytes.min(bytes_max).max(least_bytes(bound)))
    }
}

/// The memory that values have left lately, and that keys have not taken since.
///
/// When queues or a snapshot take memory for some seconds, values give way, often without lowering the usage: the allocator keeps
/// their pages. That is no reason to refuse data, since as much fitted a moment ago.
#[derive(Debug, Default)]
pub(super) struct RecentEvictionTracker {
    bytes: u64,
    /// Of the last sample.
    key_bytes: u64,
    value_bytes: u64,
}

impl RecentEvictionTracker {
    /// Its size after a sample that was taken `elapsed` after the last.
    pub(super) fn update(&mut self, key_bytes: u64, value_bytes: u64, elapsed: Duration) -> u64 {
        let kept = self.bytes as f64 * (1.0 - elapsed.div_duration_f64(EVICTED_DECAY_TIME)).max(0.0);
        let taken = value_bytes + key_bytes.saturating_sub(self.key_bytes);
        *self =
            Self { bytes: (kept as u64 + self.value_bytes).saturating_sub(taken), key_bytes, value_bytes };
        self.bytes
    }
}

/// What values keep however short memory is.
pub(super) fn least_bytes(bound: &MemoryLimitUsage) -> u64 {
    (bound.limit / LEAST_SHARE).min(LEAST_BYTES_MAX)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::node::memory::pressure::LimitSource;

    /// The budgets in MiB after samples, a quarter of a second apart, of what is taken in all, by keys and by values.
    fn budgets<const N: usize>(limit: u64, samples: [(u64, u64, u64); N]) -> [u64; N] {
        let mut budget = ValueMemoryBudget::default();
        samples.map(|(taken, keys, values)| {
            let bound =
                MemoryLimitUsage { source: LimitSource::Setting, limit: limit << 20, taken: taken << 20 };
            budget.update(&bound, keys << 20, values << 20, Duration::from_millis(250)) >> 20
        })
    }

    /// The budget grows with free memory, and holds although eviction frees nothing that the kernel sees.
    #[test]
    fn the_budget_grows_and_then_holds() {
        let samples = [(48, 0, 0), (248, 10, 120), (300, 20, 142), (340, 40, 141), (340, 40, 141)];
        assert_eq!(budgets(512, samples), [122, 142, 142, 142, 142]);
    }

    /// Near the point of refusal it shrinks by what is lacking once a second, but never to nothing.
    #[test]
    fn keys_displace_values() {
        let samples = [(300, 100, 100), (384, 180, 102), (384, 190, 94), (500, 300, 20)];
        assert_eq!(budgets(512, samples), [102, 94, 86, 8]);
    }

    /// What values give up counts for a while, unless values or keys take it again.
    #[test]
    fn evicted_memory_counts_for_a_while() {
        let mut evicted = RecentEvictionTracker::default();
        let samples =
            [(40, 100, 0), (40, 10, 0), (50, 20, 0), (50, 20, 15), (90, 20, 0), (90, 8, 0), (90, 8, 60)];
        let sizes = samples.map(|(keys, values, s)| evicted.update(keys, values, Duration::from_secs(s)));
        assert_eq!(sizes, [0, 90, 70, 35, 0, 12, 0]);
    }

    /// A large node leaves a third to the page cache.
    #[test]
    fn a_third_is_left() {
        assert_eq!(budgets(60_000, [(39_000, 1_000, 37_000)]), [39_000]);
    }
}
