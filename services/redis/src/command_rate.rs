//! Counts a node's commands for each second of the last minute, without a lock or a timer.

use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use tokio::time::Instant;

/// How many whole seconds are kept.
pub(crate) const HISTORY_SECONDS: usize = 60;

/// One more for the current second.
const SLOTS: usize = HISTORY_SECONDS + 1;

/// See the [module](self).
#[derive(Debug)]
pub(crate) struct CommandRate {
    origin: Instant,
    /// A ring. Each slot has its second in the upper 32 bits and its count in the lower.
    slots: [AtomicU64; SLOTS],
}

impl CommandRate {
    pub(crate) fn new(origin: Instant) -> Self {
        Self { origin, slots: [const { AtomicU64::new(0) }; SLOTS] }
    }

    pub(crate) fn record(&self, at: Instant, count: u64) {
        let second = at.duration_since(self.origin).as_secs();
        let slot = self.slot(second);
        // A later second is the greater number, so this also clears an earlier second's count.
        if slot.fetch_max(second << 32, Relaxed) >> 32 <= second {
            slot.fetch_add(count, Relaxed);
        }
    }

    /// The counts of the whole seconds before `now`, the latest first.
    pub(crate) fn history(&self, now: Instant) -> [u64; HISTORY_SECONDS] {
        let current = now.duration_since(self.origin).as_secs();
        std::array::from_fn(|age| {
            let Some(second) = current.checked_sub(age as u64 + 1) else { return 0 };
            let slot = self.slot(second).load(Relaxed);
            if slot >> 32 == second { slot & u64::from(u32::MAX) } else { 0 }
        })
    }

    fn slot(&self, second: u64) -> &AtomicU64 {
        &self.slots[(second % SLOTS as u64) as usize]
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::time::Duration;

    /// A count belongs to its second only, also after the ring has wrapped around.
    #[test]
    fn seconds_do_not_mix() {
        let origin = Instant::now();
        let (rate, at) = (CommandRate::new(origin), |second| origin + Duration::from_secs(second));
        [(0, 2), (0, 3), (2, 7), (3, 1)]
            .into_iter()
            .for_each(|(second, count)| rate.record(at(second), count));
        assert_eq!(rate.history(at(3))[..4], [7, 0, 5, 0]);
        [(61, 4), (0, 9)].into_iter().for_each(|(second, count)| rate.record(at(second), count));
        assert_eq!(rate.history(at(64))[..3], [0, 0, 4]);
    }
}
