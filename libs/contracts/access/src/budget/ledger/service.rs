//! Whom the ledger serves next. It grants units to waiters itself, so none of them polls for room.

use super::{Account, CLASSES, FREE_DIVISOR, Ledger};
use crate::budget::claim::{AccountId, BudgetClaim, ClaimKind};
use crate::budget::holder::BudgetHolder;
use crate::budget::queue::{Ticket, Waiter};
use std::sync::Arc;
use tokio::sync::Notify;
use tokio::time::Instant;

impl Ledger {
    /// If `claim` need not queue, the most that it should take beyond its minimum.
    pub(in crate::budget) fn offer(&self, claim: BudgetClaim) -> Option<usize> {
        let is_next = self.fits(claim) && !self.is_pipelined(claim) && self.would_be_first(claim);
        is_next.then(|| match self.first_in_turn(self.class_of(claim)) {
            None => self.free(claim, &self.held) / FREE_DIVISOR,
            Some(_) => 0,
        })
    }

    pub(in crate::budget) fn would_be_first(&self, claim: BudgetClaim) -> bool {
        let class = self.class_of(claim);
        self.is_growth(claim)
            || self
                .first_in_turn(class)
                .is_none_or(|(first, ..)| self.queues[class].finish_time(claim) < first)
    }

    /// Grants a claim that has not queued. It takes a turn all the same, so that it cannot starve those that it passes.
    pub(in crate::budget) fn grant_at_once(&mut self, claim: BudgetClaim, holder: &BudgetHolder) {
        if !self.is_growth(claim) {
            let queue = &mut self.queues[self.accounts[claim.account.0].class];
            queue.advance_to(queue.finish_time(claim));
        }
        self.grant(claim, holder, false);
        // It may have closed its account to a waiter that blocked others.
        self.serve();
    }

    pub(in crate::budget) fn enqueue(
        &mut self,
        claim: BudgetClaim,
        holder: &BudgetHolder,
        wake: &Arc<Notify>,
    ) -> Ticket {
        let waiter = Waiter {
            claim,
            holder: holder.clone(),
            wake: wake.clone(),
            is_pipelined: self.is_pipelined(claim),
        };
        let account = &mut self.accounts[claim.account.0];
        account.usage.waiting += 1;
        let ticket = self.queues[account.class].push(waiter);
        self.serve();
        ticket
    }

    pub(in crate::budget) fn is_waiting(&self, claim: BudgetClaim, ticket: Ticket) -> bool {
        self.queues[self.class_of(claim)].get(ticket).is_some()
    }

    /// False if the waiter has been served.
    pub(in crate::budget) fn cancel(&mut self, claim: BudgetClaim, ticket: Ticket) -> bool {
        let was_waiting = self.dequeue(self.class_of(claim), ticket).is_some();
        if was_waiting {
            self.serve();
        }
        was_waiting
    }

    /// Grants all that can be granted. Each change of the ledger ends with it.
    pub(super) fn serve(&mut self) {
        for class in 0..CLASSES {
            while let Some(waiter) = self.take_next(class) {
                let is_overdraft = !self.has_room(waiter.claim, &self.held);
                self.grant(waiter.claim, &waiter.holder, is_overdraft);
                self.accounts[waiter.claim.account.0].moved_at = Some(Instant::now());
                waiter.wake.notify_one();
            }
        }
    }

    fn take_next(&mut self, class: usize) -> Option<Waiter> {
        if self.queues[class].is_empty() {
            return None;
        }
        // Growth passes the others, which may be waiting for it to end.
        let growth = self
            .admitted_heads(class)
            .filter(|(.., claim)| self.is_growth(*claim) && self.has_room_for_waiter(*claim, &self.held));
        if let Some((_, ticket, _)) = growth.max_by_key(|(.., claim)| claim.held) {
            return self.dequeue(class, ticket);
        }
        if let Some((finish_time, ticket, claim)) = self.first_in_turn(class)
            && self.has_room_for_waiter(claim, &self.held)
        {
            self.queues[class].advance_to(finish_time);
            return self.dequeue(class, ticket);
        }
        let mut accounts = (0..self.accounts.len()).filter(|index| self.accounts[*index].class == class);
        let ticket = accounts.find_map(|index| self.deadlocked_waiter(AccountId(index)))?;
        self.dequeue(class, ticket)
    }

    fn dequeue(&mut self, class: usize, ticket: Ticket) -> Option<Waiter> {
        let waiter = self.queues[class].remove(ticket)?;
        self.accounts[waiter.claim.account.0].usage.waiting -= 1;
        Some(waiter)
    }

    fn first_in_turn(&self, class: usize) -> Option<(u128, Ticket, BudgetClaim)> {
        self.admitted_heads(class).min_by_key(|(finish_time, (_, arrival), _)| (*finish_time, *arrival))
    }

    /// The heads that lack only room. Those that wait for their own account or holder block nobody else.
    fn admitted_heads(&self, class: usize) -> impl Iterator<Item = (u128, Ticket, BudgetClaim)> {
        self.queues[class].heads().filter_map(|(finish_time, ticket, waiter)| {
            let (claim, is_held_back) =
                (waiter.claim, waiter.is_pipelined && self.is_pipelined(waiter.claim));
            (!is_held_back && self.admits(claim, self.load_of(claim.account))).then_some((
                finish_time,
                ticket,
                claim,
            ))
        })
    }

    /// If each holder of an account waits for a further reservation, none will release anything. The largest then gets the room
    /// that the account leaves to others.
    fn deadlocked_waiter(&self, account: AccountId) -> Option<Ticket> {
        let Account { class, balances, scanned, .. } = &self.accounts[account.0];
        let mut largest = None;
        for (holder_id, balance) in balances.iter().rev() {
            let (ticket, claim) = self.queues[*class]
                .only_waiter_of(*holder_id)
                .filter(|(_, claim)| claim.account == account)?;
            if !self.is_pipelined(claim)
                && self.admits_scan(claim, *scanned)
                && self.has_room(claim, &self.held)
            {
                largest = largest.max(Some((balance.units, ticket)));
            }
        }
        largest.map(|(_, ticket)| ticket)
    }

    /// A holder with half of the class adds no reservation, so that pipelines leave room for single requests.
    fn is_pipelined(&self, claim: BudgetClaim) -> bool {
        claim.held == 0
            && claim.kind != ClaimKind::SmallScan
            && self.units_of(claim) >= (self.class_max() / 2).max(1)
    }
}
