//! The memory rule: a node admits data while what cannot be evicted stays within a fixed share of its limit. Values and requests get
//! what that leaves.
//!
//! ```text
//!  |<------------ the share: 9 steps ------------>|<------ the reserve: 6 steps ------>|<- 1/16 ->|
//!  | unevictable |   values: 2/3 of the rest  |   requests   | queues, tables, caches  | allocator |
//! ```
//!
//! The kernel's figure is only a brake, for what is not counted: other processes, connections, and pages that the allocator keeps.
//! It can lower each allowance and never raises one. Everything here is a function of one sample, so no past peak outlasts its cause.

use super::limit::MemoryLimitUsage;

/// Thresholds are in steps of this fraction of the limit.
const STEPS: u64 = 16;

/// Buffers stop growing with the limit, and so does a step.
const STEP_BYTES_MAX: u64 = 96 << 20;

/// What data leaves to requests, queues, caches, and the open tables of the log, of snapshots and of verification.
const RESERVE_STEPS: u64 = 6;

/// Those have least sizes.
const RESERVE_BYTES_MIN: u64 = 64 << 20;

/// The part of the reserve that requests may take, and that the brake keeps values out of.
const REQUEST_STEPS: u64 = 4;

/// A node's memory at one moment, in bytes.
#[derive(Clone, Copy, Debug)]
pub(super) struct MemorySample {
    /// The smallest limit.
    pub(super) limit: u64,
    /// The limit that is nearest by the kernel's figure.
    pub(super) kernel: MemoryLimitUsage,
    /// What the replicas cannot evict, with the snapshots in transfer and `deletion_bytes`.
    pub(super) unevictable_bytes: u64,
    /// What deleting the keys of all trees would add. Requests may use it meanwhile.
    pub(super) deletion_bytes: u64,
    /// The values that can be evicted.
    pub(super) value_bytes: u64,
    /// What requests have reserved.
    pub(super) request_bytes: u64,
}

pub(super) fn step_bytes(limit: u64) -> u64 {
    (limit / STEPS).min(STEP_BYTES_MAX)
}

impl MemorySample {
    /// The most that may be unevictable. The allocator's partly used pages grow with the data, so their part has no cap.
    pub(super) fn share_bytes(&self) -> u64 {
        let reserve = (RESERVE_STEPS * self.step()).max(RESERVE_BYTES_MIN);
        (self.limit - self.limit / STEPS).saturating_sub(reserve).max(self.limit / 4)
    }

    pub(super) fn key_bytes(&self) -> u64 {
        self.unevictable_bytes.saturating_sub(self.deletion_bytes)
    }

    pub(super) fn allocated_bytes(&self) -> u64 {
        self.key_bytes().saturating_add(self.value_bytes)
    }

    /// How much new data fits.
    pub(super) fn room_bytes(&self) -> u64 {
        self.unused_share_bytes().min(self.bytes_until_brake())
    }

    /// Whether new data is refused. A refusal ends only with a margin, or every key would begin another.
    pub(super) fn is_full(&self, was_full: bool) -> bool {
        self.room_bytes() <= if was_full { self.margin() } else { 0 }
    }

    /// Whether to warn of that.
    pub(super) fn is_low(&self, was_low: bool) -> bool {
        self.room_bytes() < self.step() * if was_low { 3 } else { 2 }
    }

    /// The most that values may take. A third of the unused share stays with requests and the page cache.
    pub(super) fn value_bytes_max(&self) -> u64 {
        let braked = self.kernel_allowance(self.value_bytes, REQUEST_STEPS * self.kernel_step());
        // Without a floor every write would wait for eviction. But a few values can keep many of the allocator's pages.
        let floor = if self.bytes_until_brake() > self.margin() { self.margin() } else { 0 };
        (self.unused_share_bytes() / 3 * 2).min(braked).max(floor)
    }

    /// The memory that requests must fit into.
    pub(super) fn request_room_bytes(&self) -> u64 {
        let counted =
            (self.share_bytes() + REQUEST_STEPS * self.step()).saturating_sub(self.allocated_bytes());
        counted.min(self.kernel_allowance(self.request_bytes, self.kernel_step()))
    }

    /// How much followers may still take: they stop later than a leader with the same limit, so that they keep up with it.
    pub(super) fn follower_room_bytes(&self) -> u64 {
        let counted = (self.share_bytes() + self.step()).saturating_sub(self.unevictable_bytes);
        let free = self.kernel.free_bytes().checked_sub(self.kernel_step());
        counted.min(free.map_or(0, |free| free.saturating_add(self.value_bytes)))
    }

