//! The number of lines that a task may skip, over all its files and for any reason.

use std::cell::Cell;

#[derive(Debug)]
pub(crate) struct LineSkipBudget {
    max: u64,
    left: Cell<u64>,
}

impl LineSkipBudget {
    pub(crate) fn new(max: u64) -> Self {
        Self { max, left: Cell::new(max) }
    }

    /// Whether any line may be skipped.
    pub(crate) fn allows_skips(&self) -> bool {
        self.max > 0
    }

    /// Counts one skipped line; returns false if the budget is exhausted.
    pub(crate) fn try_skip(&self) -> bool {
        let left = self.left.get().checked_sub(1);
        self.left.set(left.unwrap_or_default());
        left.is_some()
    }
}
