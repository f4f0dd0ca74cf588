//! How far the replicas on a node may grow by what their leaders send.
//!
//! A follower cannot tell a put from a delete before it has applied it. So it counts every entry as new data while the node
//! has memory to spare ([`MemoryBudget`]). Once it has none, the follower goes by the outcome: it takes entries as long as
//! its machine does not grow ([`GrowthCeiling`]), which lets overwrites and deletes pass however full the node is.
//!
//! Relies on the host's user to measure memory. Must never admit a state that does not fit: a replica loads its snapshot and
//! applies its log again at every start.

use crate::locks::lock_mutex;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;
use tokio::time::{Instant, sleep_until};

/// How far a machine may grow above its smallest size during a shortage: sessions and values come and go.
pub(super) const GROWTH_SLACK_BYTES: u64 = 1 << 20;

/// How much further it may grow while its whole group refuses new data. What the leader still admits then is little, and a
/// follower that fell behind over it would be missing when the group needs it for a delete.
const GROUP_SHORTAGE_SLACK_BYTES: u64 = 4 << 20;

/// The most memory that a byte of log takes, in buffers or once it is applied: a short key takes several times its command.
const MEMORY_PER_LOG_BYTE: u64 = 8;

/// The memory that all followers on a node may take until the next measurement.
#[derive(Debug, Default)]
pub(crate) struct MemoryBudget {
    state: Mutex<MemoryBudgetState>,
    /// When the entries that have passed so far will have had their time. Its lock is the queue of those that wait.
    paced_until: tokio::sync::Mutex<Option<Instant>>,
}

#[derive(Debug, Default)]
struct MemoryBudgetState {
    /// What is left of the last measurement; `None` before the first.
    spare_bytes: Option<u64>,
    /// What the snapshots that are being received or loaded take beyond the machines they replace.
    reserved_bytes: u64,
    /// The part of that for the ones being loaded, which measurements begin to see.
    loading_bytes: u64,
    /// The distance to the limit itself, if it was reported.
    free_bytes: Option<u64>,
}

/// Memory that is set aside for a snapshot; dropped once that is loaded or given up.
#[derive(Debug)]
pub(crate) struct MemoryReservation {
    budget: Arc<MemoryBudget>,
    bytes: u64,
    is_loading: bool,
}

impl MemoryBudget {
    pub(crate) fn set_spare_bytes(&self, bytes: u64) {
        lock_mutex(&self.state).spare_bytes = Some(bytes);
    }

    pub(crate) fn set_free_bytes(&self, bytes: u64) {
        lock_mutex(&self.state).free_bytes = Some(bytes);
    }

    /// Waits for the turn of `bytes` of entries that are taken although nothing is spare. They are charged only as they
    /// pass, so a request that is given up delays no other.
    ///
    /// The allocator keeps their buffers for about a second, so a second's entries must fit into the free memory. The slack always passes.
    pub(crate) async fn pace_entries(&self, bytes: u64) {
        let Some(free_bytes) = lock_mutex(&self.state).free_bytes else { return };
        let rate = (free_bytes / MEMORY_PER_LOG_BYTE).max(GROWTH_SLACK_BYTES);
        let mut paced_until = self.paced_until.lock().await;
        let now = Instant::now();
        let turn = paced_until.map_or(now, |until| until.max(now));
        if now < turn {
            sleep_until(turn).await;
        }
        *paced_until = Some(turn + Duration::from_micros(bytes.saturating_mul(1_000_000) / rate));
    }

    /// The size of an open part for each of `writers` snapshots. Together they take half of the free memory, or as much as one alone.
    pub(crate) fn snapshot_part_bytes(&self, bytes_max: usize, writers: usize) -> usize {
        let room = lock_mutex(&self.state).free_bytes.and_then(|free| usize::try_from(free / 2).ok());
        room.map_or(bytes_max, |room| (room.max(bytes_max) / writers).min(bytes_max))
    }

    /// Whether memory was ever measured; until then everything fits.
    pub(crate) fn is_measured(&self) -> bool {
        lock_mutex(&self.state).spare_bytes.is_some()
    }

