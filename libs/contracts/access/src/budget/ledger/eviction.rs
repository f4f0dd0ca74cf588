//! What the ledger does for a request that finds no room: it evicts stalled clients, and keeps the request from blocking others.

use super::{AccountLoad, HolderBalance, Ledger};
use crate::budget::claim::{AccountId, BudgetClaim};
use crate::budget::holder::{BudgetHolder, ClientPace};
use crate::budget::queue::Ticket;
use common::sort::SortIndirect;
use std::cmp::Reverse;
use std::time::Duration;
use tokio::time::Instant;

/// How often the head of a lane reviews the holders. Clients stall without any event.
const REVIEW_INTERVAL: Duration = Duration::from_millis(100);

impl Ledger {
    /// If more than that is held, it evicts stalled holders: nobody may come to ask for their units. Returns how many.
    pub(in crate::budget) fn set_capacity(&mut self, capacity: usize) -> usize {
        self.capacity = capacity;
        let (mut excess, mut evicted) = (self.held().saturating_sub(capacity), 0);
        if excess > 0 {
            excess = excess.saturating_sub(self.evicted_balances().map(|(_, balance)| balance.units).sum());
            for (account, balance) in self.eviction_candidates(usize::MAX, Instant::now()) {
                if excess > 0 {
                    excess = excess.saturating_sub(balance.units);
                    evicted += usize::from(self.evict(account, &balance.holder));
                }
            }
        }
        self.serve();
        evicted
    }

    /// For the head of a lane: how many holders it has evicted, and when to call again.
    pub(in crate::budget) fn review(
        &mut self,
        claim: BudgetClaim,
        ticket: Ticket,
    ) -> Option<(usize, Instant)> {
        let (class, now) = (self.class_of(claim), Instant::now());
        let due = self.queues[class].lane_headed_by(ticket)?.review_at;
        if now < due {
            return Some((0, due));
        }
        // Clients are judged as of `due`: if this task ran late, so did those that write to them.
        let evicted = self.evict_for(claim, Some(due)).or_else(|| {
            // No claim evicts its own holder, so a stalled client at the head must be judged for those behind it.
            let queue = &self.queues[class];
            queue.get(ticket).filter(|head| head.holder.pace(due) != ClientPace::Prompt)?;
            self.evict_for(queue.next_of_another_holder(ticket)?, Some(due))
        });
        let evicted = evicted.unwrap_or(0);
        let (mut earlier, mut is_moving) = (self.held, false);
        for (_, balance) in self.balances().filter(|(account, _)| self.accounts[account.0].class == class) {
            earlier[class] -= if balance.since_arrival >= ticket.1 { balance.units } else { 0 };
            is_moving = is_moving || balance.holder.is_reading(due);
        }
        if is_moving {
            self.accounts[claim.account.0].moved_at = Some(now);
        }
        let waits_for_later = self.has_room(claim, &earlier);
        let lane = self.queues[class].lane_headed_by(ticket)?;
        // After a success the next head searches at once, since stalled clients come in crowds.
        lane.review_at = if evicted > 0 { due } else { now + REVIEW_INTERVAL };
        lane.blocked_reviews += u64::from(waits_for_later);
        // Holding others back is useless while earlier holders leave no room. Later holders may need a second reservation to end,
        // so the head gives way to them too, but ever more rarely.
        if !waits_for_later || lane.blocked_reviews.is_power_of_two() {
            self.queues[class].postpone(ticket);
            self.serve();
        }
        Some((evicted, now + REVIEW_INTERVAL))
    }

    /// Evicts holders, the worst first, until `claim` fits once they have closed, and returns how many. `None`, and it evicts
    /// nobody, if that cannot be achieved. Only a claim in the queue has a `review_time`.
    pub(in crate::budget) fn evict_for(
        &mut self,
        claim: BudgetClaim,
        review_time: Option<Instant>,
    ) -> Option<usize> {
        // Waiters count as one, so that a long queue does not make every holder's share look unfair.
        let members = 1 + self.accounts.iter().map(|it| it.balances.len()).sum::<usize>();
        let share = (self.capacity / members).max(self.units_of(claim).saturating_add(claim.units));
        let has_room = |held: &_| match review_time {
            Some(_) => self.has_room_for_waiter(claim, held),
            None => self.has_room(claim, held),
        };
        let without = |load: AccountLoad, account: AccountId, balance: &HolderBalance| match account
            == claim.account
        {
            true => AccountLoad { held: load.held - balance.units, scanned: load.scanned - balance.scanned },
            false => load,
        };
        let (mut held, mut load) = (self.held, self.load_of(claim.account));
        for (account, balance) in self.evicted_balances() {
            held[self.accounts[account.0].class] -= balance.units;
            load = without(load, account, balance);
        }
        let mut victims = Vec::new();
        for (account, balance) in self.eviction_candidates(share, review_time.unwrap_or_else(Instant::now)) {
            let class = self.accounts[account.0].class;
            let frees_units =
                !has_room(&held) && (class == self.class_of(claim) || held[class] > self.guarantee());
            let opens_account = account == claim.account
                && (!self.admits_request(claim, load.held)
                    || (balance.scanned > 0 && !self.admits_scan(claim, load.scanned)));
            if balance.holder.id() != claim.holder_id && (frees_units || opens_account) {
                held[class] -= balance.units;
                load = without(load, account, &balance);
                victims.push((account, balance.holder));
            }
        }
        if !has_room(&held) || !self.admits(claim, load) {
            return None;
        }
        Some(victims.iter().map(|(account, holder)| usize::from(self.evict(*account, holder))).sum())
    }

    /// False if it was evicted already, as for its balance in another account.
    fn evict(&mut self, account: AccountId, holder: &BudgetHolder) -> bool {
        let is_new = !holder.is_evicted();
        self.accounts[account.0].usage.evictions += u64::from(is_new);
        holder.evict();
        is_new
    }

    /// Stalled holders, and then slow ones with more than twice `share`; the largest first.
    fn eviction_candidates(&self, share: usize, time: Instant) -> Vec<(AccountId, HolderBalance)> {
        let mut candidates: Vec<_> = (self.balances().filter(|(_, balance)| !balance.holder.is_evicted()))
            .map(|(account, balance)| (balance.holder.pace(time), account, balance))
            .filter(|(pace, _, balance)| {
                *pace == ClientPace::Stalled || (*pace == ClientPace::Slow && balance.units / 2 > share)
            })
            .collect();
        candidates.sort_indirect_by_key(|(pace, _, balance)| Reverse((*pace, balance.units)));
        candidates.into_iter().map(|(_, account, balance)| (account, balance.clone())).collect()
    }

    fn evicted_balances(&self) -> impl Iterator<Item = (AccountId, &HolderBalance)> {
        self.balances().filter(|(_, balance)| balance.holder.is_evicted())
    }
}
