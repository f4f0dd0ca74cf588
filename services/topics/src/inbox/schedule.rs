//! When this node next looks at each inbox. An inbox has one delivery at a time, and is never forgotten while it may hold an
//! entry. The schedule has no clock of its own.

use std::collections::{BTreeMap, BTreeSet};
use tokio::time::Instant;

/// The inbox of one partition.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct InboxId {
    pub(super) topic: String,
    pub(super) partition: u32,
}

#[derive(Debug, Default)]
pub(super) struct InboxSchedule {
    due: BTreeMap<InboxId, Instant>,
    /// The inboxes of `due` that are not running, by time.
    queue: BTreeSet<(Instant, InboxId)>,
    running: BTreeSet<InboxId>,
}

impl InboxSchedule {
    /// Makes the inbox due at `at`, unless it is due earlier.
    pub(super) fn advance(&mut self, inbox: InboxId, at: Instant) {
        let at = self.due.get(&inbox).map_or(at, |due| at.min(*due));
        self.set_due(inbox, at);
    }

    /// Moves a scheduled inbox to `at`.
    pub(super) fn postpone(&mut self, inbox: InboxId, at: Instant) {
        if self.due.contains_key(&inbox) {
            self.set_due(inbox, at);
        }
    }

    pub(super) fn next_due(&self) -> Option<Instant> {
        self.queue.first().map(|(at, _)| *at)
    }

    /// Takes the inbox that has been due longest. It runs until [`finish`](Self::finish).
    pub(super) fn start_due(&mut self, now: Instant) -> Option<InboxId> {
        self.next_due().filter(|at| *at <= now)?;
        let (_, inbox) = self.queue.pop_first()?;
        self.due.remove(&inbox);
        self.running.insert(inbox.clone());
        Some(inbox)
    }

    /// Ends a delivery. The inbox is due `again`, or else when a change during the delivery asked for.
    pub(super) fn finish(&mut self, inbox: InboxId, again: Option<Instant>) {
        self.running.remove(&inbox);
        if let Some(at) = again.or_else(|| self.due.get(&inbox).copied()) {
            self.set_due(inbox, at);
        }
    }

    fn set_due(&mut self, inbox: InboxId, at: Instant) {
        if let Some(earlier) = self.due.insert(inbox.clone(), at) {
            self.queue.remove(&(earlier, inbox.clone()));
        }
        if !self.running.contains(&inbox) {
            self.queue.insert((at, inbox));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::time::Duration;

    fn inbox(partition: u32) -> InboxId {
        InboxId { topic: "t".to_owned(), partition }
    }

    /// An entry that arrives during a delivery causes another delivery, after the first has finished.
    #[test]
    fn a_change_during_a_delivery_is_not_lost() {
        let (mut schedule, now) = (InboxSchedule::default(), Instant::now());
        schedule.advance(inbox(0), now);
        assert_eq!(schedule.start_due(now), Some(inbox(0)));
        schedule.advance(inbox(0), now);
        assert_eq!((schedule.next_due(), schedule.start_due(now)), (None, None));
        schedule.finish(inbox(0), None);
        assert_eq!(schedule.start_due(now), Some(inbox(0)));
        schedule.finish(inbox(0), None);
        assert_eq!(schedule.next_due(), None);
    }

    /// New entries never delay an inbox; only another node's progress does.
    #[test]
    fn only_progress_postpones() {
        let (mut schedule, now) = (InboxSchedule::default(), Instant::now());
        let after = |seconds| now + Duration::from_secs(seconds);
        schedule.advance(inbox(0), after(2));
        schedule.advance(inbox(0), after(3));
        schedule.postpone(inbox(1), after(1));
        assert_eq!(schedule.next_due(), Some(after(2)));
        schedule.postpone(inbox(0), after(4));
        assert_eq!((schedule.start_due(after(3)), schedule.start_due(after(4))), (None, Some(inbox(0))));
    }
}