    /// Charges `bytes` of entries if they fit beside the `unapplied_bytes` before them, which no measurement has seen.
    pub(crate) fn try_charge_entries(&self, bytes: u64, unapplied_bytes: u64) -> bool {
        let mut state = lock_mutex(&self.state);
        let fits = bytes.saturating_add(unapplied_bytes.saturating_mul(MEMORY_PER_LOG_BYTE))
            <= state.available_bytes();
        if fits {
            state.charge(bytes);
        }
        fits
    }

    /// Whether a machine may grow by `bytes`.
    pub(crate) fn has_room_for(&self, bytes: u64) -> bool {
        bytes <= lock_mutex(&self.state).available_bytes()
    }

    /// The memory that is set aside for snapshots in transfer, of which no measurement sees anything.
    pub(crate) fn promised_bytes(&self) -> u64 {
        let state = lock_mutex(&self.state);
        state.reserved_bytes - state.loading_bytes
    }
}

impl MemoryBudgetState {
    fn available_bytes(&self) -> u64 {
        self.spare_bytes.unwrap_or(u64::MAX).saturating_sub(self.reserved_bytes)
    }

    fn charge(&mut self, bytes: u64) {
        self.spare_bytes = self.spare_bytes.map(|spare| spare.saturating_sub(bytes));
    }
}

impl MemoryReservation {
    /// One that holds nothing yet.
    pub(crate) fn new(budget: Arc<MemoryBudget>) -> Self {
        Self { budget, bytes: 0, is_loading: false }
    }

    /// Extends this so that a machine may grow by `bytes` in all; `false` if there is not as much.
    pub(crate) fn try_extend_to(&mut self, bytes: u64) -> bool {
        let (mut state, more) = (lock_mutex(&self.budget.state), bytes.saturating_sub(self.bytes));
        let fits = more <= state.available_bytes();
        if fits {
            state.reserved_bytes += more;
            self.bytes += more;
        }
        fits
    }

    /// Records that the snapshot has arrived and takes its memory from here on.
    pub(crate) fn begin_loading(mut self) -> Self {
        lock_mutex(&self.budget.state).loading_bytes += self.bytes;
        self.is_loading = true;
        self
    }
}

impl Drop for MemoryReservation {
    fn drop(&mut self) {
        let mut state = lock_mutex(&self.budget.state);
        state.reserved_bytes -= self.bytes;
        if self.is_loading {
            state.loading_bytes -= self.bytes;
            // The last measurement may be older than the load.
            state.charge(self.bytes);
        }
    }
}

/// The size up to which one machine takes entries during a shortage. It follows the machine down and never up, so that
/// small steps do not add up.
#[derive(Debug)]
pub(crate) struct GrowthCeiling(AtomicU64);

impl Default for GrowthCeiling {
    fn default() -> Self {
        Self(AtomicU64::new(u64::MAX))
    }
}

impl GrowthCeiling {
    /// Ends the shortage; the next one starts from the machine's size at that time.
    pub(crate) fn lift(&self) {
        self.0.store(u64::MAX, Ordering::Relaxed);
    }

    /// The ceiling, given that the machine takes `held_bytes`.
    pub(crate) fn bytes_max(&self, held_bytes: u64) -> u64 {
        let ceiling = held_bytes.saturating_add(GROWTH_SLACK_BYTES);
        self.0.fetch_min(ceiling, Ordering::Relaxed).min(ceiling)
    }

    /// Whether a machine of `held_bytes` may take further entries, while `unapplied_bytes` wait before them.
    pub(crate) fn admits_entries(&self, held_bytes: u64, unapplied_bytes: u64) -> bool {
        unapplied_bytes.saturating_mul(MEMORY_PER_LOG_BYTE) <= GROWTH_SLACK_BYTES
            && held_bytes <= self.bytes_max(held_bytes)
    }

