//! Shares a node-wide number of bytes or slots among connections, so that slow clients delay only themselves.
//!
//! - A request that can do with less gets a fraction of what is free, so each further holder gets less, and room is left.
//! - Requests that find no room wait in a fair queue: each connection advances by the same number of units, so a small request
//!   passes large ones and none starves.
//! - Only closing its connection takes memory back from a client. When a request finds no room, the budget therefore evicts
//!   holders whose client has stalled, and slow ones that hold more than twice their share. While there is room it evicts nobody.
//!
//! It must never evict a holder that waits for the node rather than for its client.

mod holder;
#[cfg(test)]
mod tests;

pub use holder::{BudgetHolder, TransferPace};

use crate::exhaustion_log::ExhaustionLog;
use holder::ClientPace;
use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::ops::RangeInclusive;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;
use tokio::sync::Notify;
use tokio::time::{Instant, timeout};

/// Beyond its minimum, a request gets at most this fraction of the free units.
const FREE_DIVISOR: usize = 16;

/// Evicted holders may still hold this fraction of the capacity when [`FairBudget::try_reserve`] gives their units away.
const OVERDRAFT_DIVISOR: usize = 8;

/// How often the first waiter looks for a holder to evict.
const EVICTION_INTERVAL: Duration = Duration::from_millis(100);

/// A named number of units, such as bytes or requests, that connections reserve before they use them.
#[derive(Debug)]
pub struct FairBudget {
    capacity: usize,
    state: Mutex<BudgetState>,
    shortages: ExhaustionLog,
    evictions: ExhaustionLog,
}

/// Units of a [`FairBudget`], which return when it is dropped.
#[derive(Debug)]
#[must_use = "dropping it releases the units"]
pub struct Reservation {
    budget: Arc<FairBudget>,
    holder_id: u64,
    units: usize,
}

#[derive(Debug, Default)]
struct BudgetState {
    /// The sum over `holders`.
    held: usize,
    /// By id, with their units; none has 0.
    holders: BTreeMap<u64, (BudgetHolder, usize)>,
    waiters: BTreeMap<QueuePosition, Waiter>,
    /// How many units each waiter would have got so far if all were served at once, at equal rates.
    virtual_time: u128,
    arrivals: u64,
}

/// The virtual time at which a request would be complete, and its arrival.
type QueuePosition = (u128, u64);

#[derive(Debug)]
struct Waiter {
    holder_id: u64,
    units: usize,
    wake: Arc<Notify>,
}

/// A place in the queue, which is given up when it is dropped.
struct WaiterGuard<'a>(&'a FairBudget, QueuePosition);

/// Data that holds a reservation.
struct ReservedData<T> {
    data: T,
    _reservation: Reservation,
}

impl FairBudget {
    /// `name` appears in the log when the budget is exhausted.
    pub fn new(name: &'static str, capacity: usize) -> Arc<Self> {
        let [shortages, evictions] = [(); 2].map(|()| ExhaustionLog::new(name, capacity));
        Arc::new(Self { capacity, state: Mutex::default(), shortages, evictions })
    }

    /// How many units are reserved.
    pub fn held_units(&self) -> usize {
        self.lock_state().held
    }

    /// Reserves `units` without waiting; `None` if not even evictions make room, or others wait. The units of an evicted holder
    /// are given away while its connection is still closing.
    pub fn try_reserve(self: &Arc<Self>, holder: &BudgetHolder, units: usize) -> Option<Reservation> {
        let mut state = self.lock_state();
        let may_overdraw = state.held <= self.capacity.saturating_add(self.capacity / OVERDRAFT_DIVISOR);
        let is_granted = state.waiters.is_empty()
            && (units <= self.free_units(&state) || (may_overdraw && self.make_room(&state, holder, units)));
        if !is_granted {
            drop(state);
            self.shortages.warn("requests are refused");
            return None;
        }
        Some(self.grant(&mut state, holder, units))
    }

    /// Waits for the least of `units`, or for the whole capacity if that is less, and reserves more if there is plenty. Dropping
    /// the future leaves the queue. The holder's earlier reservations must end without this one.
    pub async fn reserve(
        self: &Arc<Self>,
        holder: &BudgetHolder,
        units: RangeInclusive<usize>,
    ) -> Reservation {
        let least = (*units.start()).min(self.capacity);
        let (waiter, wake) = {
            let mut state = self.lock_state();
            let free = self.free_units(&state);
            if state.waiters.is_empty() && least <= free && state.is_within_share(holder.id(), least, free) {
                return self.grant(&mut state, holder, (free / FREE_DIVISOR).min(*units.end()).max(least));
            }
            let (position, wake) = state.enqueue(holder.id(), least);
            (WaiterGuard(self, position), wake)
        };
        loop {
            let is_first = {
                let mut state = self.lock_state();
                let free = self.free_units(&state);
                let is_first = state.first_waiter(free).is_some_and(|(position, _)| *position == waiter.1);
                if is_first && least <= free {
                    state.virtual_time += (least / state.waiters.len()).max(1) as u128;
                    return self.grant(&mut state, holder, least);
                }
                if is_first {
                    self.make_room(&state, holder, least);
                }
                is_first
            };
            if is_first {
                self.shortages.warn("requests wait");
                // A release and the time both lead to another look.
                drop(timeout(EVICTION_INTERVAL, wake.notified()).await);
            } else {
                wake.notified().await;
            }
        }
    }

