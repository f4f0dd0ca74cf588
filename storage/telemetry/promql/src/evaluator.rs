//! Evaluates an expression over the rows of its selectors, which were fetched before. It reads no clock and does no I/O.
//!
//! Each node of the tree is evaluated once, for all steps together. This file has subqueries and operators; `calls` has functions.

mod calls;

use crate::aggregation::Aggregator;
use crate::budget::EvaluationBudget;
use crate::error::QueryError;
use crate::expression::{Aggregation, BinaryOperation, Expression, ExpressionKind, Selector};
use crate::functions::{Function, ValueType};
use crate::grid::StepGrid;
use crate::matching::{VectorJoin, apply_set_operator};
use crate::operators::{AggregationOperator, BinaryOperator, ValueOperator};
use crate::parallel::map_in_parallel;
use crate::reduction::{ReducedRow, Reduction, SeriesReducer};
use crate::streaming::streamed_selector;
use crate::vector::{SAMPLE_SIZE, StepSeries, Vector, drop_names};
use crate::warnings::QueryWarnings;
use foldhash::HashMap;
use service_series::{DetailedSeries, Labels, Sample};
use std::cell::RefCell;
use std::sync::Arc;

/// Series with their samples, by time.
pub type Matrix = Vec<(Labels, Vec<Sample>)>;

pub(crate) struct Evaluator {
    /// By the id of their selector, which removes them when it is evaluated. Those of a streamed aggregation are its result.
    fetched: RefCell<HashMap<usize, FetchedRows>>,
    pub(crate) budget: EvaluationBudget,
    pub(crate) warnings: QueryWarnings,
}

/// The rows of a selector, with the budget that counts them.
pub(crate) struct FetchedRows {
    pub(crate) rows: Vec<ReducedRow>,
    pub(crate) budget: Arc<EvaluationBudget>,
}

/// The value of one side of a binary operator.
enum Operand {
    Scalar(Vec<f64>),
    Vector(Vector),
}

impl Operand {
    /// As a [`EvaluationBudget`] counts it.
    fn size(&self) -> usize {
        match self {
            Self::Scalar(values) => values.len(),
            Self::Vector(vector) => vector.iter().map(StepSeries::size).sum(),
        }
    }
}

impl Evaluator {
    pub(crate) fn new(budget: EvaluationBudget) -> Self {
        Self { fetched: RefCell::default(), budget, warnings: QueryWarnings::default() }
    }

    pub(crate) fn add_rows(&mut self, selector: &Selector, rows: FetchedRows) {
        self.fetched.get_mut().insert(selector.id, rows);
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
        let rows = self.reduce_range(expression, Reduction::Samples, None, grid)?;
        Ok(rows.into_iter().map(ReducedRow::into_samples).collect())
    }

