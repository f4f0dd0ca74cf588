//! The order of one class's waiters: self-clocked fair queueing over lanes.
//!
//! Requests of one account, kind and size (within a factor of two) form a lane, and all lanes advance by the same number of units.
//! So a small request waits for at most one large one of each lane, and a large one for its own size of each. Only the heads of
//! the lanes are ever examined, so the number of waiters adds no more than a logarithm to any step.

use super::claim::{AccountId, BudgetClaim, ClaimKind};
use super::holder::BudgetHolder;
use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use tokio::sync::Notify;
use tokio::time::Instant;

/// A waiter's holder, and the number of its arrival.
pub(super) type Ticket = (u64, u64);

/// The request that has got furthest comes first, and then the oldest.
type LanePosition = (Reverse<usize>, u64, Ticket);

#[derive(Debug, Default)]
pub(super) struct FairQueue {
    waiters: BTreeMap<Ticket, Waiter>,
    /// None is empty.
    lanes: BTreeMap<LaneKey, WaiterLane>,
    /// The sum of the waiters' [`BudgetClaim::held`].
    pinned: usize,
    /// The finish time of the last request that was served in its turn.
    virtual_time: u128,
    arrivals: u64,
}

#[derive(Debug)]
pub(super) struct Waiter {
    pub(super) claim: BudgetClaim,
    pub(super) holder: BudgetHolder,
    /// Notified when it is served, and when it becomes the head of its lane.
    pub(super) wake: Arc<Notify>,
    /// Its holder had more than its share when it arrived. Such waiters have their own lanes, where they block nobody.
    pub(super) is_pipelined: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct LaneKey {
    account: AccountId,
    kind: ClaimKind,
    holds_units: bool,
    has_scanned: bool,
    size_log2: u32,
    pipeline: Option<u64>,
}

#[derive(Debug)]
pub(super) struct WaiterLane {
    positions: BTreeSet<LanePosition>,
    /// The virtual time at which it is the head's turn.
    finish_time: u128,
    /// When the head next looks for holders to evict.
    pub(super) review_at: Instant,
    /// How many reviews have found the head waiting only for later requests.
    pub(super) blocked_reviews: u64,
}

impl FairQueue {
    pub(super) fn pinned(&self) -> usize {
        self.pinned
    }

    pub(super) fn is_empty(&self) -> bool {
        self.waiters.is_empty()
    }

    /// The number of the latest arrival.
    pub(super) fn arrivals(&self) -> u64 {
        self.arrivals
    }

    pub(super) fn get(&self, ticket: Ticket) -> Option<&Waiter> {
        self.waiters.get(&ticket)
    }

    /// The waiter of a holder that has exactly one.
    pub(super) fn only_waiter_of(&self, holder_id: u64) -> Option<(Ticket, BudgetClaim)> {
        let mut waiters = self.waiters.range((holder_id, 0)..=(holder_id, u64::MAX));
        let (ticket, waiter) = waiters.next()?;
        waiters.next().is_none().then_some((*ticket, waiter.claim))
    }

    /// The head of each lane, with its finish time.
    pub(super) fn heads(&self) -> impl Iterator<Item = (u128, Ticket, &Waiter)> {
        self.lanes
            .values()
            .filter_map(|lane| lane.head().map(|head| (lane.finish_time, head, &self.waiters[&head])))
    }

    pub(super) fn lane_headed_by(&mut self, ticket: Ticket) -> Option<&mut WaiterLane> {
        self.lanes.get_mut(&self.waiters.get(&ticket)?.lane_key()).filter(|lane| lane.head() == Some(ticket))
    }

    /// The first claim in the lane of `ticket` that has another holder.
    pub(super) fn next_of_another_holder(&self, ticket: Ticket) -> Option<BudgetClaim> {
        let lane = self.lanes.get(&self.waiters.get(&ticket)?.lane_key())?;
        let (.., other) = lane.positions.iter().find(|(.., other)| other.0 != ticket.0)?;
        Some(self.waiters[other].claim)
    }

    /// That of a request that arrives at an empty lane.
    pub(super) fn finish_time(&self, claim: BudgetClaim) -> u128 {
        self.virtual_time + claim.units as u128
    }

    pub(super) fn advance_to(&mut self, finish_time: u128) {
        self.virtual_time = self.virtual_time.max(finish_time);
    }

    /// Makes a head wait for its turn again, so that smaller requests pass.
    pub(super) fn postpone(&mut self, ticket: Ticket) {
        let finish_time = self.finish_time(self.waiters[&ticket].claim);
        if let Some(lane) = self.lane_headed_by(ticket) {
            lane.finish_time = finish_time;
        }
    }

    pub(super) fn push(&mut self, waiter: Waiter) -> Ticket {
        self.arrivals += 1;
        self.pinned += waiter.claim.held;
        let (ticket, finish_time) = ((waiter.claim.holder_id, self.arrivals), self.finish_time(waiter.claim));
        let new_lane = || WaiterLane {
            positions: BTreeSet::new(),
            finish_time,
            review_at: Instant::now(),
            blocked_reviews: 0,
        };
        self.lanes
            .entry(waiter.lane_key())
            .or_insert_with(new_lane)
            .positions
            .insert(waiter.position(ticket));
        self.waiters.insert(ticket, waiter);
        ticket
    }

    pub(super) fn remove(&mut self, ticket: Ticket) -> Option<Waiter> {
        let waiter = self.waiters.remove(&ticket)?;
        self.pinned -= waiter.claim.held;
        let lane = self.lanes.get_mut(&waiter.lane_key()).expect("each waiter is in its lane");
        let was_head = lane.head() == Some(ticket);
        lane.positions.remove(&waiter.position(ticket));
        match lane.head() {
            None => drop(self.lanes.remove(&waiter.lane_key())),
            Some(head) if was_head => {
                let head = &self.waiters[&head];
                (lane.finish_time, lane.blocked_reviews) = (self.virtual_time + head.claim.units as u128, 0);
                head.wake.notify_one();
            }
            Some(_) => {}
        }
        Some(waiter)
    }
}

impl WaiterLane {
    fn head(&self) -> Option<Ticket> {
        self.positions.first().map(|(.., ticket)| *ticket)
    }
}

impl Waiter {
    fn lane_key(&self) -> LaneKey {
        let BudgetClaim { account, holder_id, kind, units, held, scanned } = self.claim;
        let (size_log2, pipeline) = (units.max(1).ilog2(), self.is_pipelined.then_some(holder_id));
        LaneKey { account, kind, holds_units: held > 0, has_scanned: scanned > 0, size_log2, pipeline }
    }

    fn position(&self, ticket: Ticket) -> LanePosition {
        let progress = if self.claim.kind == ClaimKind::Plain { self.claim.held } else { self.claim.scanned };
        (Reverse(progress), ticket.1, ticket)
    }
}
