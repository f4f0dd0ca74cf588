//! The memory rule: a node admits data while what cannot be evicted stays within a fixed share of its limit. Values and requests get
//! what that leaves.
//!
//! ```text
//!  |<----------- the share ----------->|<---- the reserve: 4 steps ---->|<- overhead ->|
//!  | unevictable |  values  | requests | requests, connections, watches |              |
//! ```
//!
//! The kernel's figure is only a brake, for what is not counted: other processes, connections, watches, and pages that the allocator keeps.
//! Keys and clients stay, so they leave free what deleting the data takes. Values, requests and the pending changes of copies give way.
//! The brake can lower each allowance and never raises one. Everything here is a function of one sample, so no past peak outlasts its cause.

use super::limit::{LimitSource, MemoryLimitUsage};

/// Thresholds are in steps of this fraction of the limit.
const STEPS: u64 = 16;

/// Buffers stop growing with the limit, and so does a step.
const STEP_BYTES_MAX: u64 = 96 << 20;

/// What data leaves to clients, queues, caches, and the open tables of the log, of snapshots and of verification.
const RESERVE_STEPS: u64 = 4;

/// The least overhead of a full node: its open tables, the tail of its log, and the allocator's partly used pages.
const OVERHEAD_BYTES_MIN: u64 = 32 << 20;

/// A node's memory at one moment, in bytes.
#[derive(Clone, Copy, Debug)]
pub(super) struct MemorySample {
    /// The smallest limit.
    pub(super) smallest: MemoryLimitUsage,
    /// The limit that is nearest by the kernel's figure.
    pub(super) kernel: MemoryLimitUsage,
    /// What the replicas cannot evict, with the snapshots in transfer and `deletion_bytes`.
    pub(super) unevictable_bytes: u64,
    /// What deleting the keys of all trees would add. The kernel does not see it yet, and requests may use it meanwhile.
    pub(super) deletion_bytes: u64,
    /// The values that can be evicted.
    pub(super) value_bytes: u64,
    /// What requests have reserved.
    pub(super) request_bytes: u64,
}

/// A machine's steps are half as large: its figure of available memory already leaves out the kernel's own reserve.
pub(super) fn step_bytes(usage: &MemoryLimitUsage) -> u64 {
    let step = (usage.limit / STEPS).min(STEP_BYTES_MAX);
    if usage.source == LimitSource::Machine { step / 2 } else { step }
}

