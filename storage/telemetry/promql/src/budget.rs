//! Bounds the memory of an evaluation, and stops it when nobody waits for its result.

use crate::error::QueryError;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};

/// The most values, of 8 bytes each, that an evaluation holds at once. Labels count by their size.
const VALUES_MAX: usize = 30_000_000;

/// Cancels an evaluation when it is dropped: at the query's deadline, or when the caller disconnects.
#[derive(Default)]
pub(crate) struct CancelGuard(Arc<AtomicBool>);

impl CancelGuard {
    pub(crate) fn new_budget(&self) -> EvaluationBudget {
        EvaluationBudget { is_cancelled: Arc::clone(&self.0), held: AtomicUsize::new(0) }
    }
}

impl Drop for CancelGuard {
    fn drop(&mut self) {
        self.0.store(true, Ordering::Relaxed);
    }
}

/// What one evaluation has used.
pub(crate) struct EvaluationBudget {
    is_cancelled: Arc<AtomicBool>,
    held: AtomicUsize,
}

impl EvaluationBudget {
    /// Cheap enough to call at every step.
    pub(crate) fn check_cancelled(&self) -> Result<(), QueryError> {
        if self.is_cancelled.load(Ordering::Relaxed) { Err(QueryError::Timeout) } else { Ok(()) }
    }

    /// Accounts for `values` more, before they are allocated.
    pub(crate) fn reserve(&self, values: usize) -> Result<(), QueryError> {
        let values = values.min(VALUES_MAX + 1);
        if self.held.fetch_add(values, Ordering::Relaxed) + values > VALUES_MAX {
            return Err(QueryError::Execution(format!(
                "the query would hold more than {VALUES_MAX} values: select fewer series, or use a larger step"
            )));
        }
        self.check_cancelled()
    }

    /// Accounts for an operand's values that are freed before the operation ends.
    pub(crate) fn release(&self, values: usize) {
        self.held.fetch_sub(values.min(self.held.load(Ordering::Relaxed)), Ordering::Relaxed);
    }

    /// Runs `compute`, and afterwards accounts only for the `size` of its result: its operands are freed by then.
    pub(crate) fn retain_result<T>(
        &self,
        compute: impl FnOnce() -> Result<T, QueryError>,
        size: impl FnOnce(&T) -> usize,
    ) -> Result<T, QueryError> {
        let before = self.held.load(Ordering::Relaxed);
        let result = compute()?;
        self.held.store(before, Ordering::Relaxed);
        self.reserve(size(&result))?;
        Ok(result)
    }
}
