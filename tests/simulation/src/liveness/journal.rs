//! The faults and leader changes of a run with their times, for the report of a failure.

use crate::fleet::Fleet;
use crate::trace::Trace;
use proto::GroupId;
use std::cell::{Cell, RefCell};

/// The highest term that a running replica of the data group knows, and its leader if one is known.
pub(super) fn term_and_leader(fleet: &Fleet) -> (u64, Option<u64>) {
    let statuses = fleet.watches().into_values().filter_map(|watch| watch.status(GroupId(1)));
    statuses.map(|status| (status.term, status.leader.map(|node| node.0))).max().unwrap_or_default()
}

pub(super) struct LivenessJournal {
    trace: Trace,
    lines: RefCell<Vec<String>>,
    term_and_leader: Cell<(u64, Option<u64>)>,
}

impl LivenessJournal {
    pub(super) fn new(trace: &Trace) -> Self {
        Self { trace: trace.clone(), lines: RefCell::default(), term_and_leader: Cell::default() }
    }

    /// Also traces and logs the event, which gives the nodes' log lines a time.
    pub(super) fn note(&self, event: &str) {
        let line = format!("{:>16.3} s  {event}", self.trace.now_ns() as f64 / 1e9);
        self.trace.note(format_args!("{event}"));
        tracing::warn!("{line}");
        self.lines.borrow_mut().push(line);
    }

    pub(super) fn observe_leader(&self, fleet: &Fleet) {
        let (term, leader) = term_and_leader(fleet);
        if self.term_and_leader.replace((term, leader)) != (term, leader) {
            self.note(&leader.map_or_else(
                || format!("g1 t{term} has no leader"),
                |node| format!("n{node} leads g1 t{term}"),
            ));
        }
    }

    /// Begins with a line break.
    pub(super) fn text(&self) -> String {
        format!("\n{}", self.lines.borrow().join("\n"))
    }
}
