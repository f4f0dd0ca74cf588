//! What a proposer remembers of its ballot, and the rule that makes Paxos safe: which values it may propose.

use super::log::PaxosLog;
use super::message::{Ballot, SlotEntry, SlotMap};
use common::btree::CollectBTree;
use std::collections::{BTreeMap, BTreeSet};

/// A node's part as proposer; a crash makes it a follower.
#[derive(Debug, Default)]
pub(super) enum ProposerState {
    /// Only acceptor and learner.
    #[default]
    Follower,
    /// In phase 1, with what each node that has promised had accepted.
    Candidate(BTreeMap<usize, SlotMap>),
    /// In phase 2, with the nodes that have accepted each open slot.
    Leader(BTreeMap<u64, BTreeSet<usize>>),
}

/// What a new leader must propose for the slots that it does not know to be chosen, given a majority's promises.
///
/// A chosen value was accepted by a majority, so one of the promises reports it, and none reports another value with a
/// higher ballot. A slot that no promise reports is free, and gets a no-op so that later slots can be applied.
pub(super) fn recover_slots(log: &PaxosLog, promises: &BTreeMap<usize, SlotMap>, ballot: Ballot) -> SlotMap {
    let reported = promises.values().filter_map(|slots| slots.keys().next_back().copied());
    let last_slot = reported.fold(log.last_slot(), u64::max);
    let open = (log.applied.slot + 1..=last_slot).filter(|&slot| !log.is_chosen(slot));
    let proposal = |slot: u64| {
        let entries = promises.values().filter_map(|slots| slots.get(&slot));
        let value = entries.max_by_key(|entry| (entry.is_chosen, entry.ballot)).and_then(|entry| entry.value);
        (slot, SlotEntry { ballot, value, is_chosen: false })
    };
    open.map(proposal).collect_map()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::runner::ClientWrite;

    #[test]
    fn the_highest_ballot_wins_and_holes_get_no_ops() {
        let entry = |round, letter| SlotEntry {
            ballot: Ballot { round, node: 0 },
            value: Some(ClientWrite { letter, is_large: false }),
            is_chosen: false,
        };
        let promises = [
            (0, SlotMap::from([(1, entry(2, 'b'))])),
            (1, SlotMap::from([(1, entry(1, 'a')), (3, entry(1, 'c'))])),
        ];
        let slots = recover_slots(&PaxosLog::default(), &promises.into(), Ballot { round: 3, node: 1 });
        let letters = slots.values().map(|entry| entry.value.map(|write| write.letter));
        assert_eq!(Vec::from_iter(letters), [Some('b'), None, Some('c')]);
    }
}
