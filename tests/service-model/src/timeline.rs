//! The faults of a run at the instants at which the driver injected them. A busy machine injects them later than planned.

use crate::cluster::Fault;
use std::collections::BTreeSet;
use std::time::Duration;

/// See the module.
#[derive(Clone, Debug)]
pub(crate) struct Timeline {
    initial_offsets_ms: Vec<i64>,
    events: Vec<(Duration, Fault)>,
}

impl Timeline {
    pub(crate) fn new(initial_offsets_ms: Vec<i64>) -> Self {
        Self { initial_offsets_ms, events: Vec::new() }
    }

    /// Records a fault. Times do not decrease from call to call.
    pub(crate) fn record(&mut self, at: Duration, fault: Fault) {
        self.events.push((at, fault));
    }

    /// Whether the node was paused during the whole interval.
    pub(crate) fn was_paused(&self, node: usize, from: Duration, until: Duration) -> bool {
        let mut changes = self.events.iter().rev().filter(|(at, fault)| {
            *at <= until && [Fault::Pause { node }, Fault::Resume { node }].contains(fault)
        });
        changes.next().is_some_and(|(at, fault)| *at <= from && *fault == Fault::Pause { node })
    }

    /// Whether a majority of the nodes had a right clock during the whole interval.
    pub(crate) fn had_right_majority(&self, from: Duration, until: Duration) -> bool {
        let mut offsets_ms = self.initial_offsets_ms.clone();
        let mut wrong = BTreeSet::new();
        for &(at, fault) in self.events.iter().take_while(|(at, _)| *at <= until) {
            match fault {
                Fault::SetClock { node, offset_ms } if at < from => offsets_ms[node] = offset_ms,
                Fault::SetClock { node, offset_ms } if offset_ms != 0 => wrong.extend([node]),
                _ => {}
            }
        }
        wrong.extend((0..offsets_ms.len()).filter(|node| offsets_ms[*node] != 0));
        wrong.len() * 2 < offsets_ms.len()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn s(seconds: u64) -> Duration {
        Duration::from_secs(seconds)
    }

    /// An interval counts as paused only if it lies within one pause of that node.
    #[test]
    fn pauses_cover_intervals() {
        let mut timeline = Timeline::new(vec![0; 3]);
        timeline.record(s(2), Fault::Pause { node: 1 });
        timeline.record(s(8), Fault::Resume { node: 1 });
        timeline.record(s(9), Fault::Pause { node: 1 });
        assert!(timeline.was_paused(1, s(3), s(7)) && timeline.was_paused(1, s(10), s(10)));
        assert!(!timeline.was_paused(0, s(3), s(7)));
        assert!(!timeline.was_paused(1, s(1), s(7)) && !timeline.was_paused(1, s(3), s(10)));
    }

    /// A clock that was wrong at any instant of an interval does not count toward its majority.
    #[test]
    fn a_majority_is_right_throughout() {
        let mut timeline = Timeline::new(vec![5, 0, 0]);
        timeline.record(s(10), Fault::SetClock { node: 0, offset_ms: 0 });
        timeline.record(s(20), Fault::SetClock { node: 1, offset_ms: -5 });
        assert!(timeline.had_right_majority(s(0), s(19)) && timeline.had_right_majority(s(11), s(30)));
        assert!(!timeline.had_right_majority(s(9), s(20)));
    }
}
