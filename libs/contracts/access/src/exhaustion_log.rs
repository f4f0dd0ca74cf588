//! Warns that a limit outside a node is reached. A node's own limits use its [`RefusalLog`], which also reaches its metrics.

use common::refusals::{Refusal, RefusalKind, RefusalLog};

/// The warnings about one budget, at most one in 10 s.
#[derive(Debug)]
pub struct ExhaustionLog {
    budget: &'static str,
    capacity: usize,
    refusals: RefusalLog,
}

impl ExhaustionLog {
    /// `budget` is the name in the log.
    pub fn new(budget: &'static str, capacity: usize) -> Self {
        Self { budget, capacity, refusals: RefusalLog::default() }
    }

    /// Logs that the budget is exhausted, with the consequence for clients.
    pub fn warn(&self, consequence: &str) {
        let (reason, remedy) = ("a budget is exhausted", "enlarge it, or lower the load");
        let refusal = Refusal { kind: RefusalKind::Request, source: self.budget, reason, remedy };
        self.refusals.record(refusal, &format_args!("{consequence}; its capacity is {}", self.capacity));
    }
}
