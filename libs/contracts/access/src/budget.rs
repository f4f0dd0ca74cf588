//! Shares a node-wide number of bytes or slots among connections, so that slow clients delay only themselves.
//!
//! - A request that can do with less gets a fraction of what is free, so each further holder gets less, and room is left.
//! - Requests that find no room wait in a fair queue: each connection advances by the same number of units, so a small request
//!   passes large ones and none starves. A request that grows passes all others, which may be waiting for it to end.
//! - Only closing its connection takes memory back from a client. When a request finds no room, the budget therefore evicts
//!   holders whose client has stalled, and slow ones that hold more than twice their share. While there is room it evicts nobody.
//!
//! It must never evict a holder that waits for the node rather than for its client.
//!
//! `ledger` decides, this file waits, and `memory` makes the node's [`RequestMemory`](memory::RequestMemory) of both.

mod charge;
mod error;
mod holder;
mod ledger;
pub(crate) mod memory;
#[cfg(test)]
mod tests;

pub use charge::{Meter, MeterCharge};
pub use error::MemoryError;
pub use holder::{BudgetHolder, TransferPace};
pub use ledger::{AccountUsage, MemoryClass};

use common::refusals::{Refusal, RefusalKind, RefusalLog};
use ledger::{AccountId, Claim, Ledger, QueuePosition, Turn};
use std::ops::RangeInclusive;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;
use tokio::time::{Instant, timeout, timeout_at};

/// How often the first waiter of an account looks for a holder to evict.
const EVICTION_INTERVAL: Duration = Duration::from_millis(100);

/// How long a request waits for memory: long enough to evict stalled holders, and shorter than most clients' timeouts.
const WAIT_MAX: Duration = Duration::from_secs(3);

/// A named number of units, such as bytes or requests, that connections reserve before they use them.
#[derive(Debug)]
pub struct FairBudget {
    /// The most that one reservation can ever hold.
    units_max: usize,
    ledger: Mutex<Ledger>,
    name: &'static str,
    refusals: RefusalLog,
    remedy: &'static str,
}

/// Units of a [`FairBudget`] or bytes of a [`MemoryAccount`](memory::MemoryAccount), which return when it is dropped.
#[derive(Debug)]
#[must_use = "dropping it releases the units"]
pub struct Reservation {
    budget: Arc<FairBudget>,
    account: AccountId,
    holder: BudgetHolder,
    units: usize,
}

/// A place in the queue, which is given up when it is dropped.
struct WaiterGuard<'a>(&'a FairBudget, AccountId, QueuePosition);

/// Data that keeps a guard, such as a reservation.
struct GuardedData<T, G> {
    data: T,
    _guard: G,
}

impl FairBudget {
    /// `name` appears in the log when the budget is exhausted.
    pub fn new(name: &'static str, capacity: usize) -> Arc<Self> {
        Self::with_refusals(name, capacity, &RefusalLog::default(), "spread the load over more nodes")
    }

    /// As [`new`](Self::new), and records refusals and evictions in a node's log. `remedy` names the setting to change.
    #[doc(hidden)]
    pub fn with_refusals(
        name: &'static str,
        capacity: usize,
        refusals: &RefusalLog,
        remedy: &'static str,
    ) -> Arc<Self> {
        Self::with_ledger(name, Ledger::with_one_account(name, capacity), refusals.clone(), remedy)
    }

    /// How many units are reserved.
    pub fn held_units(&self) -> usize {
        self.lock_ledger().held()
    }

    /// Reserves `units` without waiting; `None` if not even evictions make room, or others come first. The units of an evicted
    /// holder are given away while its connection is still closing.
    pub fn try_reserve(self: &Arc<Self>, holder: &BudgetHolder, units: usize) -> Option<Reservation> {
        let mut reservation = self.empty(AccountId::FIRST, holder);
        reservation.try_grow(units).is_ok().then_some(reservation)
    }

    /// Waits for the least of `units`, or for the whole capacity if that is less, and reserves more if there is plenty. Dropping
    /// the future leaves the queue. The holder's earlier reservations must end without this one.
    pub async fn reserve(
        self: &Arc<Self>,
        holder: &BudgetHolder,
        units: RangeInclusive<usize>,
    ) -> Reservation {
        let (mut reservation, least) =
            (self.empty(AccountId::FIRST, holder), self.units_max.min(*units.start()));
        reservation.add_when_free(least, least..=*units.end()).await;
        reservation
    }