    fn compute_scalar(&self, expression: &Expression, grid: &StepGrid) -> Result<Vec<f64>, QueryError> {
        match &expression.kind {
            ExpressionKind::Number(number) => self.scalar_from_fn(grid, |_| *number),
            ExpressionKind::Negation(operand) => {
                Ok(self.scalar(operand, grid)?.into_iter().map(|value| -value).collect())
            }
            ExpressionKind::Chain(first, operations) => match self.chain(first, operations, grid)? {
                Operand::Scalar(values) => Ok(values),
                Operand::Vector(_) => unreachable!("operators between scalars give a scalar"),
            },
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
            ExpressionKind::Selector(selector) => self.select(selector),
            ExpressionKind::Negation(operand) => {
                self.map(self.vector(operand, grid)?, |_, value| Some(-value))
            }
            ExpressionKind::Chain(first, operations) => match self.chain(first, operations, grid)? {
                Operand::Vector(vector) => Ok(vector),
                Operand::Scalar(_) => unreachable!("an operator with a vector gives a vector"),
            },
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

    fn select(&self, selector: &Selector) -> Result<Vector, QueryError> {
        Ok(self.take_rows(selector)?.into_iter().map(ReducedRow::into_steps).collect())
    }

    fn take_rows(&self, selector: &Selector) -> Result<Vec<ReducedRow>, QueryError> {
        let fetched =
            self.fetched.borrow_mut().remove(&selector.id).expect("each selector is fetched and used once");
        self.budget.adopt(&fetched.budget).map(|()| fetched.rows)
    }

    /// Reduces each series of a range vector. Those of a selector were reduced as they were fetched.
    fn reduce_range(
        &self,
        range: &Expression,
        reduction: Reduction,
        parameter: Option<&Expression>,
        grid: &StepGrid,
    ) -> Result<Vec<ReducedRow>, QueryError> {
        let subquery = match &range.kind {
            ExpressionKind::Selector(selector) => return self.take_rows(selector),
            ExpressionKind::Subquery(subquery) => subquery,
            _ => unreachable!("the parser checked that the expression is a range vector"),
        };
        let parameter = parameter.map(|scalar| self.scalar(scalar, grid)).transpose()?;
        let (ends, inner_grid, budget) =
            (grid.shifted(subquery.modifiers), grid.of_subquery(subquery), &self.budget);
        let (range_ms, warnings) = (subquery.range_ms, self.warnings.clone());
        let reducer = SeriesReducer { reduction, parameter, grid: *grid, ends, range_ms, warnings };
        // Operators keep a flag or an index for each step, even where no series exists.
        budget.reserve(inner_grid.steps)?;
        let inner = self.vector(&subquery.inner, &inner_grid)?;
        let points = inner.len() * inner_grid.steps;
        let rows = map_in_parallel(inner, points, |series| {
            let mut evaluated = DetailedSeries::default();
            (evaluated.labels, evaluated.samples) = series.into_samples(&inner_grid, budget)?;
            let size = evaluated.samples.len() * SAMPLE_SIZE;
            reducer.reduce(&mut evaluated, budget).inspect(|_| budget.release(size))
        });
        Ok(rows?.into_iter().flatten().collect())
    }

    fn operand(&self, expression: &Expression, grid: &StepGrid) -> Result<Operand, QueryError> {
        match expression.value_type {
            ValueType::Scalar => self.scalar(expression, grid).map(Operand::Scalar),
            _ => self.vector(expression, grid).map(Operand::Vector),
        }
    }

    fn chain(
        &self,
        first: &Expression,
        operations: &[BinaryOperation],
        grid: &StepGrid,
    ) -> Result<Operand, QueryError> {
        let mut left = self.operand(first, grid)?;
        for operation in operations {
            let right = self.operand(&operation.right, grid)?;
            left = self.apply_operator(operation, (left, right), grid)?;
        }
        Ok(left)
    }

    /// Replaces the operands by the result, also in the budget.
    fn apply_operator(
        &self,
        operation: &BinaryOperation,
        operands: (Operand, Operand),
        grid: &StepGrid,
    ) -> Result<Operand, QueryError> {
        let size = operands.0.size() + operands.1.size();
        self.budget.release(size);
        let compute = || {
            self.budget.reserve(size)?;
            self.combine(operation, operands, grid)
        };
        self.budget.retain_result(compute, Operand::size)
    }

    fn combine(
        &self,
        BinaryOperation { operator, matching, .. }: &BinaryOperation,
        operands: (Operand, Operand),
        grid: &StepGrid,
    ) -> Result<Operand, QueryError> {
        use BinaryOperator::{Set, Value};
        let rename = |operator: ValueOperator, vector| {
            if operator.keeps_name() { Ok(vector) } else { drop_names(vector) }
        };
        let mut vector = match (*operator, operands.0, operands.1) {
            (Set(operator), Operand::Vector(left), Operand::Vector(right)) => {
                apply_set_operator(operator, &matching.grouping, (left, right), &self.budget)?
            }
            (Set(_), ..) => unreachable!("the parser allows set operators only between vectors"),
            (Value(operator), Operand::Vector(left), Operand::Vector(right)) => {
                VectorJoin { operator, matching, steps: grid.steps, budget: &self.budget }
                    .apply(left, right)?
            }
            (Value(operator), Operand::Scalar(left), Operand::Vector(right)) => rename(
                operator,
                self.map_keeping_names(right, |step, value| operator.apply(left[step], value, value))?,
            )?,
            (Value(operator), Operand::Vector(left), Operand::Scalar(right)) => rename(
                operator,
                self.map_keeping_names(left, |step, value| operator.apply(value, right[step], value))?,
            )?,
            (Value(operator), Operand::Scalar(left), Operand::Scalar(right)) => {
                let value_at = |step: usize| {
                    operator.apply(left[step], right[step], left[step]).expect("scalars are never filtered")
                };
                return self.scalar_from_fn(grid, value_at).map(Operand::Scalar);
            }
        };
        vector.retain(|series| !series.is_empty());
        Ok(Operand::Vector(vector))
    }

    fn aggregate(&self, aggregation: &Aggregation, grid: &StepGrid) -> Result<Vector, QueryError> {
        if let Some(selector) = streamed_selector(aggregation) {
            return self.select(selector);
        }
        let Aggregation { operator, grouping, arguments } = aggregation;
        let aggregator = Aggregator { grouping, steps: grid.steps, budget: &self.budget };
        let vector = self.vector(&arguments[arguments.len() - 1], grid)?;
        match arguments[0].value_type {
            ValueType::String => aggregator.count_values(arguments[0].text(), vector),
            ValueType::Scalar => {
                let parameter = self.scalar(&arguments[0], grid)?;
                match operator {
                    AggregationOperator::Quantile => self.warnings.check_quantiles(&parameter),
                    AggregationOperator::LimitRatio => self.warnings.check_ratios(&parameter),
                    _ => {}
                }
                aggregator.aggregate(*operator, &parameter, vector)
            }
            _ => aggregator.aggregate(*operator, &[], vector),
        }
    }
}
