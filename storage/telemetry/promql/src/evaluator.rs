//! Evaluates an expression over series that were fetched before. It reads no clock and does no I/O.
//!
//! Each node of the tree is evaluated once, for all steps together. This file has selectors and operators; `calls` has functions.

mod calls;

use crate::aggregation::Aggregator;
use crate::budget::EvaluationBudget;
use crate::error::QueryError;
use crate::expression::{Aggregation, BinaryOperation, Expression, ExpressionKind, Selector};
use crate::fetch::FetchedSeries;
use crate::functions::{Function, ValueType};
use crate::grid::StepGrid;
use crate::matching::{VectorJoin, apply_set_operator};
use crate::operators::BinaryOperator;
use crate::timeline::{SeriesPoints, Window, WindowCursor};
use crate::vector::{StepSeries, Vector, drop_names};
use service_series::{Labels, Sample, Series};
use std::cell::RefCell;

/// Series with their samples, by time.
pub type Matrix = Vec<(Labels, Vec<Sample>)>;

pub(crate) struct Evaluator {
    /// A selector removes its series, so that each is freed once it is evaluated.
    fetched: RefCell<FetchedSeries>,
    budget: EvaluationBudget,
}

/// The series of a range vector, and the end of its window at each step.
struct RangeVector {
    series: Vec<Series>,
    ends: StepGrid,
    range_ms: i64,
}

impl RangeVector {
    fn window(&self, step: usize) -> Window {
        let end_ms = self.ends.time_ms(step);
        Window { start_ms: end_ms - self.range_ms, end_ms }
    }

    fn take_timelines(&mut self) -> impl Iterator<Item = (Labels, SeriesPoints)> + use<> {
        let convert = |series: Series| {
            (series.labels, SeriesPoints::without_stale_markers(series.samples, &series.rollups))
        };
        std::mem::take(&mut self.series).into_iter().map(convert)
    }
}

impl Evaluator {
    pub(crate) fn new(fetched: FetchedSeries, budget: EvaluationBudget) -> Self {
        Self { fetched: RefCell::new(fetched), budget }
    }

    /// The value of a scalar expression at each step.
    pub(crate) fn scalar(&self, expression: &Expression, grid: &StepGrid) -> Result<Vec<f64>, QueryError> {
        self.budget.retain_result(|| self.compute_scalar(expression, grid), Vec::len)
    }

    /// The series of an instant vector that have a value at any step. A scalar gives one series without labels.
    pub(crate) fn vector(&self, expression: &Expression, grid: &StepGrid) -> Result<Vector, QueryError> {
        let compute = || {
            let mut vector = self.compute_vector(expression, grid)?;
            vector.retain(|series| !series.is_empty());
            Ok(vector)
        };
        self.budget.retain_result(compute, |vector| vector.iter().map(StepSeries::size).sum())
    }

    /// The samples of a range vector at the grid's only step.
    pub(crate) fn matrix(&self, expression: &Expression, grid: &StepGrid) -> Result<Matrix, QueryError> {
        let mut range = self.range_vector(expression, grid)?;
        let window = range.window(0);
        let in_window = |(labels, timeline): (Labels, SeriesPoints)| {
            let points = &timeline.points()[WindowCursor::default().advance(timeline.points(), window)];
            (!points.is_empty()).then(|| (labels, points.to_vec()))
        };
        Ok(range.take_timelines().filter_map(in_window).collect())
    }

    fn compute_scalar(&self, expression: &Expression, grid: &StepGrid) -> Result<Vec<f64>, QueryError> {
        match &expression.kind {
            ExpressionKind::Number(number) => self.scalar_from_fn(grid, |_| *number),
            ExpressionKind::Negation(operand) => {
                Ok(self.scalar(operand, grid)?.into_iter().map(|value| -value).collect())
            }
            ExpressionKind::Binary(binary) => {
                let BinaryOperator::Value(operator) = binary.operator else {
                    unreachable!("the parser allows set operators only between vectors")
                };
                let (left, right) = (self.scalar(&binary.left, grid)?, self.scalar(&binary.right, grid)?);
                self.scalar_from_fn(grid, |step| {
                    operator.apply(left[step], right[step], left[step]).expect("scalars are never filtered")
                })
            }
            ExpressionKind::Call(function, arguments) => {
                self.call_scalar_function(*function, arguments, grid)
            }
            _ => unreachable!("the parser checked that the expression is a scalar"),
        }
    }

    fn scalar_from_fn(
        &self,
        grid: &StepGrid,
        value_at: impl Fn(usize) -> f64,
    ) -> Result<Vec<f64>, QueryError> {
        self.budget.reserve(grid.steps)?;
        Ok((0..grid.steps).map(value_at).collect())
    }

    fn compute_vector(&self, expression: &Expression, grid: &StepGrid) -> Result<Vector, QueryError> {
        match &expression.kind {
            _ if expression.value_type == ValueType::Scalar => {
                let values = self.scalar(expression, grid)?;
                self.single_series(Labels::default(), grid, |step| Some(values[step]))
            }
            ExpressionKind::Selector(selector) => self.select(selector, grid, |sample| sample.value),
            ExpressionKind::Negation(operand) => {
                self.map(self.vector(operand, grid)?, |_, value| Some(-value))
            }
            ExpressionKind::Binary(binary) => self.binary_operation(binary, grid),
            ExpressionKind::Aggregation(aggregation) => self.aggregate(aggregation, grid),
            ExpressionKind::Call(Function::Window(function), arguments) => {
                self.call_window_function(*function, arguments, grid)
            }
            ExpressionKind::Call(function, arguments) => {
                self.call_vector_function(*function, arguments, grid)
            }
            _ => unreachable!("the parser checked that the expression is an instant vector"),
        }
    }