    fn with_ledger(
        name: &'static str,
        ledger: Ledger,
        refusals: RefusalLog,
        remedy: &'static str,
    ) -> Arc<Self> {
        Arc::new(Self { units_max: ledger.class_max(), ledger: Mutex::new(ledger), name, refusals, remedy })
    }

    fn record_refusal(&self, kind: RefusalKind, source: &'static str, reason: &'static str, units: usize) {
        let refusal = Refusal { kind, source, reason, remedy: self.remedy };
        self.refusals
            .record(refusal, &format_args!("{}: {units} needed, at most {}", self.name, self.units_max));
    }

    fn empty(self: &Arc<Self>, account: AccountId, holder: &BudgetHolder) -> Reservation {
        Reservation { budget: Arc::clone(self), account, holder: holder.clone(), units: 0 }
    }

    /// Whether `claim` fits once the evicted holders have closed. It evicts more only if that achieves it.
    fn make_room(&self, ledger: &mut Ledger, claim: Claim) -> bool {
        let evicted = ledger.evict_for(claim);
        for _ in 0..evicted.unwrap_or(0) {
            let reason = "a budget is exhausted, so slow clients are disconnected";
            self.record_refusal(RefusalKind::Eviction, self.name, reason, claim.units);
        }
        evicted.is_some()
    }

