//! Evaluates calls of functions. The parser has checked the number and the types of their arguments.

use super::Evaluator;
use crate::duration::ms_to_seconds;
use crate::error::QueryError;
use crate::expression::{Expression, ExpressionKind};
use crate::functions::SampleFunction;
use crate::functions::{Function, SummaryFunction, ValueType, WindowFunction};
use crate::grid::StepGrid;
use crate::histogram::{bucket_fraction, bucket_quantile, reduce_histograms};
use crate::label_functions::{absent_labels, label_join, label_replace, sort_by_label};
use crate::reduction::{ReducedRow, Reduction};
use crate::statistics::compare_nan_last;
use crate::vector::{StepSeries, Vector, drop_names, presence};
use common::sort::SortIndirect;
use jiff::civil::DateTime;
use jiff::tz::TimeZone;
use service_series::Labels;

impl Evaluator {
    pub(super) fn call_scalar_function(
        &self,
        function: Function,
        arguments: &[Expression],
        grid: &StepGrid,
    ) -> Result<Vec<f64>, QueryError> {
        match function {
            Function::Pi => self.scalar_from_fn(grid, |_| std::f64::consts::PI),
            Function::Time => self.scalar_from_fn(grid, |step| ms_to_seconds(grid.time_ms(step))),
            Function::Scalar => {
                let vector = self.vector(&arguments[0], grid)?;
                self.scalar_from_fn(grid, |step| {
                    let mut values = vector.iter().filter_map(|series| series.values[step].get());
                    values.next().filter(|_| values.next().is_none()).unwrap_or(f64::NAN)
                })
            }
            _ => unreachable!("no other function gives a scalar"),
        }
    }

    pub(super) fn call_window_function(
        &self,
        function: WindowFunction,
        arguments: &[Expression],
        grid: &StepGrid,
    ) -> Result<Vector, QueryError> {
        let argument = |kind| arguments.iter().find(|argument| argument.value_type == kind);
        let range = argument(ValueType::RangeVector).expect("a window function takes a range vector");
        let vector = self.reduce_windows(function, range, argument(ValueType::Scalar), grid)?;
        match function {
            WindowFunction::Samples(SampleFunction::First | SampleFunction::Last) => Ok(vector),
            _ => drop_names(vector),
        }
    }

    pub(super) fn call_vector_function(
        &self,
        function: Function,
        arguments: &[Expression],
        grid: &StepGrid,
    ) -> Result<Vector, QueryError> {
        let vector = |index: usize| self.vector(&arguments[index], grid);
        let texts = || arguments[1..].iter().map(Expression::text).collect::<Vec<_>>();
        let time_at = |step| Some(ms_to_seconds(grid.time_ms(step)));
        match function {
            Function::Math(apply) => self.map(vector(0)?, |_, value| Some(apply(value))),
            Function::Date(part) if arguments.is_empty() => {
                self.single_series(Labels::default(), grid, |step| Some(date_part(part, time_at(step)?)))
            }
            Function::Date(part) => self.map(vector(0)?, |_, seconds| Some(date_part(part, seconds))),
            Function::Absent | Function::AbsentOverTime => self.absent(&arguments[0], grid),
            Function::Clamp => self.clamp(&arguments[0], arguments.get(1), arguments.get(2), grid),
            Function::ClampMax => self.clamp(&arguments[0], None, arguments.get(1), grid),
            Function::ClampMin => self.clamp(&arguments[0], arguments.get(1), None, grid),
            Function::HistogramQuantile => {
                let fractions = self.scalar(&arguments[0], grid)?;
                self.warnings.check_quantiles(&fractions);
                reduce_histograms(vector(1)?, grid.steps, (&self.budget, &self.warnings), |step, buckets| {
                    bucket_quantile(fractions[step], buckets)
                })
            }
            Function::HistogramFraction => {
                let (lower, upper) = (self.scalar(&arguments[0], grid)?, self.scalar(&arguments[1], grid)?);
                reduce_histograms(vector(2)?, grid.steps, (&self.budget, &self.warnings), |step, buckets| {
                    bucket_fraction(lower[step], upper[step], buckets)
                })
            }
            Function::LabelJoin => {
                let texts = texts();
                label_join(vector(0)?, (texts[0], texts[1], &texts[2..]), &self.budget)
            }
            Function::LabelReplace => {
                label_replace(vector(0)?, [1, 2, 3, 4].map(|index| arguments[index].text()), &self.budget)
            }
            Function::Round => {
                let units = self.scalar_or(arguments.get(1), 1.0, grid)?;
                self.map(vector(0)?, |step, value| Some(round(value, units[step])))
            }
            Function::Sort { .. } | Function::SortByLabel { .. } if grid.steps != 1 => {
                if grid.is_of_range_query() {
                    let why =
                        "sort is ineffective for range queries since results are always ordered by labels";
                    self.warnings.add_mistake(why);
                }
                vector(0)
            }
            Function::Sort { is_descending } => Ok(sort_by_value(vector(0)?, is_descending)),
            Function::SortByLabel { is_descending } => {
                let mut vector = vector(0)?;
                sort_by_label(&mut vector, &texts(), is_descending);
                Ok(vector)
            }
            Function::Timestamp => match &arguments[0].kind {
                ExpressionKind::Selector(selector) => drop_names(self.select(selector)?),
                _ => self.map(vector(0)?, |step, _| time_at(step)),
            },
            Function::Vector => vector(0),
            Function::Pi | Function::Scalar | Function::Time | Function::Window(_) => {
                unreachable!("these functions have methods of their own")
            }
        }
    }

