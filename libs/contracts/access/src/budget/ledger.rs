//! Who holds and who awaits the units of a budget, and the rules for whom to serve and whom to evict. Nothing here waits.
//!
//! Units belong to an account, and accounts to a class. Each class has a guaranteed part, so readers cannot crowd out writers.
//! An account that holds most of what its class may take admits no further requests, so one service cannot crowd out the others.

use super::holder::{BudgetHolder, ClientPace};
use common::sort::SortIndirect;
use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::sync::Arc;
use tokio::sync::Notify;
use tokio::time::Instant;

const CLASSES: usize = 3;

/// Each class is guaranteed this fraction of the capacity.
const GUARANTEE_DIVISOR: usize = 8;

/// Beyond its minimum, a request gets at most this fraction of the free units.
const FREE_DIVISOR: usize = 16;

/// Evicted holders may still hold this fraction of the capacity when their units are given away.
const OVERDRAFT_DIVISOR: usize = 8;

/// What a class may hold for a large request, however far the capacity has shrunk: the largest stored item must stay readable.
const LARGE_REQUEST_BYTES: usize = 48 << 20;

/// So many growing waiters of an account look for holders to evict. Each search visits all holders, and they are holders too.
const EVICTING_WAITERS_MAX: usize = 4;

/// What memory is for. Each class has its own queue, and an eighth of the budget that the others cannot take.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum MemoryClass {
    /// Queries, read-ahead and unsent responses.
    Read,
    /// Uploads, pushes and the work that stores them.
    Write,
    /// The request bodies of the store's own API.
    Keys,
}

/// What one account holds now, and what has happened to it since the node started.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct AccountUsage {
    /// The service and the purpose, such as `kafka responses`.
    pub name: &'static str,
    /// Reserved bytes.
    pub held: usize,
    /// Requests in the queue.
    pub waiting: usize,
    /// Reservations that were refused.
    pub refusals: u64,
    /// Connections that were closed to take their memory back.
    pub evictions: u64,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct AccountId(usize);

/// A holder's request for more units.
#[derive(Clone, Copy, Debug)]
pub(super) struct Claim {
    pub(super) account: AccountId,
    pub(super) holder_id: u64,
    pub(super) units: usize,
    /// What the reservation holds already, and keeps while it waits.
    pub(super) held: usize,
}

/// The virtual time at which a request would be complete, or 0 for growth, and its arrival.
pub(super) type QueuePosition = (u128, u64);

/// What a waiter does next.
#[derive(Clone, Copy)]
pub(super) enum Turn {
    Served,
    /// It looks for holders to evict.
    Evict,
    /// It looks for room again soon.
    Poll,
    Later,
}

#[derive(Debug, Default)]
pub(super) struct Ledger {
    capacity: usize,
    has_classes: bool,
    /// The least of [`request_max`](Self::request_max).
    large_request_units: usize,
    accounts: Vec<Account>,
    /// By class: the sum over its accounts.
    held: [usize; CLASSES],
    /// By class: the maximum of `held` since it was last taken.
    peaks: [usize; CLASSES],
    queues: [ClassQueue; CLASSES],
    arrivals: u64,
}

#[derive(Debug, Default)]
struct ClassQueue {
    /// The sum over the class's accounts.
    waiting: usize,
    /// The sum of the waiters' [`Claim::held`].
    pinned: usize,
    /// How many units each waiter would have got so far if all were served at once, at equal rates.
    virtual_time: u128,
}

#[derive(Debug, Default)]
struct Account {
    class: usize,
    usage: AccountUsage,
    /// By id, with their units; none has 0.
    holders: BTreeMap<u64, (BudgetHolder, usize)>,
    waiters: BTreeMap<QueuePosition, Waiter>,
}

#[derive(Debug)]
struct Waiter {
    claim: Claim,
    wake: Arc<Notify>,
}

impl AccountId {
    pub(super) const FIRST: Self = Self(0);
}

impl Claim {
    /// Whether it adds to a reservation that cannot end without it.
    fn is_growth(self) -> bool {
        self.held > 0
    }

    fn total(self) -> usize {
        self.held.saturating_add(self.units)
    }
}

impl Ledger {
    pub(super) fn with_classes(capacity: usize) -> Self {
        let ledger = Self { capacity, has_classes: true, ..Self::default() };
        Self { large_request_units: ledger.class_max().min(LARGE_REQUEST_BYTES), ..ledger }
    }

