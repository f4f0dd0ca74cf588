//! The times at which an expression is evaluated.

use crate::duration::QueryDurations;
use crate::expression::{AtModifier, Subquery, TimeModifiers};

/// The largest distance of a query's times from 1970, about 31,000 years. Adding durations to them cannot overflow.
pub(crate) const TIME_MS_MAX: i64 = 1_000_000_000_000_000;

/// Evenly spaced times: those of a query, or of one of its subqueries.
#[derive(Clone, Copy, Debug)]
pub(crate) struct StepGrid {
    pub(crate) first_ms: i64,
    /// Zero if all steps are at the same time, as after `@`.
    pub(crate) step_ms: i64,
    pub(crate) steps: usize,
    /// What `start()` and `end()` stand for, also in subqueries.
    query_start_ms: i64,
    query_end_ms: i64,
}

impl StepGrid {
    pub(crate) fn instant(time_ms: i64) -> Self {
        Self { first_ms: time_ms, step_ms: 0, steps: 1, query_start_ms: time_ms, query_end_ms: time_ms }
    }

    /// Requires `start_ms <= end_ms` and a positive step.
    pub(crate) fn range(start_ms: i64, end_ms: i64, step_ms: i64) -> Self {
        let steps = count_steps(start_ms, end_ms, step_ms);
        Self { first_ms: start_ms, step_ms, steps, query_start_ms: start_ms, query_end_ms: end_ms }
    }

    pub(crate) fn is_of_range_query(&self) -> bool {
        self.query_start_ms < self.query_end_ms
    }

    /// The step and the range of a query with this grid.
    pub(crate) fn query_durations(&self) -> QueryDurations {
        QueryDurations { step_ms: self.step_ms, range_ms: self.query_end_ms - self.query_start_ms }
    }

    pub(crate) fn time_ms(&self, step: usize) -> i64 {
        self.first_ms + step as i64 * self.step_ms
    }

    pub(crate) fn last_ms(&self) -> i64 {
        self.time_ms(self.steps.saturating_sub(1))
    }

    /// The times that a selector or subquery with these modifiers reads at.
    pub(crate) fn shifted(&self, modifiers: TimeModifiers) -> Self {
        let (first_ms, step_ms) = match modifiers.at {
            None => (self.first_ms, self.step_ms),
            Some(AtModifier::UnixMs(time_ms)) => (time_ms, 0),
            Some(AtModifier::QueryStart) => (self.query_start_ms, 0),
            Some(AtModifier::QueryEnd) => (self.query_end_ms, 0),
        };
        Self { first_ms: first_ms - modifiers.offset_ms.unwrap_or(0), step_ms, ..*self }
    }

    /// The multiples of the subquery's step that lie in any of its windows, or between them. There may be none.
    pub(crate) fn of_subquery(&self, subquery: &Subquery) -> Self {
        let (ends, step_ms) = (self.shifted(subquery.modifiers), subquery.step_ms);
        let first_ms = ((ends.first_ms - subquery.range_ms).div_euclid(step_ms) + 1) * step_ms;
        Self { first_ms, step_ms, steps: count_steps(first_ms, ends.last_ms(), step_ms), ..*self }
    }
}

fn count_steps(first_ms: i64, end_ms: i64, step_ms: i64) -> usize {
    usize::try_from((end_ms - first_ms).div_euclid(step_ms) + 1).unwrap_or(0)
}