    fn reduce_windows(
        &self,
        function: WindowFunction,
        range: &Expression,
        parameter: Option<&Expression>,
        grid: &StepGrid,
    ) -> Result<Vector, QueryError> {
        let rows = self.reduce_range(range, Reduction::Window(function), parameter, grid)?;
        Ok(rows.into_iter().map(ReducedRow::into_steps).collect())
    }

    /// 1 at the steps at which `argument`, an instant or a range vector, has no series.
    fn absent(&self, argument: &Expression, grid: &StepGrid) -> Result<Vector, QueryError> {
        let vector = match argument.value_type {
            ValueType::RangeVector => {
                self.reduce_windows(WindowFunction::Summary(SummaryFunction::Present), argument, None, grid)?
            }
            _ => self.vector(argument, grid)?,
        };
        let labels = match &argument.kind {
            ExpressionKind::Selector(selector) => absent_labels(&selector.matchers),
            _ => Labels::default(),
        };
        let is_present = presence(&vector, grid.steps);
        self.single_series(labels, grid, |step| (!is_present[step]).then_some(1.0))
    }

    fn clamp(
        &self,
        vector: &Expression,
        min: Option<&Expression>,
        max: Option<&Expression>,
        grid: &StepGrid,
    ) -> Result<Vector, QueryError> {
        let (min, max) =
            (self.scalar_or(min, f64::NEG_INFINITY, grid)?, self.scalar_or(max, f64::INFINITY, grid)?);
        self.map(self.vector(vector, grid)?, |step, value| match min[step].partial_cmp(&max[step]) {
            None => Some(f64::NAN),
            Some(order) => order.is_le().then(|| value.clamp(min[step], max[step])),
        })
    }

    fn scalar_or(
        &self,
        argument: Option<&Expression>,
        default: f64,
        grid: &StepGrid,
    ) -> Result<Vec<f64>, QueryError> {
        match argument {
            Some(argument) => self.scalar(argument, grid),
            None => self.scalar_from_fn(grid, |_| default),
        }
    }
}

/// NaN if `seconds` is no Unix time between the years -9999 and 9999.
fn date_part(part: fn(DateTime) -> i16, seconds: f64) -> f64 {
    let time = jiff::Timestamp::from_second(seconds as i64).ok().filter(|_| !seconds.is_nan());
    time.map_or(f64::NAN, |time| part(TimeZone::UTC.to_datetime(time)).into())
}

/// Rounds to a multiple of `unit`, ties upwards. Dividing by the inverse is exact for units such as 0.1.
fn round(value: f64, unit: f64) -> f64 {
    let inverse = 1.0 / unit;
    (value * inverse + 0.5).floor() / inverse
}

/// Sorts a vector of one step.
fn sort_by_value(mut vector: Vector, is_descending: bool) -> Vector {
    let value = |series: &StepSeries| series.values[0].get().unwrap_or(f64::NAN);
    vector.sort_indirect_by(|a, b| compare_nan_last(value(a), value(b), is_descending));
    vector
}
