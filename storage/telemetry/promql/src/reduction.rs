//! Reduces one series' samples to what the rest of the query needs of them: usually a value for each step.

use crate::budget::EvaluationBudget;
use crate::duration::ms_to_seconds;
use crate::error::QueryError;
use crate::functions::{SampleFunction, WindowFunction};
use crate::grid::StepGrid;
use crate::timeline::{SeriesTimeline, Window};
use crate::vector::{SAMPLE_SIZE, StepSeries, labels_size};
use crate::warnings::{EstimateCauses, QueryWarnings};
use crate::windows::WindowReducer;
use service_series::{DetailedSeries, Labels, ReadWindows, Sample, WindowUse};

/// What a query takes from the samples of a selector or a subquery.
#[derive(Clone, Copy)]
pub(crate) enum Reduction {
    /// The latest value at each step.
    Value,
    /// The time of that value.
    Timestamp,
    Window(WindowFunction),
    /// The samples in the window of the only step.
    Samples,
}

pub(crate) enum ReducedRow {
    Steps(StepSeries),
    Samples(Labels, Vec<Sample>),
}

pub(crate) struct SeriesReducer {
    pub(crate) reduction: Reduction,
    /// The scalar argument of a window function, for each step.
    pub(crate) parameter: Option<Vec<f64>>,
    pub(crate) grid: StepGrid,
    /// The times of the steps after `offset` and `@`.
    pub(crate) ends: StepGrid,
    pub(crate) range_ms: i64,
    pub(crate) warnings: QueryWarnings,
}

impl SeriesReducer {
    /// The times that it looks at.
    pub(crate) fn read_windows(&self) -> ReadWindows {
        let usage = match self.reduction {
            Reduction::Value | Reduction::Timestamp => WindowUse::LastSample,
            Reduction::Window(function) => function.window_use(),
            Reduction::Samples => WindowUse::EachSample,
        };
        ReadWindows::new(self.ends.first_ms, self.ends.step_ms, self.ends.steps, self.range_ms, usage)
    }

    /// `None` if nothing is left of the series. The row stays in `budget`.
    pub(crate) fn reduce(
        &self,
        series: &mut DetailedSeries,
        budget: &EvaluationBudget,
    ) -> Result<Option<ReducedRow>, QueryError> {
        let working_bytes = match self.reduction {
            Reduction::Window(function) => WindowReducer::working_bytes(function, series),
            _ => 0,
        };
        let _charge = budget.charge_bytes(SeriesTimeline::added_bytes(series) + working_bytes)?;
        // A range selector does not see stale markers.
        if matches!(self.reduction, Reduction::Window(_) | Reduction::Samples)
            && series.samples.iter().any(Sample::is_stale)
        {
            series.samples.retain(|sample| !sample.is_stale());
        }
        let (labels, steps, mut causes) = (series.labels.clone(), self.grid.steps, EstimateCauses::default());
        let mut timeline = SeriesTimeline::new(series);
        let row = match self.reduction {
            Reduction::Value => StepSeries::from_fn(labels, steps, budget, |step| {
                Some(timeline.sample_at(self.ends.time_ms(step), false, &mut causes)?.value)
            })?,
            Reduction::Timestamp => StepSeries::from_fn(labels, steps, budget, |step| {
                Some(ms_to_seconds(timeline.sample_at(self.ends.time_ms(step), true, &mut causes)?.time_ms))
            })?,
            Reduction::Window(function) => self.reduce_windows(function, labels, timeline, budget)?,
            Reduction::Samples => {
                let samples = timeline.known_samples(self.window(0), &mut causes);
                self.warnings.add_estimates(causes);
                budget.reserve(labels_size(&labels) + samples.len() * SAMPLE_SIZE)?;
                return Ok((!samples.is_empty()).then_some(ReducedRow::Samples(labels, samples)));
            }
        };
        self.warnings.add_estimates(causes);
        if row.is_empty() {
            budget.release(row.size());
            return Ok(None);
        }
        Ok(Some(ReducedRow::Steps(row)))
    }

    fn reduce_windows(
        &self,
        function: WindowFunction,
        labels: Labels,
        timeline: SeriesTimeline<'_>,
        budget: &EvaluationBudget,
    ) -> Result<StepSeries, QueryError> {
        // After `@`, all steps have the same window.
        let is_constant = self.ends.step_ms == 0 && self.parameter.is_none();
        let (mut reducer, mut value) = (WindowReducer::new(function, timeline), None);
        let row = StepSeries::from_fn(labels, self.grid.steps, budget, |step| {
            if step == 0 || !is_constant {
                let parameter = self.parameter.as_ref().map_or(f64::NAN, |values| values[step]);
                value = reducer.reduce(self.window(step), self.grid.time_ms(step), parameter);
            }
            value
        })?;
        self.warnings.add_estimates(reducer.causes);
        if function == WindowFunction::Samples(SampleFunction::Quantile) && !row.is_empty() {
            self.warnings.check_quantiles(self.parameter.as_deref().unwrap_or_default());
        }
        Ok(row)
    }

    fn window(&self, step: usize) -> Window {
        let end_ms = self.ends.time_ms(step);
        Window { start_ms: end_ms - self.range_ms, end_ms }
    }
}

impl ReducedRow {
    pub(crate) fn into_steps(self) -> StepSeries {
        let Self::Steps(series) = self else { unreachable!("only a query's result is reduced to samples") };
        series
    }

    pub(crate) fn into_samples(self) -> (Labels, Vec<Sample>) {
        let Self::Samples(labels, samples) = self else {
            unreachable!("a range vector is reduced to samples")
        };
        (labels, samples)
    }
}
