//! Warns that a node-wide limit is reached, without flooding the log while it stays so.

use std::sync::{Mutex, PoisonError};
use std::time::Duration;
use tokio::time::Instant;

/// The least time between two warnings about one budget.
const INTERVAL: Duration = Duration::from_secs(10);

/// The warnings about one budget.
#[derive(Debug)]
pub struct ExhaustionLog {
    budget: &'static str,
    capacity: usize,
    /// When the last warning was written, and how many were left out since.
    last: Mutex<(Option<Instant>, u64)>,
}

impl ExhaustionLog {
    /// `budget` is the name in the log and in docs/reference/isolation.md.
    pub fn new(budget: &'static str, capacity: usize) -> Self {
        Self { budget, capacity, last: Mutex::default() }
    }

    /// Logs that the budget is exhausted, with the consequence for clients.
    pub fn warn(&self, consequence: &str) {
        if let Some(unsaid) = self.take_turn() {
            tracing::warn!(
                budget = self.budget,
                capacity = self.capacity,
                unsaid,
                "a budget is exhausted: {consequence}"
            );
        }
    }

    /// The number of warnings that were left out, if another is due.
    fn take_turn(&self) -> Option<u64> {
        let (at, unsaid) = &mut *self.last.lock().unwrap_or_else(PoisonError::into_inner);
        if at.is_some_and(|at| at.elapsed() < INTERVAL) {
            *unsaid += 1;
            return None;
        }
        *at = Some(Instant::now());
        Some(std::mem::take(unsaid))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The first warning is written at once, and the next one counts those in between.
    #[tokio::test(start_paused = true)]
    async fn warnings_are_rate_limited() {
        let log = ExhaustionLog::new("test", 1);
        assert_eq!([log.take_turn(), log.take_turn(), log.take_turn()], [Some(0), None, None]);
        tokio::time::advance(INTERVAL).await;
        assert_eq!(log.take_turn(), Some(2));
    }
}
