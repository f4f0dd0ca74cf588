//! Decides from the free memory whether a node accepts new data. A pure state machine, fed periodic usage samples.
//!
//! The allocator keeps some of the memory of deleted keys for reuse. A node that trusted only the kernel's figure would keep
//! rejecting data that fits. So it remembers its non-data usage from when it began rejecting, and adds the remaining data to
//! that. Recovery takes memory for a moment too: a shortage that begins then ends as soon as that memory is back.

use std::fmt;

/// The largest reserve, in bytes: in-flight work and snapshot buffers do not grow with the data.
const RESERVE_BYTES_MAX: u64 = 512 << 20;

/// What imposes a memory limit.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum LimitSource {
    Container,
    Machine,
    Setting,
}

impl LimitSource {
    /// Its name in messages.
    pub(super) fn name(self) -> &'static str {
        match self {
            Self::Container => "container",
            Self::Machine => "machine",
            Self::Setting => "memory_bytes_max",
        }
    }
}

/// One memory limit on this process, with its usage, in bytes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct MemoryLimitUsage {
    pub(super) source: LimitSource,
    pub(super) limit: u64,
    /// The usage of everything under the limit, excluding reclaimable memory.
    pub(super) taken: u64,
}

impl MemoryLimitUsage {
    /// The memory withheld from new data: a quarter. Queues and caches may still grow after data is first rejected, deletes
    /// pass through them too, and the next snapshot needs memory.
    pub(super) fn headroom_bytes(&self) -> u64 {
        let reserve = (self.limit / 4).min(RESERVE_BYTES_MAX);
        // A machine's free memory depends on other processes, so only a small reserve applies there.
        match self.source {
            LimitSource::Machine => reserve / 4,
            LimitSource::Container | LimitSource::Setting => reserve,
        }
    }

    pub(super) fn free_bytes(&self) -> u64 {
        self.limit.saturating_sub(self.taken)
    }
}

impl fmt::Display for MemoryLimitUsage {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { source, limit, taken } = self;
        write!(f, "{} MiB of {} MiB of memory are taken ({})", taken >> 20, limit >> 20, source.name())
    }
}

/// How much memory is left for new data.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) enum MemoryHeadroom {
    /// New data is accepted.
    #[default]
    Plenty,
    /// New data is still accepted, with a warning.
    Scarce,
    /// New data is rejected.
    None,
}

/// Tracks a node's memory pressure.
#[derive(Debug, Default)]
pub(super) struct MemoryPressureTracker {
    /// The part of the usage that requests will give back. It counts as free, so that readers do not stop writers.
    pub(super) request_bytes: u64,
    /// The part that values will give back when they move to disk. It counts as free for new data, but not for requests.
    pub(super) evictable_bytes: u64,
    /// What values have given back lately, which the usage may not show yet. It only keeps a node from beginning to refuse data.
    pub(super) evicted_bytes: u64,
    /// What deleting the keys of all trees would add to the usage. Requests may use it, but new data may not.
    pub(super) deletion_bytes: u64,
    room: MemoryHeadroom,
    /// The non-data usage when new data was first rejected; cleared once the kernel also reports plenty of free memory.
    overhead_bytes: Option<u64>,
    /// Whether the present shortage began while replicas were recovering.
    began_in_recovery: bool,
}

impl MemoryPressureTracker {
    /// Processes a usage sample, of which `data` bytes are data. Hysteresis keeps the node from switching between accepting
    /// and rejecting with every key.
    pub(super) fn update_headroom(
        &mut self,
        bound: &MemoryLimitUsage,
        data: u64,
        is_recovering: bool,
    ) -> MemoryHeadroom {
        let (left, reserve) = (bound.free_bytes(), bound.headroom_bytes());
        let was_short = self.room == MemoryHeadroom::None;
        let before = if was_short && self.began_in_recovery { MemoryHeadroom::Scarce } else { self.room };
        let of_values = self.evictable_bytes + if was_short { 0 } else { self.evicted_bytes };
        let usable = (self.usable_bytes(bound, data) + of_values).saturating_sub(self.deletion_bytes);
        let room = classify_headroom(before, usable, reserve);
        // However much is reusable, the real usage must not reach the limit.
        let is_at_the_limit = left < if was_short { reserve / 2 } else { reserve / 4 };
        self.room = if is_at_the_limit { MemoryHeadroom::None } else { room };
        if !was_short {
            self.began_in_recovery = is_recovering;
        }
        if self.room == MemoryHeadroom::None && !is_recovering {
            self.overhead_bytes =
                self.overhead_bytes.or(Some(bound.taken.saturating_sub(data + self.request_bytes)));
        } else if left.saturating_sub(self.deletion_bytes) >= 2 * reserve {
            self.overhead_bytes = None;
        }
        self.room
    }

