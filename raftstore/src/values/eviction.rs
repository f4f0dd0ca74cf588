//! Moves cold values out of memory. One CLOCK hand passes over all the node's machines in turn, so a busy group keeps more memory
//! than an idle one.

use super::file_set::FLUSH_BYTES;
use super::read::read_pinned;
use super::stats::ValueStats;
use super::store::NodeValueState;
use crate::consensus::state_machine::SharedStateMachine;
use crate::locks::lock_mutex;
use crate::storage::increment_by;
use std::collections::VecDeque;
use std::sync::atomic::Ordering;
use std::sync::{Arc, Mutex, Weak};
use std::time::Duration;

/// How much is evicted under one hold of a machine's lock: tens of microseconds of work.
const STEP_BYTES: u64 = 96 << 10;

/// One round clears the marks of use and the next evicts; the first may have begun half-way.
const FUTILE_ROUNDS_MAX: usize = 3;

/// The pause after eviction could free nothing.
const STALL_PAUSE: Duration = Duration::from_secs(1);

/// The longest wait for the extents that a tail is merged with. New data waits for eviction, and must not wait for a read that hangs.
const MERGE_READ_TIMEOUT: Duration = Duration::from_secs(1);

/// See the [module](self).
pub(crate) struct ValueEvictor {
    store: Arc<NodeValueState>,
    /// The hand is in the first.
    machines: Mutex<VecDeque<Weak<SharedStateMachine>>>,
}

impl ValueEvictor {
    pub(crate) fn new(store: Arc<NodeValueState>) -> Arc<Self> {
        Arc::new(Self { store, machines: Mutex::default() })
    }

    /// Adds a machine, until it is dropped.
    pub(crate) fn register(&self, machine: &Arc<SharedStateMachine>) {
        let mut machines = lock_mutex(&self.machines);
        machines.retain(|machine| machine.strong_count() > 0);
        machines.push_back(Arc::downgrade(machine));
    }

    /// Never returns.
    pub(crate) async fn run(self: Arc<Self>) {
        loop {
            self.store.memory.wait_until_exceeded().await;
            let is_stalled = !self.evict_excess().await;
            self.store.memory.set_stalled(is_stalled);
            if is_stalled {
                tokio::time::sleep(STALL_PAUSE).await;
            }
        }
    }

    /// Blocks while a machine is busy.
    pub(crate) fn stats(&self) -> ValueStats {
        let NodeValueState { directory, memory, counters, .. } = &*self.store;
        let mut stats = ValueStats {
            is_enabled: memory.is_enabled(),
            memory_bytes: memory.used_bytes(),
            memory_bytes_max: Some(memory.limit_bytes()).filter(|limit| *limit < u64::MAX),
            file_bytes: directory.bytes.load(Ordering::Relaxed),
            hits: counters.hits.load(Ordering::Relaxed),
            misses: counters.misses.load(Ordering::Relaxed),
            evicted_bytes: counters.evicted_bytes.load(Ordering::Relaxed),
            relocated_bytes: counters.relocated_bytes.load(Ordering::Relaxed),
            repaired: counters.repaired.load(Ordering::Relaxed),
            ..ValueStats::default()
        };
        let machines = Vec::from_iter(lock_mutex(&self.machines).iter().filter_map(Weak::upgrade));
        for machine in machines {
            let usage = machine.value_usage();
            stats.cold_bytes += usage.cold_bytes();
            stats.live_file_bytes += usage.record_bytes();
            let damaged_files = machine.values.lock_files().damaged_files().count() as u64;

            stats.damaged_files += damaged_files;
            stats.files_under_repair += if machine.values.is_repair_stalled() { 0 } else { damaged_files };
            stats.unreadable += machine.values.unreadable.load(Ordering::Relaxed);
        }
        stats
    }

