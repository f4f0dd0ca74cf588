//! Reduces one series' samples to what the rest of the query needs of them: usually a value for each step.

use crate::budget::EvaluationBudget;
use crate::duration::ms_to_seconds;
use crate::error::QueryError;
use crate::functions::WindowFunction;
use crate::grid::StepGrid;
use crate::timeline::{SeriesPoints, Window, WindowCursor};
use crate::vector::{SAMPLE_SIZE, StepSeries, labels_size};
use crate::windows::WindowReducer;
use service_series::{Labels, Sample, Series};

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
}

impl SeriesReducer {
    /// `None` if nothing is left of the series. The row stays in `budget`.
    pub(crate) fn reduce(
        &self,
        series: Series,
        budget: &EvaluationBudget,
    ) -> Result<Option<ReducedRow>, QueryError> {
        let Series { labels, samples, rollups } = series;
        let _charge = budget.charge_bytes(SeriesPoints::added_bytes(&samples, &rollups))?;
        let timeline = match self.reduction {
            Reduction::Value | Reduction::Timestamp => SeriesPoints::new(samples, &rollups),
            Reduction::Window(_) | Reduction::Samples => {
                SeriesPoints::without_stale_markers(samples, &rollups)
            }
        };
        let (mut cursor, steps) = (WindowCursor::default(), self.grid.steps);
        let mut point_at = |step| timeline.point_at(&mut cursor, self.ends.time_ms(step));
        let row = match self.reduction {
            Reduction::Value => {
                StepSeries::from_fn(labels, steps, budget, |step| Some(point_at(step)?.value))?
            }
            Reduction::Timestamp => StepSeries::from_fn(labels, steps, budget, |step| {
                Some(ms_to_seconds(point_at(step)?.time_ms))
            })?,
            Reduction::Window(function) => self.reduce_windows(function, labels, &timeline, budget)?,
            Reduction::Samples => {
                let points = &timeline.points()[cursor.advance(timeline.points(), self.window(0))];
                budget.reserve(labels_size(&labels) + points.len() * SAMPLE_SIZE)?;
                return Ok((!points.is_empty()).then(|| ReducedRow::Samples(labels, points.to_vec())));
            }
        };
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
        timeline: &SeriesPoints,
        budget: &EvaluationBudget,
    ) -> Result<StepSeries, QueryError> {
        let _charge = budget.charge_bytes(WindowReducer::working_bytes(function, timeline))?;
        // After `@`, all steps have the same window.
        let is_constant = self.ends.step_ms == 0 && self.parameter.is_none();
        let (mut reducer, mut value) = (WindowReducer::new(function, timeline), None);
        StepSeries::from_fn(labels, self.grid.steps, budget, |step| {
            if step == 0 || !is_constant {
                let parameter = self.parameter.as_ref().map_or(f64::NAN, |values| values[step]);
                value = reducer.reduce(self.window(step), self.grid.time_ms(step), parameter);
            }
            value
        })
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
