//! Decides what each selector of a query needs, and reads it. Each series is reduced as soon as it is decoded, so a query never holds
//! all of its samples. Below a [streamed](crate::streaming) aggregation, it does not hold all of its rows either.

use crate::budget::EvaluationBudget;
use crate::error::QueryError;
use crate::evaluator::{Evaluator, FetchedRows};
use crate::expression::{Aggregation, Expression, ExpressionKind, Selector};
use crate::functions::{Function, SummaryFunction, ValueType, WindowFunction};
use crate::grid::StepGrid;
use crate::reduction::{ReducedRow, Reduction, SeriesReducer};
use crate::running_aggregate::{RunningAggregate, running_aggregate};
use crate::source::{SelectorScan, SeriesSource};
use crate::streaming::streamed_selector;
use crate::vector::StepSeries;
use service_segments::run_blocking;
use service_series::LOOKBACK_MS;
use std::sync::Arc;

/// The most series that one query reads. Its samples are bounded only by its time.
const SERIES_MAX: usize = 200_000;

/// One selector, and what the query does with its samples.
struct SelectorRead<'a> {
    selector: &'a Selector,
    grid: StepGrid,
    reduction: Reduction,
    /// The scalar argument of its window function.
    parameter: Option<&'a Expression>,
    /// The streamed aggregation above it, with that aggregation's grid.
    aggregation: Option<(&'a Aggregation, StepGrid)>,
}

/// Lets a blocking thread, which cannot borrow the plan, find one of its reads again.
#[derive(Clone)]
struct ReadLocation {
    expression: Arc<Expression>,
    grid: StepGrid,
    position: usize,
}

impl ReadLocation {
    fn read(&self) -> SelectorRead<'_> {
        plan_reads(&self.expression, &self.grid).swap_remove(self.position)
    }
}

/// Returns an evaluator that has the rows of all selectors.
pub(crate) async fn fetch(
    source: &SeriesSource<'_>,
    expression: &Arc<Expression>,
    grid: StepGrid,
    budget: EvaluationBudget,
) -> Result<Evaluator, QueryError> {
    let (mut evaluator, mut series_max) = (Evaluator::new(budget), SERIES_MAX);
    for (position, read) in plan_reads(expression, &grid).into_iter().enumerate() {
        let reducer;
        let location = ReadLocation { expression: Arc::clone(expression), grid, position };
        (reducer, evaluator) = if read.parameter.is_none() {
            (read.reducer(&evaluator), evaluator)
        } else {
            // A parameter may be any expression.
            let location = location.clone();
            run_blocking(move || (location.read().reducer(&evaluator), evaluator)).await?
        };
        let (reducer, budget) = (Arc::new(reducer?), Arc::new(evaluator.budget.fork()));
        let (mut scan, mut rows) =
            (source.scan(&read.selector.matchers, &reducer, series_max).await?, Vec::new());
        if let Some(aggregate) =
            read.aggregation.and_then(|(it, grid)| running_aggregate(it.operator, &it.grouping, grid.steps))
        {
            let stream = AggregationStream { location, evaluator, aggregate, budget: budget.clone() };
            (rows, evaluator) = stream.run(&mut scan, &reducer).await?;
        } else {
            while let Some(batch) = scan.next_rows(&reducer, &budget).await? {
                rows.extend(batch);
            }
        }
        series_max -= scan.stored_series();
        evaluator.add_rows(read.selector, FetchedRows { rows, budget });
    }
    Ok(evaluator)
}

/// A streamed aggregation while its selector is read.
struct AggregationStream {
    location: ReadLocation,
    evaluator: Evaluator,
    aggregate: Box<dyn RunningAggregate>,
    /// Counts the groups.
    budget: Arc<EvaluationBudget>,
}

impl AggregationStream {
    /// Returns the aggregation's result, and hands the evaluator back.
    async fn run(
        mut self,
        scan: &mut SelectorScan,
        reducer: &Arc<SeriesReducer>,
    ) -> Result<(Vec<ReducedRow>, Evaluator), QueryError> {
        let budget = Arc::new(self.budget.fork());
        while let Some(rows) = scan.next_rows(reducer, &budget).await? {
            let rows = FetchedRows { rows, budget: budget.clone() };
            self = run_blocking(move || self.add_batch(rows).map(|()| self)).await??;
        }
        let finish = move || {
            let rows = self.aggregate.finish(&self.budget)?.into_iter().map(ReducedRow::Steps);
            Ok((rows.collect(), self.evaluator))
        };
        run_blocking(finish).await?
    }

    /// Evaluates the aggregation's operand as if the selector had only these rows.
    fn add_batch(&mut self, rows: FetchedRows) -> Result<(), QueryError> {
        let read = self.location.read();
        let (aggregation, grid) = read.aggregation.expect("the read is streamed");
        self.evaluator.add_rows(read.selector, rows);
        let vector = self.evaluator.vector(&aggregation.arguments[0], &grid)?;
        let size = vector.iter().map(StepSeries::size).sum();
        self.evaluator.budget.release(size);
        self.budget.reserve(size)?;
        self.aggregate.add(vector, &self.budget)
    }
}

/// The reads of all selectors. Those in a parameter come before the read that needs it.
fn plan_reads<'a>(expression: &'a Expression, grid: &StepGrid) -> Vec<SelectorRead<'a>> {
    if let Some(read) = SelectorRead::of(expression, grid) {
        let mut reads = read.parameter.map(|parameter| plan_reads(parameter, grid)).unwrap_or_default();
        reads.push(read);
        return reads;
    }
    match &expression.kind {
        ExpressionKind::Subquery(subquery) => plan_reads(&subquery.inner, &grid.of_subquery(subquery)),
        ExpressionKind::Aggregation(aggregation) if streamed_selector(aggregation).is_some() => {
            let reads = plan_reads(&aggregation.arguments[0], grid).into_iter();
            reads.map(|read| SelectorRead { aggregation: Some((aggregation, *grid)), ..read }).collect()
        }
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
        Some(Self { selector, grid: *grid, reduction, parameter, aggregation: None })
    }

    fn reducer(&self, evaluator: &Evaluator) -> Result<SeriesReducer, QueryError> {
        // Within a subquery, the parameter is evaluated before the subquery has reserved for its steps.
        let _steps = evaluator.budget.charge_bytes(self.grid.steps.saturating_mul(size_of::<f64>()))?;
        Ok(SeriesReducer {
            reduction: self.reduction,
            parameter: self.parameter.map(|scalar| evaluator.scalar(scalar, &self.grid)).transpose()?,
            grid: self.grid,
            ends: self.grid.shifted(self.selector.modifiers),
            range_ms: self.selector.range_ms.unwrap_or(LOOKBACK_MS),
            warnings: evaluator.warnings.clone(),
        })
    }
}