    /// [`AccountId::FIRST`] may take all of it.
    pub(super) fn with_one_account(name: &'static str, capacity: usize) -> Self {
        let mut ledger = Self { capacity, ..Self::default() };
        ledger.open_account(name, MemoryClass::Read);
        ledger
    }

    pub(super) fn open_account(&mut self, name: &'static str, class: MemoryClass) -> AccountId {
        let class = class as usize;
        let open = self.accounts.iter().position(|it| it.class == class && it.usage.name == name);
        AccountId(open.unwrap_or_else(|| {
            let usage = AccountUsage { name, ..AccountUsage::default() };
            self.accounts.push(Account { class, usage, ..Account::default() });
            self.accounts.len() - 1
        }))
    }

    pub(super) fn capacity(&self) -> usize {
        self.capacity
    }

    /// If more than that is held, it evicts stalled holders: nobody may come to ask for their units.
    pub(super) fn set_capacity(&mut self, capacity: usize) {
        self.capacity = capacity;
        let mut excess = self.held().saturating_sub(capacity);
        if excess > 0 {
            excess = excess.saturating_sub(self.evicted_units().map(|(_, units)| units).sum());
            for (account, units, holder) in self.eviction_candidates(usize::MAX) {
                if excess > 0 {
                    excess = excess.saturating_sub(units);
                    self.evict(account, &holder);
                }
            }
        }
        self.wake_first_waiters();
    }

    /// The most that one class may hold.
    pub(super) fn class_max(&self) -> usize {
        self.capacity - (CLASSES - 1) * self.guarantee()
    }

    /// The most that one reservation can get at the present capacity.
    pub(super) fn request_max(&self) -> usize {
        self.class_max().max(self.large_request_units)
    }

    pub(super) fn held(&self) -> usize {
        self.held.iter().sum()
    }

    pub(super) fn take_peak(&mut self, class: MemoryClass) -> usize {
        std::mem::replace(&mut self.peaks[class as usize], self.held[class as usize])
    }

    pub(super) fn usage_of(&self, account: AccountId) -> &AccountUsage {
        &self.accounts[account.0].usage
    }

    pub(super) fn usage(&self) -> impl Iterator<Item = &AccountUsage> {
        self.accounts.iter().map(|account| &account.usage)
    }