    /// By how much the data may still grow through what leaders send. That includes a quarter of the reserve, so that a
    /// follower keeps up with a leader that has the same limit and stops a little later.
    pub(super) fn follower_spare_bytes(&self, bound: &MemoryLimitUsage, data: u64) -> u64 {
        let reserve = bound.headroom_bytes();
        let usable = (self.usable_bytes(bound, data) + self.evictable_bytes)
            .saturating_sub(self.deletion_bytes)
            .saturating_sub(reserve - reserve / 4);
        let unreserved = bound.free_bytes().checked_sub(reserve / 2);
        usable.min(unreserved.map_or(0, |bytes| bytes + self.evictable_bytes))
    }

    /// The free memory, what requests use, and what the allocator has kept of deleted keys.
    pub(super) fn usable_bytes(&self, bound: &MemoryLimitUsage, data: u64) -> u64 {
        let reusable =
            self.overhead_bytes.map_or(0, |beside| bound.taken.saturating_sub(beside.saturating_add(data)));
        bound.free_bytes().saturating_add(reusable.max(self.request_bytes))
    }
}

fn classify_headroom(before: MemoryHeadroom, left: u64, reserve: u64) -> MemoryHeadroom {
    match before {
        _ if left < reserve => MemoryHeadroom::None,
        MemoryHeadroom::None if left < reserve + reserve / 4 => MemoryHeadroom::None,
        MemoryHeadroom::Scarce if left < 2 * reserve => MemoryHeadroom::Scarce,
        _ if left < reserve + reserve / 2 => MemoryHeadroom::Scarce,
        _ => MemoryHeadroom::Plenty,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The headroom that a node with 256 MiB reports as its usage and its data grow and shrink.
    fn assert_headroom_steps(steps: &[(u64, u64, MemoryHeadroom)]) {
        let mut stand = MemoryPressureTracker::default();
        for &(taken, data, room) in steps {
            let bound =
                MemoryLimitUsage { source: LimitSource::Setting, limit: 256 << 20, taken: taken << 20 };
            assert_eq!(
                stand.update_headroom(&bound, data << 20, false),
                room,
                "{taken} MiB, {data} of them data"
            );
        }
    }

    /// The memory of requests does not make a node reject new data, unless it is about to be killed.
    #[test]
    fn readers_do_not_stop_writers() {
        for (taken, room) in [(235, MemoryHeadroom::Scarce), (245, MemoryHeadroom::None)] {
            let mut tracker =
                MemoryPressureTracker { request_bytes: (taken - 180) << 20, ..Default::default() };
            let bound =
                MemoryLimitUsage { source: LimitSource::Setting, limit: 256 << 20, taken: taken << 20 };
            assert_eq!(tracker.update_headroom(&bound, 130 << 20, false), room);
        }
    }

    /// Nor does that of values which can move to disk.
    #[test]
    fn values_do_not_stop_writers() {
        for (taken, room) in [(200, MemoryHeadroom::Plenty), (245, MemoryHeadroom::None)] {
            let mut tracker = MemoryPressureTracker { evictable_bytes: 100 << 20, ..Default::default() };
            assert_eq!(tracker.update_headroom(&usage(taken), 130 << 20, false), room);
        }
    }

    /// Nor does a burst that has displaced the values, short of the limit itself.
    #[test]
    fn a_burst_does_not_stop_writers() {
        for (taken, room) in [(200, MemoryHeadroom::Plenty), (245, MemoryHeadroom::None)] {
            let mut tracker = MemoryPressureTracker { evicted_bytes: 100 << 20, ..Default::default() };
            assert_eq!(tracker.update_headroom(&usage(taken), 30 << 20, false), room);
        }
    }

    /// The memory for deleting the keys of trees is withheld from writers and leaders, but not from readers.
    #[test]
    fn deletions_keep_their_memory() {
        let mut tracker = MemoryPressureTracker { deletion_bytes: 100 << 20, ..Default::default() };
        assert_eq!(tracker.update_headroom(&usage(90), 40 << 20, false), MemoryHeadroom::Scarce);
        assert_eq!(tracker.update_headroom(&usage(100), 50 << 20, false), MemoryHeadroom::None);
        assert_eq!(tracker.follower_spare_bytes(&usage(100), 50 << 20), 8 << 20);
        assert_eq!(tracker.usable_bytes(&usage(100), 50 << 20), 156 << 20);
        // The allocator keeps the memory of the keys that were deleted and purged.
        tracker.deletion_bytes = 80 << 20;
        for _ in 0..2 {
            assert_eq!(tracker.update_headroom(&usage(120), 40 << 20, false), MemoryHeadroom::Scarce);
        }
    }

    /// A node warns before it rejects new data, and accepts it again only once there is enough headroom.
    #[test]
    fn room_ends_and_comes_back() {
        assert_headroom_steps(&[
            (100, 50, MemoryHeadroom::Plenty),
            (161, 110, MemoryHeadroom::Scarce),
            (140, 90, MemoryHeadroom::Scarce),
            (193, 140, MemoryHeadroom::None),
            (185, 132, MemoryHeadroom::None),
            (175, 122, MemoryHeadroom::Scarce),
            (120, 70, MemoryHeadroom::Plenty),
        ]);
    }

    /// New keys may reuse the memory of deleted keys, even if the allocator has kept it, but never beyond the limit.
    #[test]
    fn kept_memory_is_used_again() {
        assert_headroom_steps(&[
            (193, 100, MemoryHeadroom::None),
            (205, 60, MemoryHeadroom::Plenty),
            (207, 100, MemoryHeadroom::None),
            (206, 60, MemoryHeadroom::Plenty),
            (241, 60, MemoryHeadroom::None),
            (230, 10, MemoryHeadroom::None),
            (220, 10, MemoryHeadroom::Plenty),
        ]);
    }

    fn usage(taken: u64) -> MemoryLimitUsage {
        MemoryLimitUsage { source: LimitSource::Setting, limit: 256 << 20, taken: taken << 20 }
    }

    /// A node that took new data before a restart does so again once the memory that recovery needed is back.
    #[test]
    fn a_peak_during_recovery_is_forgotten() {
        let mut stand = MemoryPressureTracker::default();
        let mut step = |taken, is_recovering| stand.update_headroom(&usage(taken), 130 << 20, is_recovering);
        assert_eq!([step(200, true), step(195, false)], [MemoryHeadroom::None; 2]);
        assert_eq!(step(185, false), MemoryHeadroom::Scarce);
        assert_eq!([step(195, false), step(185, false)], [MemoryHeadroom::None; 2], "later peaks count");
    }

    /// Followers may take a quarter of the reserve, and what deleted keys have left, but never the last half.
    #[test]
    fn followers_stop_a_little_later() {
        let mut stand = MemoryPressureTracker::default();
        let mut spare = |taken, data: u64| {
            stand.update_headroom(&usage(taken), data << 20, false);
            stand.follower_spare_bytes(&usage(taken), data << 20) >> 20
        };
        assert_eq!([spare(100, 50), spare(193, 140), spare(210, 157)], [108, 15, 0]);
        assert_eq!([spare(210, 10), spare(230, 10)], [14, 0]);
    }

    /// The reserve of a large node is capped.
    #[test]
    fn large_nodes_waste_none() {
        let bound = MemoryLimitUsage { source: LimitSource::Setting, limit: 64 << 30, taken: 63 << 30 };
        assert_eq!(
            MemoryPressureTracker::default().update_headroom(&bound, 60 << 30, false),
            MemoryHeadroom::Plenty
        );
    }
}