    /// See [`Host::allocated_memory`](crate::Host::allocated_memory).
    pub(crate) fn allocated_memory(&self) -> (u64, Option<u64>) {
        let machines = Vec::from_iter(lock_mutex(&self.machines).iter().filter_map(Weak::upgrade));
        let unevictable =
            machines.iter().map(|machine| machine.unevictable_bytes()).fold(0, u64::saturating_add);
        (unevictable, self.store.memory.is_enabled().then(|| self.store.memory.used_bytes()))
    }

    /// Returns whether the values fit again.
    async fn evict_excess(&self) -> bool {
        let (mut futile_visits, mut can_write) = (0, true);
        while self.store.memory.excess_bytes() > 0 {
            let (machine, machines) = {
                let machines = lock_mutex(&self.machines);
                (machines.front().and_then(Weak::upgrade), machines.len())
            };
            if futile_visits >= FUTILE_ROUNDS_MAX * machines {
                return false;
            }
            let (freed_bytes, is_round_complete) = match machine {
                Some(machine) => self.visit(&machine, &mut can_write).await,
                None => (0, true),
            };
            futile_visits = if freed_bytes > 0 { 0 } else { futile_visits + 1 };
            if is_round_complete {
                let mut machines = lock_mutex(&self.machines);
                let first = machines.pop_front();
                machines.extend(first);
            }
        }
        true
    }

    /// Evicts until the excess is gone or the hand leaves the machine; returns the bytes freed, and whether it left.
    async fn visit(&self, machine: &SharedStateMachine, can_write: &mut bool) -> (u64, bool) {
        let (mut freed_bytes, mut is_round_complete) = (0, machine.values.memory_bytes() == 0);
        while !is_round_complete && self.store.memory.excess_bytes() > 0 {
            *can_write = *can_write && machine.values.flush(FLUSH_BYTES).await.is_ok();
            let bytes_max = self.store.memory.excess_bytes().clamp(1, STEP_BYTES);
            let (bytes, is_complete) = evict_step(machine, bytes_max, *can_write).await;
            (freed_bytes, is_round_complete) = (freed_bytes + bytes, is_complete);
            increment_by(&self.store.counters.evicted_bytes, bytes);
            tokio::task::yield_now().await;
        }
        *can_write = *can_write && machine.values.flush(1).await.is_ok();
        if *can_write && freed_bytes > 0 {
            self.store.memory.set_stalled(false);
        }
        (freed_bytes, is_round_complete)
    }
}

/// Returns the bytes freed, and whether the machine's round is complete.
async fn evict_step(shared: &SharedStateMachine, bytes_max: u64, can_write: bool) -> (u64, bool) {
    let step = shared.update_values(|machine, files| {
        let before = machine.value_usage().memory_bytes;
        let step = match can_write {
            true => machine.evict_values(bytes_max, Some(&mut |value| files.append(value))),
            false => machine.evict_values(bytes_max, None),
        };
        let appended = Vec::from_iter(step.appended.into_iter().map(|value| files.pin(value)));
        (before - machine.value_usage().memory_bytes, step.is_round_complete, appended)
    });
    let Some((mut freed_bytes, is_round_complete, appended)) = step else { return (0, true) };
    if appended.is_empty() || shared.values.store.disk_reads().latency() >= MERGE_READ_TIMEOUT {
        return (freed_bytes, is_round_complete);
    }
    let extents = tokio::time::timeout(MERGE_READ_TIMEOUT, read_pinned(&appended)).await.unwrap_or_default();
    // A tail whose extents cannot be read stays in memory until a later round.
    for (pinned, bytes) in appended.iter().zip(extents) {
        let Ok(bytes) = bytes else { continue };
        let rewritten = shared.update_values(|machine, files| {
            let before = machine.value_usage().memory_bytes;
            files.rewrite(machine, &pinned.value, &bytes);
            before - machine.value_usage().memory_bytes
        });
        freed_bytes += rewritten.unwrap_or(0);
    }
    (freed_bytes, is_round_complete)
}