    /// The same while too few of the group's voters have room for new data.
    pub(crate) fn admits_entries_of_full_group(&self, held_bytes: u64, unapplied_bytes: u64) -> bool {
        held_bytes.saturating_add(unapplied_bytes)
            <= self.bytes_max(held_bytes).saturating_add(GROUP_SHORTAGE_SLACK_BYTES)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MIB: u64 = 1 << 20;

    /// Entries and snapshots share the spare memory, and a measurement does not free what a snapshot has reserved.
    #[test]
    fn spare_memory_is_dealt_out_once() {
        let budget = Arc::new(MemoryBudget::default());
        assert!(budget.try_charge_entries(u64::MAX, 0), "nothing is measured");
        budget.set_spare_bytes(100);
        assert!(!budget.try_charge_entries(30, 10), "what is not applied yet may take much more");
        assert!(budget.try_charge_entries(20, 10) && !budget.has_room_for(81));
        let (mut first, mut second) =
            (MemoryReservation::new(budget.clone()), MemoryReservation::new(budget.clone()));
        assert!(first.try_extend_to(32) && first.try_extend_to(72));
        budget.set_spare_bytes(100);
        assert!(!second.try_extend_to(64) && !budget.try_charge_entries(30, 0));
        assert_eq!(budget.promised_bytes(), 72);
        let loading = first.begin_loading();
        assert!(budget.promised_bytes() == 0 && !budget.has_room_for(64));
        drop(loading);
        assert!(!budget.has_room_for(64), "the load was not measured yet");
        budget.set_spare_bytes(100);
        assert!(budget.has_room_for(64));
    }

    /// Parts get smaller only if several snapshots at once lack the memory.
    #[test]
    fn snapshots_share_the_free_memory() {
        let budget = MemoryBudget::default();
        assert_eq!(budget.snapshot_part_bytes(16, 100), 16);
        for (free_bytes, wanted) in [(1_000, [16, 16]), (64, [16, 4]), (0, [16, 2])] {
            budget.set_free_bytes(free_bytes);
            assert_eq!([1, 8].map(|writers| budget.snapshot_part_bytes(16, writers)), wanted);
        }
    }

    /// The less memory is free, the slower entries pass, but they never stop.
    #[tokio::test(start_paused = true)]
    async fn entries_slow_down_near_the_limit() {
        for (free_bytes, pause) in [(80 * MIB, Duration::from_millis(100)), (0, Duration::from_secs(1))] {
            let (budget, start) = (MemoryBudget::default(), Instant::now());
            budget.set_free_bytes(free_bytes);
            budget.pace_entries(MIB).await;
            assert_eq!(start.elapsed(), Duration::ZERO);
            budget.pace_entries(MIB).await;
            assert_eq!(start.elapsed(), pause);
        }
    }

    /// Requests that are given up while they wait leave no debt.
    #[tokio::test(start_paused = true)]
    async fn abandoned_entries_delay_no_others() {
        let (budget, start) = (MemoryBudget::default(), Instant::now());
        budget.set_free_bytes(0);
        budget.pace_entries(MIB).await;
        for _ in 0..20 {
            assert!(tokio::time::timeout(Duration::from_millis(10), budget.pace_entries(MIB)).await.is_err());
        }
        budget.pace_entries(1).await;
        assert!(start.elapsed() <= Duration::from_secs(1), "{:?}", start.elapsed());
    }

    /// A machine that keeps its size takes entries for ever; one that grows in small steps stops.
    #[test]
    fn a_ceiling_only_falls() {
        let ceiling = GrowthCeiling::default();
        assert!(!ceiling.admits_entries(10 * MIB, MIB), "the outcome of earlier entries is not known yet");
        assert!(ceiling.admits_entries(10 * MIB, 0) && ceiling.admits_entries(11 * MIB, 0));
        assert!(!ceiling.admits_entries(11 * MIB + 1, 0));
        assert!(ceiling.admits_entries(5 * MIB, 0) && !ceiling.admits_entries(7 * MIB, 0));
        ceiling.lift();
        assert!(ceiling.admits_entries(20 * MIB, 0));
    }
}