    /// Returns the account's name.
    pub(super) fn count_refusal(&mut self, account: AccountId) -> &'static str {
        let usage = &mut self.accounts[account.0].usage;
        usage.refusals += 1;
        usage.name
    }

    pub(super) fn grant(&mut self, account: AccountId, holder: &BudgetHolder, units: usize) {
        if units > 0 {
            let Account { class, usage, holders, .. } = &mut self.accounts[account.0];
            usage.held += units;
            holders.entry(holder.id()).or_insert_with(|| (holder.clone(), 0)).1 += units;
            self.held[*class] += units;
            self.peaks[*class] = self.peaks[*class].max(self.held[*class]);
            self.wake_first_waiters();
        }
    }

    pub(super) fn release(&mut self, account: AccountId, holder: &BudgetHolder, units: usize) {
        let Account { class, usage, holders, .. } = &mut self.accounts[account.0];
        usage.held -= units;
        self.held[*class] -= units;
        match holders.get_mut(&holder.id()) {
            Some((_, held)) if *held > units => *held -= units,
            _ => drop(holders.remove(&holder.id())),
        }
        self.wake_first_waiters();
    }

    pub(super) fn fits(&self, claim: Claim) -> bool {
        claim.units <= self.free(claim, &self.held) && self.admits(claim, self.usage_of(claim.account).held)
    }

    /// Whether waiting can help `claim`. It cannot if the rest belongs to others that wait to grow: one of them must give up.
    /// Nor may they hold half of the class together, or they would share each release, and none would get enough to end.
    pub(super) fn may_fit(&self, claim: Claim) -> bool {
        let pinned = if claim.is_growth() { self.queues[self.class_of(claim)].pinned } else { 0 };
        let is_gridlock = pinned > 0 && pinned + claim.held > self.class_max() / 2;
        !is_gridlock && claim.total().saturating_add(pinned) <= self.class_max() + self.allowance(claim)
    }

    pub(super) fn may_overdraw(&self) -> bool {
        self.held() <= self.capacity.saturating_add(self.capacity / OVERDRAFT_DIVISOR)
    }

    /// If `claim` need not queue, the most that it should take beyond its minimum.
    pub(super) fn offer(&self, claim: Claim) -> Option<usize> {
        let is_next =
            claim.is_growth() || (self.first_of_class(claim).is_none() && self.is_within_share(claim));
        (is_next && self.fits(claim)).then(|| self.free(claim, &self.held) / FREE_DIVISOR)
    }

    pub(super) fn would_be_first(&self, claim: Claim) -> bool {
        claim.is_growth()
            || self.first_of_class(claim).is_none_or(|(first, _)| self.finish_time(claim) < first)
    }

    pub(super) fn enqueue(&mut self, claim: Claim) -> (QueuePosition, Arc<Notify>) {
        self.arrivals += 1;
        let (position, wake) = ((self.finish_time(claim), self.arrivals), Arc::new(Notify::new()));
        let account = &mut self.accounts[claim.account.0];
        account.waiters.insert(position, Waiter { claim, wake: wake.clone() });
        account.usage.waiting += 1;
        self.queues[account.class].waiting += 1;
        self.queues[account.class].pinned += claim.held;
        (position, wake)
    }

    pub(super) fn dequeue(&mut self, account: AccountId, position: QueuePosition) {
        let account = &mut self.accounts[account.0];
        let waiter = account.waiters.remove(&position).expect("a waiter leaves the queue once");
        account.usage.waiting -= 1;
        self.queues[account.class].waiting -= 1;
        self.queues[account.class].pinned -= waiter.claim.held;
        self.wake_first_waiters();
    }

    pub(super) fn take_turn(&mut self, claim: Claim, position: QueuePosition) -> Turn {
        if self.fits(claim) && (claim.is_growth() || self.first_of_class(claim) == Some(position)) {
            let queue = &mut self.queues[self.accounts[claim.account.0].class];
            queue.virtual_time += (claim.units / queue.waiting).max(1) as u128;
            return Turn::Served;
        }
        let account = &self.accounts[claim.account.0];
        // Growth never waits behind other growth, which may need the same units back.
        if claim.is_growth() {
            let is_early = account.waiters.keys().take(EVICTING_WAITERS_MAX).any(|early| *early == position);
            return if is_early { Turn::Evict } else { Turn::Poll };
        }
        let is_first = self.first_of_account(account).is_some_and(|(first, _)| *first == position);
        if is_first { Turn::Evict } else { Turn::Later }
    }

    /// Evicts holders, the worst first, until `claim` fits once they have closed, and returns how many. `None`, and it evicts
    /// nobody, if that cannot be achieved.
    pub(super) fn evict_for(&mut self, claim: Claim) -> Option<usize> {
        let members: usize = self.accounts.iter().map(|it| it.holders.len() + it.waiters.len()).sum();
        let share = (self.capacity / members.max(1)).max(self.units_of(claim).saturating_add(claim.units));
        let (mut held, mut of_account) = (self.held, self.usage_of(claim.account).held);
        for (account, units) in self.evicted_units() {
            held[self.accounts[account.0].class] -= units;
            of_account -= if account == claim.account { units } else { 0 };
        }
        let mut victims = Vec::new();
        for (account, units, holder) in self.eviction_candidates(share) {
            let class = self.accounts[account.0].class;
            let frees_units = claim.units > self.free(claim, &held)
                && (class == self.class_of(claim) || held[class] > self.guarantee());
            let opens_account = account == claim.account && !self.admits(claim, of_account);
            if holder.id() != claim.holder_id && (frees_units || opens_account) {
                held[class] -= units;
                of_account -= if account == claim.account { units } else { 0 };
                victims.push((account, holder));
            }
        }
        (claim.units <= self.free(claim, &held) && self.admits(claim, of_account)).then(|| {
            victims.iter().for_each(|(account, holder)| self.evict(*account, holder));
            victims.len()
        })
    }

    fn evict(&mut self, account: AccountId, holder: &BudgetHolder) {
        self.accounts[account.0].usage.evictions += u64::from(!holder.is_evicted());
        holder.evict();
    }

    /// Stalled holders, and then slow ones with more than twice `share`; the largest first.
    fn eviction_candidates(&self, share: usize) -> Vec<(AccountId, usize, BudgetHolder)> {
        let now = Instant::now();
        let mut candidates: Vec<_> = (self.holdings().filter(|(.., holder)| !holder.is_evicted()))
            .map(|holding| (holding.2.pace(now), holding))
            .filter(|(pace, (_, units, _))| {
                *pace == ClientPace::Stalled || (*pace == ClientPace::Slow && units / 2 > share)
            })
            .collect();
        candidates.sort_indirect_by_key(|(pace, (_, units, _))| Reverse((*pace, *units)));
        candidates.into_iter().map(|(_, (account, units, holder))| (account, units, holder.clone())).collect()
    }

    fn evicted_units(&self) -> impl Iterator<Item = (AccountId, usize)> {
        self.holdings().filter(|(.., holder)| holder.is_evicted()).map(|(account, units, _)| (account, units))
    }

    pub(super) fn holdings(&self) -> impl Iterator<Item = (AccountId, usize, &BudgetHolder)> {
        self.accounts.iter().enumerate().flat_map(|(index, account)| {
            account.holders.values().map(move |(holder, units)| (AccountId(index), *units, holder))
        })
    }

    fn guarantee(&self) -> usize {
        if self.has_classes { self.capacity / GUARANTEE_DIVISOR } else { 0 }
    }

    /// By how much `claim` may exceed a capacity that has shrunk. Only a request that needs most of its class may.
    fn allowance(&self, claim: Claim) -> usize {
        let is_large = claim.total() > self.class_max() / 4 * 3;
        if is_large { self.request_max() - self.class_max() } else { 0 }
    }

    /// What the class of `claim` could add to `held`. Its guarantee holds even after the capacity has shrunk.
    fn free(&self, claim: Claim, held: &[usize; CLASSES]) -> usize {
        let (own, guarantee) = (held[self.class_of(claim)], self.guarantee());
        let others = held.iter().map(|held| guarantee.max(*held)).sum::<usize>() - guarantee.max(own);
        (self.capacity + self.allowance(claim)).saturating_sub(others).max(guarantee).saturating_sub(own)
    }

    /// Whether an account that holds `of_account` leaves enough for the others to take `claim`.
    fn admits(&self, claim: Claim, of_account: usize) -> bool {
        !self.has_classes || claim.is_growth() || of_account <= self.class_max() / 3 * 2
    }

    /// A holder adds a reservation only while as much as it has stays free, so that pipelines leave room for single requests.
    fn is_within_share(&self, claim: Claim) -> bool {
        let held = self.units_of(claim);
        claim.is_growth() || held == 0 || held.saturating_add(claim.units) <= self.free(claim, &self.held)
    }

    fn class_of(&self, claim: Claim) -> usize {
        self.accounts[claim.account.0].class
    }

    fn units_of(&self, claim: Claim) -> usize {
        self.accounts[claim.account.0].holders.get(&claim.holder_id).map_or(0, |(_, units)| *units)
    }

    fn finish_time(&self, claim: Claim) -> u128 {
        let now = self.queues[self.class_of(claim)].virtual_time;
        if claim.is_growth() { 0 } else { now + self.units_of(claim) as u128 + claim.units as u128 }
    }

    /// A waiter that waits for its own reservations to end blocks nobody.
    fn first_of_account<'a>(&self, account: &'a Account) -> Option<(&'a QueuePosition, &'a Waiter)> {
        account.waiters.iter().find(|(_, waiter)| self.is_within_share(waiter.claim))
    }

    /// The waiter that the class of `claim` serves next. The waiters of a full account block no other account.
    fn first_of_class(&self, claim: Claim) -> Option<QueuePosition> {
        let class = Some(self.class_of(claim)).filter(|class| self.queues[*class].waiting > 0)?;
        let firsts = self.accounts.iter().filter(|account| account.class == class).filter_map(|account| {
            self.first_of_account(account).filter(|(_, waiter)| self.admits(waiter.claim, account.usage.held))
        });
        firsts.map(|(position, _)| *position).min()
    }

    fn wake_first_waiters(&self) {
        if self.queues.iter().any(|queue| queue.waiting > 0) {
            let firsts = self.accounts.iter().filter_map(|account| self.first_of_account(account));
            firsts.for_each(|(_, waiter)| waiter.wake.notify_one());
        }
    }
}