    fn unused_share_bytes(&self) -> u64 {
        self.share_bytes().saturating_sub(self.unevictable_bytes)
    }

    /// The brake keeps a step free, and up to another as the share fills: that data must be copied, loaded and deleted.
    fn bytes_until_brake(&self) -> u64 {
        let filled = (self.unevictable_bytes as f64 / self.share_bytes() as f64).min(1.0);
        self.kernel_allowance(0, (self.kernel_step() as f64 * (1.0 + filled)) as u64)
    }

    /// The size of something that takes `held_bytes` at which the kernel would report `free_bytes`.
    fn kernel_allowance(&self, held_bytes: u64, free_bytes: u64) -> u64 {
        self.kernel.free_bytes().saturating_add(held_bytes).saturating_sub(free_bytes)
    }

    fn step(&self) -> u64 {
        step_bytes(self.limit)
    }

    fn kernel_step(&self) -> u64 {
        step_bytes(self.kernel.limit)
    }

    fn margin(&self) -> u64 {
        self.step() / 4
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::node::memory::limit::LimitSource;

    /// All in MiB.
    fn sample(limit: u64, taken: u64, unevictable: u64, values: u64) -> MemorySample {
        MemorySample {
            limit: limit << 20,
            kernel: MemoryLimitUsage { source: LimitSource::Setting, limit: limit << 20, taken: taken << 20 },
            unevictable_bytes: unevictable << 20,
            deletion_bytes: 0,
            value_bytes: values << 20,
            request_bytes: 0,
        }
    }

    /// The share is nine sixteenths, less on a tiny node and more on a large one.
    #[test]
    fn the_share_follows_the_limit() {
        let shares =
            [64, 128, 192, 512, 2_048, 65_536].map(|limit| sample(limit, 0, 0, 0).share_bytes() >> 20);
        assert_eq!(shares, [16, 56, 108, 288, 1_344, 60_864]);
    }

    /// A node warns and then refuses, and deletes make room although the allocator keeps their pages.
    #[test]
    fn the_count_decides() {
        let (mut is_low, mut is_full) = (false, false);
        let states = [100, 120, 144, 142, 139, 90].map(|keys| {
            let sample = sample(256, 175, keys, 0);
            (is_low, is_full) = (sample.is_low(is_low), sample.is_full(is_full));
            u8::from(is_low) + u8::from(is_full)
        });
        assert_eq!(states, [0, 1, 2, 2, 1, 0]);
    }

    /// What readers and connections take or leave behind stops writers only just below the limit.
    #[test]
    fn the_kernel_only_brakes() {
        assert!(!sample(256, 210, 39, 0).is_full(true) && !sample(256, 235, 39, 0).is_full(false));
        assert!(sample(256, 240, 0, 0).is_full(false) && sample(256, 226, 140, 0).is_full(false));
    }

    /// Values give way to keys, and before the brake refuses anything.
    #[test]
    fn values_get_the_rest() {
        let budgets = [(50, 0, 0), (350, 138, 150), (380, 288, 8), (400, 0, 192), (490, 0, 8)]
            .map(|(taken, keys, values)| sample(512, taken, keys, values).value_bytes_max() >> 20);
        assert_eq!(budgets, [192, 100, 8, 176, 0]);
    }

    /// Requests have room beside the most values and the most keys, may use the reserve for deletions, and stay below the limit.
    #[test]
    fn requests_have_their_share() {
        let samples = [
            sample(512, 240, 0, 192),
            sample(512, 340, 288, 0),
            MemorySample { deletion_bytes: 100 << 20, ..sample(512, 240, 288, 0) },
            MemorySample { request_bytes: 50 << 20, ..sample(512, 470, 0, 0) },
        ];
        assert_eq!(samples.map(|sample| sample.request_room_bytes() >> 20), [224, 128, 228, 60]);
    }

    /// A follower has room for all that a full leader holds, and stops short of its limit.
    #[test]
    fn followers_stop_a_step_later() {
        let rooms = [(150, 0, 96), (200, 144, 4), (210, 160, 4), (241, 10, 50)]
            .map(|(taken, keys, values)| sample(256, taken, keys, values).follower_room_bytes() >> 20);
        assert_eq!(rooms, [160, 16, 0, 0]);
    }
}