impl MemorySample {
    /// The most that may be unevictable. The allocator's partly used pages grow with the data, so their part has no cap.
    pub(super) fn share_bytes(&self) -> u64 {
        let limit = self.smallest.limit;
        let overhead = (limit / STEPS + self.step()).max(OVERHEAD_BYTES_MIN);
        limit.saturating_sub(RESERVE_STEPS * self.step() + overhead).max(limit / 4)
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

    /// The most that values may take. They have left a step before the node is full, and a third of their room stays with requests and the page cache.
    pub(super) fn value_bytes_max(&self) -> u64 {
        let kept_free = (RESERVE_STEPS * self.kernel_step()).saturating_add(self.deletion_bytes);
        let braked = self.kernel_allowance(self.value_bytes, kept_free);
        // Without a floor every write would wait for eviction. But a few values can keep many of the allocator's pages.
        let floor = if self.bytes_until_brake() > self.margin() { self.margin() } else { 0 };
        (self.unused_share_bytes().saturating_sub(self.step()) / 3 * 2).min(braked).max(floor)
    }

    /// The memory that requests must fit into.
    pub(super) fn request_room_bytes(&self) -> u64 {
        let counted =
            (self.share_bytes() + RESERVE_STEPS * self.step()).saturating_sub(self.allocated_bytes());
        counted.min(self.kernel_allowance(self.request_bytes, self.kernel_step()))
    }

    /// Whether further connections and watches are refused. Values and requests give way first, unless hardly anything is free.
    /// The threshold lies between those for data: clients do not stop writers while the share is half empty, and a full node takes clients.
    pub(super) fn refuses_clients(&self) -> bool {
        let (step, yielding) = (self.kernel_step(), self.value_bytes.saturating_add(self.request_bytes));
        let reserved = step.saturating_add(self.deletion_bytes);
        let headroom = self.headroom_bytes().max(2 * step) - step / 2;
        self.kernel_allowance(yielding.min(reserved), headroom.saturating_add(self.deletion_bytes)) == 0
    }

    /// How much followers may still take: they stop later than a leader with the same limit, so that they keep up with it.
    pub(super) fn follower_room_bytes(&self) -> u64 {
        let counted = (self.share_bytes() + self.step()).saturating_sub(self.unevictable_bytes);
        let free = self.kernel.free_bytes().checked_sub(self.kernel_step());
        let for_deletions = self.deletion_bytes.saturating_sub(self.request_bytes);
        counted
            .min(free.map_or(0, |free| free.saturating_add(self.value_bytes).saturating_sub(for_deletions)))
    }

    /// How far the `pending_bytes` of a replica's snapshots, backups and moves may grow, if so many `replicas` have some. Together they
    /// always get the margin, so that a full node can make a snapshot.
    pub(super) fn copy_room_bytes(&self, pending_bytes: u64, replicas: u64) -> u64 {
        let room = self.kernel_allowance(0, self.kept_free_bytes(self.kernel_step()));
        (room / replicas).max((self.margin() / replicas).saturating_sub(pending_bytes))
    }

    /// Whether the changes that wait for a restore point must give way to new data. They count as unevictable, and grow for as long as
    /// the destination is down. They keep the margin, so that a full node is not copied anew for each point.
    pub(super) fn evicts_continuous_copies(&self, pending_bytes: u64) -> bool {
        self.is_low(false) && pending_bytes > self.room_bytes().max(self.margin())
    }

    /// What ends a refusal, by the share or by the brake, whichever is nearer.
    pub(super) fn describe_threshold(&self) -> String {
        if self.bytes_until_brake() < self.unused_share_bytes() {
            let free = self.brake_free_bytes().saturating_add(self.margin()) >> 20;
            return format!("a full node takes data again once more than {free} MiB are free");
        }
        let (total, share) = (self.unevictable_bytes >> 20, self.share_bytes() >> 20);
        let resume = self.share_bytes().saturating_sub(self.margin()) >> 20;
        format!(
            "that is {total} of the {share} MiB for keys, and a full node takes data again below {resume} MiB"
        )
    }

    fn unused_share_bytes(&self) -> u64 {
        self.share_bytes().saturating_sub(self.unevictable_bytes)
    }

    fn bytes_until_brake(&self) -> u64 {
        self.kernel_allowance(0, self.brake_free_bytes())
    }

    fn brake_free_bytes(&self) -> u64 {
        self.kept_free_bytes(self.headroom_bytes())
    }

    /// `headroom_bytes` and what deleting trees adds. Requests may borrow all but a step, so that readers do not stop writers.
    fn kept_free_bytes(&self, headroom_bytes: u64) -> u64 {
        headroom_bytes
            .saturating_add(self.deletion_bytes)
            .saturating_sub(self.request_bytes)
            .max(self.kernel_step())
    }

    /// A step, and up to another as the share fills: that data must be copied, loaded and deleted. Those tables and half-empty pages take
    /// the least overhead again, so a small node needs up to a third step. A machine has the kernel's reserve for that.
    fn headroom_bytes(&self) -> u64 {
        let filled = (self.unevictable_bytes as f64 / self.share_bytes() as f64).min(1.0);
        let (step, as_filled) = (self.kernel_step(), |bytes: u64| (bytes as f64 * filled) as u64);
        let overhead =
            if self.kernel.source == LimitSource::Machine { 0 } else { OVERHEAD_BYTES_MIN.min(2 * step) };
        (step + as_filled(step)).max(as_filled(step + overhead))
    }

    /// The size of something that takes `held_bytes` at which the kernel would report `free_bytes`.
    fn kernel_allowance(&self, held_bytes: u64, free_bytes: u64) -> u64 {
        self.kernel.free_bytes().saturating_add(held_bytes).saturating_sub(free_bytes)
    }

    fn step(&self) -> u64 {
        step_bytes(&self.smallest)
    }

    fn kernel_step(&self) -> u64 {
        step_bytes(&self.kernel)
    }

    fn margin(&self) -> u64 {
        self.step() / 4
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// All in MiB.
    fn sample(limit: u64, taken: u64, unevictable: u64, values: u64) -> MemorySample {
        let kernel =
            MemoryLimitUsage { source: LimitSource::Setting, limit: limit << 20, taken: taken << 20 };
        MemorySample {
            smallest: kernel,
            kernel,
            unevictable_bytes: unevictable << 20,
            deletion_bytes: 0,
            value_bytes: values << 20,
            request_bytes: 0,
        }
    }

    /// The share is three quarters less the overhead, and more on a large one.
    #[test]
    fn the_share_follows_the_limit() {
        let shares =
            [64, 128, 192, 512, 2_048, 65_536].map(|limit| sample(limit, 0, 0, 0).share_bytes() >> 20);
        assert_eq!(shares, [16, 64, 112, 320, 1_440, 60_960]);
    }

    /// A node warns and then refuses, and deletes make room although the allocator keeps their pages.
    #[test]
    fn the_count_decides() {
        let (mut is_low, mut is_full) = (false, false);
        let states = [100, 136, 160, 158, 155, 90].map(|keys| {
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
        assert!(sample(256, 240, 0, 0).is_full(false) && sample(256, 226, 156, 0).is_full(false));
    }

    /// Where much memory is not counted, the reserve for deletions still stays free of keys, values and a leader's data.
    #[test]
    fn the_brake_keeps_the_reserve_for_deletions() {
        let plain = sample(256, 180, 120, 0);
        let trees = MemorySample { deletion_bytes: 52 << 20, ..plain };
        assert_eq!([plain, trees].map(|it| it.is_full(false)), [false, true]);
        assert_eq!([plain, trees].map(|it| it.value_bytes_max() >> 20), [12, 0]);
        assert_eq!([plain, trees].map(|it| it.follower_room_bytes() >> 20), [56, 8]);
        let borrowed = MemorySample { request_bytes: 40 << 20, ..trees };
        assert!(!borrowed.is_full(true));
        assert_eq!([plain, trees, borrowed].map(|it| it.refuses_clients()), [false, true, false]);
    }

    /// With or without trees, neither keys nor later clients take the 32 MiB that deleting a small node's data needs.
    #[test]
    fn keys_and_clients_leave_room_for_deletes() {
        for reserve in [0, 52] {
            let states = [208, 212, 220].map(|taken| {
                let sample =
                    MemorySample { deletion_bytes: reserve << 20, ..sample(256, taken - reserve, 150, 0) };
                (sample.is_full(false), sample.refuses_clients())
            });
            assert_eq!(states, [(false, false), (true, false), (true, true)]);
        }
    }

    /// Copies share what is free beyond a step and the trees' reserve, and always get a little.
    #[test]
    fn copies_get_what_deletes_leave() {
        let rooms = [(160, 9, 1), (160, 9, 2), (200, 1, 1), (200, 9, 1)].map(|(taken, pending, replicas)| {
            let sample = MemorySample { deletion_bytes: 52 << 20, ..sample(256, taken, 150, 0) };
            sample.copy_room_bytes(pending << 20, replicas) >> 20
        });
        assert_eq!(rooms, [28, 14, 3, 0]);
    }

    /// Changes that wait for a restore point go before the node is full, with or without a configured limit. A few may stay.
    #[test]
    fn continuous_copies_give_way_to_new_data() {
        for source in [LimitSource::Setting, LimitSource::Machine] {
            let usage = MemoryLimitUsage { source, limit: 256 << 20, taken: 0 };
            let empty = MemorySample { smallest: usage, kernel: usage, ..sample(256, 0, 0, 0) };
            let evicts = [(60_u64, 70_u64), (10, 70), (10, 8), (0, 1)].map(|(room, pending)| {
                MemorySample { unevictable_bytes: empty.share_bytes() - (room << 20), ..empty }
                    .evicts_continuous_copies(pending << 20)
            });
            assert_eq!(evicts, [false, true, false, false]);
        }
    }

    /// A refusal names the threshold that ends it.
    #[test]
    fn a_refusal_says_what_ends_it() {
        assert!(sample(256, 166, 159, 0).describe_threshold().ends_with("below 156 MiB"));
        assert!(sample(256, 249, 80, 0).describe_threshold().ends_with("28 MiB are free"));
    }

    /// Readers that take all their room stop neither writers nor new clients.
    #[test]
    fn readers_stop_nobody() {
        let busy = MemorySample { request_bytes: 90 << 20, ..sample(512, 470, 300, 0) };
        assert!(!busy.is_full(true) && !busy.refuses_clients());
    }

    /// A full node takes clients, but not up to its limit, and values give way to them.
    #[test]
    fn clients_stop_before_the_limit() {
        let refusals = [(450, 320, 0), (464, 320, 0), (470, 0, 99), (496, 0, 99)]
            .map(|(taken, keys, values)| sample(512, taken, keys, values).refuses_clients());
        assert_eq!(refusals, [false, true, false, true]);
        assert!(!sample(512, 464, 150, 0).is_full(false));
    }

    /// Builds of level 4 fill a node until a quarter is free, or a sixteenth of a machine. Such a node takes writes after its upgrade.
    #[test]
    fn the_data_of_level_4_fits() {
        for limit in [192_u64, 512, 1_024, 2_048, 8_192, 65_536] {
            for (source, divisor) in [(LimitSource::Container, 1), (LimitSource::Machine, 4)] {
                let taken = limit - (limit / 4).min(512) / divisor - 1;
                let system = if source == LimitSource::Machine { 64 } else { 0 };
                // With short keys, the kernel's figure grows a fifth faster than the count.
                let mut filled = sample(limit, taken, (taken - system - 16) * 5 / 6, 0);
                (filled.smallest.source, filled.kernel.source) = (source, source);
                assert!(!filled.is_full(false) && filled.follower_room_bytes() > 0, "{filled:?}");
            }
        }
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
            sample(512, 400, 320, 0),
            MemorySample { deletion_bytes: 100 << 20, ..sample(512, 240, 320, 0) },
            MemorySample { request_bytes: 50 << 20, ..sample(512, 470, 0, 0) },
        ];
        assert_eq!(samples.map(|sample| sample.request_room_bytes() >> 20), [240, 80, 228, 60]);
    }

    /// A follower has room for all that a full leader holds, and stops short of its limit.
    #[test]
    fn followers_stop_a_step_later() {
        let rooms = [(150, 0, 96), (200, 160, 4), (210, 176, 4), (241, 10, 50)]
            .map(|(taken, keys, values)| sample(256, taken, keys, values).follower_room_bytes() >> 20);
        assert_eq!(rooms, [176, 16, 0, 0]);
    }
}