    fn grant(self: &Arc<Self>, state: &mut BudgetState, holder: &BudgetHolder, units: usize) -> Reservation {
        if units > 0 {
            state.held += units;
            state.holders.entry(holder.id()).or_insert_with(|| (holder.clone(), 0)).1 += units;
        }
        Reservation { budget: Arc::clone(self), holder_id: holder.id(), units }
    }

    /// Whether `units` are free once the evicted holders have closed. It evicts more, the worst first, only if that achieves it.
    fn make_room(&self, state: &BudgetState, asker: &BudgetHolder, units: usize) -> bool {
        let equal_share = self.capacity / (state.holders.len() + state.waiters.len()).max(1);
        let share = equal_share.max(state.units_of(asker.id()).saturating_add(units));
        let (now, mut kept, mut candidates) = (Instant::now(), 0_usize, Vec::new());
        for (holder, held) in state.holders.values().filter(|(holder, _)| !holder.is_evicted()) {
            kept += held;
            let pace = if holder.id() == asker.id() { ClientPace::Prompt } else { holder.pace(now) };
            if pace == ClientPace::Stalled || (pace == ClientPace::Slow && held / 2 > share) {
                candidates.push((pace, *held, holder));
            }
        }
        let mut missing = kept.saturating_add(units).saturating_sub(self.capacity);
        if missing > candidates.iter().map(|(_, held, _)| held).sum() {
            return false;
        }
        candidates.sort_by_key(|(pace, held, _)| Reverse((*pace, *held)));
        for (_, held, holder) in candidates {
            if missing == 0 {
                break;
            }
            missing = missing.saturating_sub(held);
            holder.evict();
            self.evictions.warn("closing the connections of clients that read or send slowly");
        }
        true
    }

    fn free_units(&self, state: &BudgetState) -> usize {
        self.capacity.saturating_sub(state.held)
    }

    fn wake_first_waiter(&self, state: &BudgetState) {
        if let Some((_, waiter)) = state.first_waiter(self.free_units(state)) {
            waiter.wake.notify_one();
        }
    }

    fn lock_state(&self) -> MutexGuard<'_, BudgetState> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl BudgetState {
    fn units_of(&self, holder_id: u64) -> usize {
        self.holders.get(&holder_id).map_or(0, |(_, units)| *units)
    }

    /// A holder adds to what it has only while as much stays free, so that pipelines leave room for single requests.
    fn is_within_share(&self, holder_id: u64, units: usize, free: usize) -> bool {
        let held = self.units_of(holder_id);
        held == 0 || held + units <= free
    }

    fn enqueue(&mut self, holder_id: u64, units: usize) -> (QueuePosition, Arc<Notify>) {
        self.arrivals += 1;
        let position = (self.virtual_time + (self.units_of(holder_id) + units) as u128, self.arrivals);
        let wake = Arc::new(Notify::new());
        self.waiters.insert(position, Waiter { holder_id, units, wake: wake.clone() });
        (position, wake)
    }

    /// The waiter that is served next. One that waits for its own reservations to end blocks nobody.
    fn first_waiter(&self, free: usize) -> Option<(&QueuePosition, &Waiter)> {
        self.waiters.iter().find(|(_, waiter)| self.is_within_share(waiter.holder_id, waiter.units, free))
    }
}

impl Reservation {
    /// How many units it holds.
    pub fn units(&self) -> usize {
        self.units
    }

    /// Moves `units`, or all if it has fewer, to a reservation of their own.
    pub fn split(&mut self, units: usize) -> Self {
        let units = units.min(self.units);
        self.units -= units;
        Self { budget: Arc::clone(&self.budget), holder_id: self.holder_id, units }
    }

    /// Takes over the units of `other`.
    ///
    /// # Panics
    /// If that is of another budget or holder.
    pub fn merge(&mut self, mut other: Self) {
        let is_alike = Arc::ptr_eq(&self.budget, &other.budget) && self.holder_id == other.holder_id;
        assert!(is_alike, "only reservations of one holder in one budget are merged");
        self.units += std::mem::take(&mut other.units);
    }

    /// An owner for `Bytes::from_owner`, which holds the units until the last part of `data` is dropped.
    pub fn attach_to(self, data: impl AsRef<[u8]> + Send + 'static) -> impl AsRef<[u8]> + Send + 'static {
        ReservedData { data, _reservation: self }
    }
}

impl Drop for Reservation {
    fn drop(&mut self) {
        if self.units == 0 {
            return;
        }
        let mut state = self.budget.lock_state();
        state.held -= self.units;
        match state.holders.get_mut(&self.holder_id) {
            Some((_, held)) if *held > self.units => *held -= self.units,
            _ => drop(state.holders.remove(&self.holder_id)),
        }
        self.budget.wake_first_waiter(&state);
    }
}

impl Drop for WaiterGuard<'_> {
    fn drop(&mut self) {
        let mut state = self.0.lock_state();
        state.waiters.remove(&self.1);
        self.0.wake_first_waiter(&state);
    }
}

impl<T: AsRef<[u8]>> AsRef<[u8]> for ReservedData<T> {
    fn as_ref(&self) -> &[u8] {
        self.data.as_ref()
    }
}