    fn single_series(
        &self,
        labels: Labels,
        grid: &StepGrid,
        value_at: impl FnMut(usize) -> Option<f64>,
    ) -> Result<Vector, QueryError> {
        Ok(vec![StepSeries::from_fn(labels, grid.steps, &self.budget, value_at)?])
    }

    /// Changes or drops each value, and drops the metric name.
    fn map(&self, vector: Vector, change: impl Fn(usize, f64) -> Option<f64>) -> Result<Vector, QueryError> {
        drop_names(self.map_keeping_names(vector, change)?)
    }

    fn map_keeping_names(
        &self,
        mut vector: Vector,
        change: impl Fn(usize, f64) -> Option<f64>,
    ) -> Result<Vector, QueryError> {
        for series in &mut vector {
            self.budget.check_cancelled()?;
            series.map_values(&change);
        }
        Ok(vector)
    }

    /// Evaluates an instant selector, and takes `part` of each sample that it finds.
    fn select(
        &self,
        selector: &Selector,
        grid: &StepGrid,
        part: impl Fn(Sample) -> f64,
    ) -> Result<Vector, QueryError> {
        let times = grid.shifted(selector.modifiers);
        let select_one = |series: Series| {
            let (timeline, mut cursor) =
                (SeriesPoints::new(series.samples, &series.rollups), WindowCursor::default());
            let value_at = |step| timeline.point_at(&mut cursor, times.time_ms(step)).map(&part);
            StepSeries::from_fn(series.labels, grid.steps, &self.budget, value_at)
        };
        self.take_fetched(selector).into_iter().map(select_one).collect()
    }

    fn take_fetched(&self, selector: &Selector) -> Vec<Series> {
        self.fetched.borrow_mut().remove(&selector.id).unwrap_or_default()
    }

    fn range_vector(&self, expression: &Expression, grid: &StepGrid) -> Result<RangeVector, QueryError> {
        let (series, modifiers, range_ms) = match &expression.kind {
            ExpressionKind::Selector(selector @ Selector { range_ms: Some(range_ms), .. }) => {
                (self.take_fetched(selector), selector.modifiers, *range_ms)
            }
            ExpressionKind::Subquery(subquery) => {
                let inner_grid = grid.of_subquery(subquery);
                // Operators keep a flag or an index for each step, even where no series exists.
                self.budget.reserve(inner_grid.steps)?;
                let to_series = |series: StepSeries| {
                    // A sample is twice as large as the value that it replaces.
                    self.budget.reserve(inner_grid.steps)?;
                    let samples = series.to_samples(&inner_grid);
                    Ok(Series { labels: series.labels, samples, rollups: Vec::new() })
                };
                let inner = self.vector(&subquery.inner, &inner_grid)?.into_iter();
                (
                    inner.map(to_series).collect::<Result<_, QueryError>>()?,
                    subquery.modifiers,
                    subquery.range_ms,
                )
            }
            _ => unreachable!("the parser checked that the expression is a range vector"),
        };
        Ok(RangeVector { series, ends: grid.shifted(modifiers), range_ms })
    }

    fn binary_operation(&self, binary: &BinaryOperation, grid: &StepGrid) -> Result<Vector, QueryError> {
        let BinaryOperation { operator, matching, left, right } = binary;
        let operator = match *operator {
            BinaryOperator::Value(operator) => operator,
            BinaryOperator::Set(operator) => {
                let operands = (self.vector(left, grid)?, self.vector(right, grid)?);
                return apply_set_operator(operator, &matching.grouping, operands, &self.budget);
            }
        };
        let results = if left.value_type == ValueType::Scalar {
            let (left, right) = (self.scalar(left, grid)?, self.vector(right, grid)?);
            self.map_keeping_names(right, |step, value| operator.apply(left[step], value, value))?
        } else if right.value_type == ValueType::Scalar {
            let (left, right) = (self.vector(left, grid)?, self.scalar(right, grid)?);
            self.map_keeping_names(left, |step, value| operator.apply(value, right[step], value))?
        } else {
            let join = VectorJoin { operator, matching, steps: grid.steps, budget: &self.budget };
            return join.apply(self.vector(left, grid)?, self.vector(right, grid)?);
        };
        if operator.keeps_name() { Ok(results) } else { drop_names(results) }
    }

    fn aggregate(&self, aggregation: &Aggregation, grid: &StepGrid) -> Result<Vector, QueryError> {
        let Aggregation { operator, grouping, arguments } = aggregation;
        let aggregator = Aggregator { grouping, steps: grid.steps, budget: &self.budget };
        let vector = self.vector(&arguments[arguments.len() - 1], grid)?;
        match arguments[0].value_type {
            ValueType::String => aggregator.count_values(arguments[0].text(), vector),
            ValueType::Scalar => aggregator.aggregate(*operator, &self.scalar(&arguments[0], grid)?, vector),
            _ => aggregator.aggregate(*operator, &[], vector),
        }
    }
}
