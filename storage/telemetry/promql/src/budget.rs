//! Bounds the memory of an evaluation, and stops it when nobody waits for its result.

use crate::error::QueryError;
use parking_lot::Mutex;
use service_series::{MemoryCharge, MemoryMeter};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

/// An evaluation counts in values. Labels count by their size.
const VALUE_BYTES: usize = size_of::<f64>();

/// Cancels an evaluation when it is dropped: at the query's deadline, or when the caller disconnects.
#[derive(Default)]
pub(crate) struct CancelGuard(Arc<AtomicBool>);

impl CancelGuard {
    pub(crate) fn new_budget(&self, meter: &MemoryMeter) -> EvaluationBudget {
        EvaluationBudget {
            is_cancelled: Arc::clone(&self.0),
            meter: meter.clone(),
            held: Mutex::new(meter.empty()),
        }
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
    meter: MemoryMeter,
    held: Mutex<MemoryCharge>,
}

impl EvaluationBudget {
    /// A budget of the same query, for values with a lifetime of their own.
    pub(crate) fn fork(&self) -> Self {
        Self {
            is_cancelled: Arc::clone(&self.is_cancelled),
            meter: self.meter.clone(),
            held: Mutex::new(self.meter.empty()),
        }
    }

    /// Takes over the values of a fork.
    pub(crate) fn adopt(&self, fork: &Self) -> Result<(), QueryError> {
        let values = fork.held_values();
        fork.release(values);
        self.reserve(values)
    }

    /// Accounts for working memory, until the result is dropped.
    pub(crate) fn charge_bytes(&self, bytes: usize) -> Result<MemoryCharge, QueryError> {
        Ok(self.meter.charge(bytes)?)
    }

    fn held_values(&self) -> usize {
        self.held.lock().bytes() / VALUE_BYTES
    }

    /// Cheap enough to call at every step.
    pub(crate) fn check_cancelled(&self) -> Result<(), QueryError> {
        if self.is_cancelled.load(Ordering::Relaxed) { Err(QueryError::Timeout) } else { Ok(()) }
    }

    /// Accounts for `values` more, before they are allocated.
    pub(crate) fn reserve(&self, values: usize) -> Result<(), QueryError> {
        self.held.lock().add(values.saturating_mul(VALUE_BYTES))?;
        self.check_cancelled()
    }

    /// Accounts for an operand's values that are freed before the operation ends.
    pub(crate) fn release(&self, values: usize) {
        self.held.lock().shrink(values * VALUE_BYTES);
    }

    /// Runs `compute`, and afterwards accounts only for the `size` of its result: its operands are freed by then.
    pub(crate) fn retain_result<T>(
        &self,
        compute: impl FnOnce() -> Result<T, QueryError>,
        size: impl FnOnce(&T) -> usize,
    ) -> Result<T, QueryError> {
        let before = self.held_values();
        let result = compute()?;
        self.held.lock().resize(before * VALUE_BYTES)?;
        self.reserve(size(&result))?;
        Ok(result)
    }
}
