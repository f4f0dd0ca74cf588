//! The stored state of the census, and the rule for when a node begins or continues one. Pure: time is an argument.

use crate::status::empty_copy_counts;
use bincode::de::Decoder;
use bincode::enc::Encoder;
use bincode::error::{DecodeError, EncodeError};
use bincode::{Decode, Encode};
use proto::NodeId;
use std::collections::BTreeSet;

/// The key of the [`CensusRecord`].
pub(crate) const KEY: &str = "nodes/census";

/// Another node continues a census whose node has not saved its progress for this long.
const TAKEOVER_MS: u64 = 30_000;

/// The next census waits this many times as long as the last one took, so no event can keep a large cluster counting.
const REST_FACTOR: u64 = 10;

/// The bounds of the backoff between censuses that find something amiss.
const FOLLOW_UP_MS_MIN: u64 = 1_000;
const FOLLOW_UP_MS_MAX: u64 = 600_000;

/// Above any replication factor. It bounds what a damaged record allocates.
const COPIES_MAX: usize = 16;

/// The value of the census's key. Times are cluster time in ms.
#[derive(Clone, Debug, Default, PartialEq, Eq, Encode, Decode)]
pub(crate) struct CensusRecord {
    /// How many censuses have begun.
    pub(crate) begun: u64,
    pub(crate) last: Option<CensusTally>,
    pub(crate) running: Option<CensusTally>,
    /// How many censuses in a row have found something amiss.
    pub(crate) amiss_streak: u32,
}

/// What a census has counted so far.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct CensusTally {
    pub(crate) node: NodeId,
    /// The placement when it began.
    pub(crate) generation: u64,
    /// The copies that a chunk should have.
    pub(crate) copies_wanted: usize,
    pub(crate) began_ms: u64,
    pub(crate) saved_ms: u64,
    /// The slots below it are counted.
    pub(crate) next_slot: usize,
    /// The chunks by their number of copies; the last figure includes those with more. `copies_wanted` determines the length.
    pub(crate) by_copies: Vec<u64>,
    /// The nodes whose copies were counted in some slot.
    pub(crate) heard: BTreeSet<NodeId>,
    /// Whether a node that is not dead has sent no listing for some slot.
    pub(crate) is_partial: bool,
}

impl Encode for CensusTally {
    fn encode<E: Encoder>(&self, encoder: &mut E) -> Result<(), EncodeError> {
        (self.node, self.generation, self.copies_wanted, self.began_ms, self.saved_ms, self.next_slot)
            .encode(encoder)?;
        self.by_copies.iter().try_for_each(|count| count.encode(encoder))?;
        (&self.heard, self.is_partial).encode(encoder)
    }
}

impl<Context> Decode<Context> for CensusTally {
    fn decode<D: Decoder<Context = Context>>(decoder: &mut D) -> Result<Self, DecodeError> {
        let (node, generation, copies_wanted, began_ms, saved_ms, next_slot) = Decode::decode(decoder)?;
        if copies_wanted > COPIES_MAX {
            return Err(DecodeError::Other("a census wants too many copies"));
        }
        let mut by_copies = empty_copy_counts(copies_wanted);
        for count in &mut by_copies {
            *count = Decode::decode(decoder)?;
        }
        let (heard, is_partial) = Decode::decode(decoder)?;
        Ok(Self {
            node,
            generation,
            copies_wanted,
            began_ms,
            saved_ms,
            next_slot,
            by_copies,
            heard,
            is_partial,
        })
    }
}

bincode::impl_borrow_decode!(CensusTally);

/// What decides whether a node counts now.
pub(crate) struct CensusTrigger {
    pub(crate) node: NodeId,
    pub(crate) now_ms: u64,
    pub(crate) generation: u64,
    pub(crate) interval_ms: u64,
    pub(crate) is_requested: bool,
}

