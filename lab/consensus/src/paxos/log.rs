//! A Paxos node's slots and state machine, all of which survive a crash. Slots fill in any order, and apply in order.

use super::message::{AppliedState, LogSuffix, SlotEntry, SlotMap, name_values};
use crate::storyboard::{entry_cell, log_cells};
use crate::tally::RunStatistics;
use common::btree::CollectBTree;
use lab_timeline::Cell;

#[derive(Debug, Default)]
pub(super) struct PaxosLog {
    snapshot: AppliedState,
    /// Only slots after the snapshot.
    pub(super) slots: SlotMap,
    pub(super) applied: AppliedState,
}

impl PaxosLog {
    pub(super) fn last_slot(&self) -> u64 {
        self.slots.keys().next_back().copied().unwrap_or(self.snapshot.slot)
    }

    pub(super) fn is_chosen(&self, slot: u64) -> bool {
        slot <= self.applied.slot || self.slots.get(&slot).is_some_and(|entry| entry.is_chosen)
    }

    pub(super) fn suffix(&self, first_slot: u64) -> LogSuffix {
        LogSuffix {
            snapshot: (first_slot <= self.snapshot.slot).then(|| self.snapshot.clone()),
            slots: self.slots.range(first_slot..).map(|(slot, entry)| (*slot, *entry)).collect_map(),
        }
    }

    /// Stores entries, except over chosen ones, and applies what it can.
    ///
    /// Returns what else came of it, as the end of a sentence.
    pub(super) fn store(&mut self, entries: &SlotMap, tally: &mut RunStatistics) -> String {
        let mut overwritten = SlotMap::new();
        for (&slot, &entry) in entries {
            if !self.is_chosen(slot) {
                let old = self.slots.insert(slot, entry).filter(|old| old.value != entry.value);
                overwritten.extend(old.map(|old| (slot, old)));
            }
        }
        tally.overwritten += overwritten.len() as u64;
        let mut remarks = String::new();
        if !overwritten.is_empty() {
            remarks += &format!("; it gives up {}, which was never chosen", name_values(&overwritten));
        }
        if self.apply_chosen() {
            tally.compactions += 1;
            remarks += &format!("; it replaces the slots up to {} with a snapshot", self.snapshot.slot);
        }
        let next = self.applied.slot + 1;
        if entries.iter().any(|(&slot, entry)| entry.is_chosen && slot > next) {
            remarks += &format!("; it cannot apply anything until slot {next} is chosen too");
        } else if let Some(hole) = (next..self.last_slot()).find(|slot| !self.slots.contains_key(slot)) {
            remarks += &format!("; slot {hole} stays a hole, which Raft would not allow");
        }
        remarks
    }

    /// Returns whether the snapshot was ahead of this log.
    pub(super) fn install(&mut self, snapshot: &AppliedState, tally: &mut RunStatistics) -> bool {
        let is_ahead = snapshot.slot > self.applied.slot;
        if is_ahead {
            tally.snapshots += 1;
            self.applied = snapshot.clone();
            self.compact();
            tally.compactions += u64::from(self.apply_chosen());
        }
        is_ahead
    }

    /// Returns whether it took a snapshot.
    fn apply_chosen(&mut self) -> bool {
        let mut is_large = false;
        while let Some(SlotEntry { value, is_chosen: true, .. }) = self.slots.get(&(self.applied.slot + 1)) {
            self.applied.slot += 1;
            self.applied.letters.extend(value.map(|write| write.letter));
            is_large |= value.is_some_and(|write| write.is_large);
        }
        if is_large {
            self.compact();
        }
        is_large
    }

    fn compact(&mut self) {
        self.snapshot = self.applied.clone();
        self.slots = self.slots.split_off(&(self.snapshot.slot + 1));
    }

    pub(super) fn cells(&self) -> Vec<Cell> {
        let cell = |slot: u64| match self.slots.get(&slot) {
            Some(entry) => {
                let value = entry.value.map_or_else(|| "nop".to_owned(), |write| write.letter.to_string());
                entry_cell(format!("{slot}:{value}"), entry.ballot.round, entry.is_chosen)
            }
            None => entry_cell(format!("{slot}:?"), 0, false),
        };
        log_cells(self.snapshot.slot, (self.snapshot.slot + 1..=self.last_slot()).map(cell).collect())
    }
}