    fn lock_ledger(&self) -> MutexGuard<'_, Ledger> {
        self.ledger.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Reservation {
    /// How many units it holds.
    pub fn units(&self) -> usize {
        self.units
    }

    /// Adds `more` units, and waits up to 3 s for them. Unless it is empty, it passes the queue.
    ///
    /// # Errors
    /// [`MemoryError`]; it keeps what it had.
    pub async fn grow(&mut self, more: usize) -> Result<(), MemoryError> {
        self.add_in_time(more..=more).await
    }

    /// As [`grow`](Self::grow), without waiting.
    ///
    /// # Errors
    /// [`MemoryError`]; it keeps what it had.
    pub fn try_grow(&mut self, more: usize) -> Result<(), MemoryError> {
        if more == 0 {
            return Ok(());
        }
        let (claim, mut ledger) = (self.claim(more), self.budget.lock_ledger());
        let is_granted = ledger.would_be_first(claim)
            && (ledger.fits(claim) || (ledger.may_overdraw() && self.budget.make_room(&mut ledger, claim)));
        if !is_granted {
            drop(ledger);
            return Err(self.refuse(more));
        }
        ledger.grant(self.account, &self.holder, more);
        self.units += more;
        Ok(())
    }

    /// Makes it at least `units` without waiting. It grows to a multiple of `step`, so that most calls take no lock.
    ///
    /// # Errors
    /// [`MemoryError`]; it keeps what it had.
    pub fn try_cover(&mut self, units: usize, step: usize) -> Result<(), MemoryError> {
        if units <= self.units {
            return Ok(());
        }
        let rounded = units.checked_next_multiple_of(step).unwrap_or(units).min(self.budget.units_max);
        self.try_grow(rounded.max(units) - self.units)
    }

    /// Releases what it holds beyond `units`.
    pub fn shrink_to(&mut self, units: usize) {
        if units < self.units {
            self.budget.lock_ledger().release(self.account, &self.holder, self.units - units);
            self.units = units;
        }
    }

    /// Moves `units`, or all if it has fewer, to a reservation of their own.
    pub fn split(&mut self, units: usize) -> Self {
        let mut part = self.budget.empty(self.account, &self.holder);
        part.units = units.min(self.units);
        self.units -= part.units;
        part
    }

    /// Takes over the units of `other`, also from another account or holder.
    ///
    /// # Panics
    /// If that is of another budget.
    pub fn merge(&mut self, mut other: Self) {
        assert!(Arc::ptr_eq(&self.budget, &other.budget), "only reservations of one budget are merged");
        let units = std::mem::take(&mut other.units);
        if units > 0 && (self.account, self.holder.id()) != (other.account, other.holder.id()) {
            let mut ledger = self.budget.lock_ledger();
            ledger.release(other.account, &other.holder, units);
            ledger.grant(self.account, &self.holder, units);
        }
        self.units += units;
    }

    /// An owner for `Bytes::from_owner`, which holds the units until the last part of `data` is dropped.
    pub fn attach_to(self, data: impl AsRef<[u8]> + Send + 'static) -> impl AsRef<[u8]> + Send + 'static {
        attach_guard(data, self)
    }

    async fn add_in_time(&mut self, units: RangeInclusive<usize>) -> Result<(), MemoryError> {
        let least = *units.start();
        if self.add_at_once(least, &units) {
            return Ok(());
        }
        let may_fit = self.budget.lock_ledger().may_fit(self.claim(least));
        // Boxed, so that the futures of requests that never wait stay small.
        if may_fit && Box::pin(timeout(WAIT_MAX, self.add_when_free(least, units))).await.is_ok() {
            return Ok(());
        }
        Err(self.refuse(least))
    }

    /// Adds the least of `units`, or more if there is plenty, provided that `needed` are free and nobody comes first.
    fn add_at_once(&mut self, needed: usize, units: &RangeInclusive<usize>) -> bool {
        let (claim, mut ledger) = (self.claim(needed), self.budget.lock_ledger());
        let Some(offer) = ledger.offer(claim) else { return *units.start() == 0 };
        let more = offer.min(*units.end()).max(*units.start());
        ledger.grant(self.account, &self.holder, more);
        self.units += more;
        true
    }

    async fn add_when_free(&mut self, needed: usize, units: RangeInclusive<usize>) {
        if self.add_at_once(needed, &units) {
            return;
        }
        let (claim, budget) = (self.claim(needed), &*self.budget);
        let (position, wake) = budget.lock_ledger().enqueue(claim);
        let _waiter = WaiterGuard(budget, self.account, position);
        let mut next_eviction = Instant::now();
        loop {
            let turn = {
                let mut ledger = budget.lock_ledger();
                let turn = ledger.take_turn(claim, position);
                match turn {
                    Turn::Served => ledger.grant(self.account, &self.holder, *units.start()),
                    // Every release wakes this waiter, and the search visits all holders.
                    Turn::Evict if Instant::now() >= next_eviction => {
                        budget.make_room(&mut ledger, claim);
                        next_eviction = Instant::now() + EVICTION_INTERVAL;
                    }
                    Turn::Evict | Turn::Poll | Turn::Later => {}
                }
                turn
            };
            match turn {
                Turn::Served => break,
                Turn::Evict => {
                    // A release and the time both lead to another look.
                    drop(timeout_at(next_eviction, wake.notified()).await);
                }
                Turn::Poll => drop(timeout(EVICTION_INTERVAL, wake.notified()).await),
                Turn::Later => wake.notified().await,
            }
        }
        self.units += units.start();
    }

    fn claim(&self, units: usize) -> Claim {
        Claim { account: self.account, holder_id: self.holder.id(), units, held: self.units }
    }

    fn refuse(&self, more: usize) -> MemoryError {
        let (bytes, mut ledger) = (self.units.saturating_add(more), self.budget.lock_ledger());
        let (account, is_node_full) = (ledger.count_refusal(self.account), bytes > ledger.request_max());
        drop(ledger);
        self.budget.record_refusal(RefusalKind::Request, account, "a budget is exhausted", bytes);
        MemoryError { account, bytes, bytes_max: self.budget.units_max, is_node_full }
    }
}

impl Drop for Reservation {
    fn drop(&mut self) {
        self.shrink_to(0);
    }
}

impl Drop for WaiterGuard<'_> {
    fn drop(&mut self) {
        self.0.lock_ledger().dequeue(self.1, self.2);
    }
}

/// An owner for `Bytes::from_owner`, which keeps `guard` until the last part of `data` is dropped.
pub fn attach_guard<T: AsRef<[u8]>, G>(data: T, guard: G) -> impl AsRef<[u8]> {
    GuardedData { data, _guard: guard }
}

impl<T: AsRef<[u8]>, G> AsRef<[u8]> for GuardedData<T, G> {
    fn as_ref(&self) -> &[u8] {
        self.data.as_ref()
    }
}