impl CensusRecord {
    /// Whether the node should continue the running census, or else begin one.
    pub(crate) fn is_due(&self, trigger: &CensusTrigger) -> bool {
        // The distance, because a restore may set the cluster's time back.
        let since_ms = |tally: &CensusTally| trigger.now_ms.abs_diff(tally.saved_ms);
        let last = match (&self.running, &self.last) {
            (Some(running), _) => return running.node == trigger.node || since_ms(running) >= TAKEOVER_MS,
            (None, Some(last)) if last.generation >= trigger.generation => last,
            _ => return true,
        };
        let follow_up_ms = (FOLLOW_UP_MS_MIN << self.amiss_streak.min(10)).min(FOLLOW_UP_MS_MAX);
        let wait_ms = match (trigger.is_requested, self.amiss_streak) {
            (true, _) => 0,
            (false, 0) => trigger.interval_ms,
            (false, _) => trigger.interval_ms.min(follow_up_ms),
        };
        // A census that was interrupted for hours has not worked that long.
        let rest_ms = (REST_FACTOR * last.saved_ms.saturating_sub(last.began_ms)).min(trigger.interval_ms);
        since_ms(last) >= wait_ms.max(rest_ms)
    }

    /// Makes the running census the last one.
    pub(crate) fn finish(&mut self) {
        let Some(tally) = self.running.take() else { return };
        let is_amiss = tally.is_partial || tally.by_copies[..tally.copies_wanted].iter().any(|it| *it > 0);
        self.amiss_streak = if is_amiss { self.amiss_streak.saturating_add(1) } else { 0 };
        self.last = Some(tally);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn tally(by_copies: [u64; 4]) -> CensusTally {
        CensusTally {
            node: NodeId(1),
            generation: 5,
            copies_wanted: 3,
            began_ms: 0,
            saved_ms: 100,
            next_slot: 7,
            by_copies: by_copies.into(),
            heard: [NodeId(2)].into(),
            is_partial: false,
        }
    }

    fn is_due(record: &CensusRecord, node: u64, now_ms: u64, generation: u64, is_requested: bool) -> bool {
        record.is_due(&CensusTrigger {
            node: NodeId(node),
            now_ms,
            generation,
            interval_ms: 60_000,
            is_requested,
        })
    }

    /// A request waits for the rest after the last census, a new placement does not, and missing copies are followed up.
    #[test]
    fn a_census_is_due_by_its_cause() {
        let mut record = CensusRecord { running: Some(tally([0, 0, 0, 9])), ..CensusRecord::default() };
        assert!(is_due(&record, 1, 200, 5, false) && !is_due(&record, 2, 200, 6, true));
        assert!(is_due(&record, 2, 100 + TAKEOVER_MS, 5, false));
        record.finish();
        assert!(!is_due(&record, 2, 1_099, 5, true) && is_due(&record, 2, 1_100, 5, true));
        assert!(!is_due(&record, 2, 60_099, 5, false) && is_due(&record, 2, 60_100, 5, false));
        assert!(is_due(&record, 2, 101, 6, false));
        record.running = Some(tally([0, 0, 1, 8]));
        record.finish();
        assert!(!is_due(&record, 2, 2_099, 5, false) && is_due(&record, 2, 2_100, 5, false));
    }

    /// The stored form is stable.
    #[test]
    fn golden_census() {
        let record =
            CensusRecord { begun: 9, last: Some(tally([1, 2, 3, 4])), running: None, amiss_streak: 8 };
        assert_eq!(proto::encode(&record)[1..], [9, 1, 1, 5, 3, 0, 100, 7, 1, 2, 3, 4, 1, 2, 0, 0, 8]);
        let of_five = CensusTally { copies_wanted: 5, by_copies: vec![1, 2, 3, 4, 5, 6], ..tally([0; 4]) };
        let bytes = proto::encode(&of_five);
        assert_eq!(bytes[1..], [1, 5, 5, 0, 100, 7, 1, 2, 3, 4, 5, 6, 1, 2, 0]);
        assert_eq!(proto::decode(&bytes), Ok(of_five));
    }
}
