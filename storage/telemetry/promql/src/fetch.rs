//! Decides what each selector of a query needs from the store, and reads it. Each series is reduced as soon as it is decoded,
//! so a query never holds all of its samples.

use crate::budget::EvaluationBudget;
use crate::duration::{DAY_MS, HOUR_MS};
use crate::error::QueryError;
use crate::evaluator::{Evaluator, FetchedRows};
use crate::expression::{Expression, ExpressionKind, Selector};
use crate::functions::{Function, SummaryFunction, ValueType, WindowFunction};
use crate::grid::{LOOKBACK_MS, StepGrid};
use crate::reduction::{Reduction, SeriesReducer};
use service_segments::run_blocking;
use service_series::{Selection, SeriesReader};
use std::sync::Arc;

/// The most samples and rollups that one query reads.
const POINTS_MAX: usize = 20_000_000;

/// The most series that one query reads.
const SERIES_MAX: usize = 200_000;

/// A window this long reads hours even if it is evaluated only once: they move its edges by less than 1 %.
const LONG_WINDOW_MS: i64 = 7 * DAY_MS;

/// One selector, and what the query does with its samples.
pub(crate) struct SelectorRead<'a> {
    pub(crate) selector: &'a Selector,
    grid: StepGrid,
    reduction: Reduction,
    /// The scalar argument of its window function.
    parameter: Option<&'a Expression>,
}

/// Returns an evaluator that has the rows of all selectors.
pub(crate) async fn fetch(
    reader: &SeriesReader,
    expression: &Arc<Expression>,
    grid: StepGrid,
    budget: EvaluationBudget,
) -> Result<Evaluator, QueryError> {
    let (mut evaluator, mut points_max, mut series_max) = (Evaluator::new(budget), POINTS_MAX, SERIES_MAX);
    for (position, read) in plan_reads(expression, &grid).into_iter().enumerate() {
        let reducer;
        (reducer, evaluator) = if read.parameter.is_none() {
            (read.reducer(&evaluator), evaluator)
        } else {
            // A parameter may be any expression, and the thread cannot borrow this plan.
            let expression = Arc::clone(expression);
            run_blocking(move || (plan_reads(&expression, &grid)[position].reducer(&evaluator), evaluator))
                .await?
        };
        let (reducer, budget) = (reducer?, Arc::new(evaluator.budget.fork()));
        let (selection, shared) =
            (Selection { points_max, series_max, ..read.selection() }, Arc::clone(&budget));
        let found = reader.reduce(&selection, move |series| reducer.reduce(series, &shared)).await?;
        (points_max, series_max) = (points_max - found.points, series_max - found.series);
        evaluator.add_rows(read.selector, FetchedRows { rows: found.results, budget });
    }
    Ok(evaluator)
}

/// The reads of all selectors. Those in a parameter come before the read that needs it.
pub(crate) fn plan_reads<'a>(expression: &'a Expression, grid: &StepGrid) -> Vec<SelectorRead<'a>> {
    if let Some(read) = SelectorRead::of(expression, grid) {
        let mut reads = read.parameter.map(|parameter| plan_reads(parameter, grid)).unwrap_or_default();
        reads.push(read);
        return reads;
    }
    match &expression.kind {
        ExpressionKind::Subquery(subquery) => plan_reads(&subquery.inner, &grid.of_subquery(subquery)),
        kind => kind.children().into_iter().flat_map(|child| plan_reads(child, grid)).collect(),
    }
}

impl<'a> SelectorRead<'a> {
    /// The read of a selector, or of a function of a selector's samples.
    fn of(expression: &'a Expression, grid: &StepGrid) -> Option<Self> {
        let (source, reduction, parameter) = match &expression.kind {
            ExpressionKind::Call(Function::Window(function), arguments) => {
                let argument = |kind| arguments.iter().find(|argument| argument.value_type == kind);
                (argument(ValueType::RangeVector)?, Reduction::Window(*function), argument(ValueType::Scalar))
            }
            ExpressionKind::Call(Function::AbsentOverTime, arguments) => {
                (&arguments[0], Reduction::Window(WindowFunction::Summary(SummaryFunction::Present)), None)
            }
            ExpressionKind::Call(Function::Timestamp, arguments) => {
                (&arguments[0], Reduction::Timestamp, None)
            }
            _ if expression.value_type == ValueType::RangeVector => (expression, Reduction::Samples, None),
            _ => (expression, Reduction::Value, None),
        };
        let ExpressionKind::Selector(selector) = &source.kind else { return None };
        Some(Self { selector, grid: *grid, reduction, parameter })
    }

    pub(crate) fn reducer(&self, evaluator: &Evaluator) -> Result<SeriesReducer, QueryError> {
        // Within a subquery, the parameter is evaluated before the subquery has reserved for its steps.
        let _steps = evaluator.budget.charge_bytes(self.grid.steps.saturating_mul(size_of::<f64>()))?;
        Ok(SeriesReducer {
            reduction: self.reduction,
            parameter: self.parameter.map(|scalar| evaluator.scalar(scalar, &self.grid)).transpose()?,
            grid: self.grid,
            ends: self.grid.shifted(self.selector.modifiers),
            range_ms: self.selector.range_ms.unwrap_or(LOOKBACK_MS),
        })
    }

    pub(crate) fn selection(&self) -> Selection {
        let Self { selector, grid, .. } = self;
        let times = grid.shifted(selector.modifiers);
        let allows_hours = match selector.range_ms {
            _ if times.step_ms == 0 => selector.range_ms >= Some(LONG_WINDOW_MS),
            Some(range_ms) => times.step_ms.min(range_ms) >= HOUR_MS,
            None => times.step_ms >= HOUR_MS,
        };
        Selection {
            matchers: selector.matchers.clone(),
            from_ms: times.first_ms - selector.range_ms.unwrap_or(LOOKBACK_MS) + 1,
            to_ms: times.last_ms(),
            allows_hours,
            adds_nearby_rollups: true,
            ..Selection::default()
        }
    }
}
