//! The functions of range vectors, such as `rate` and `avg_over_time`, for one series.
//!
//! A window of raw samples is read in place. One with rollups is first combined into a single rollup, which has all that most
//! functions need. The others get a sample or two of each rollup, and their result is an estimate.

use crate::duration::ms_to_seconds;
use crate::functions::{SampleFunction, SummaryFunction, TrendFunction, WindowFunction};
use crate::statistics::{CompensatedSum, RunningMean, quantile, variance};
use crate::timeline::{PartValues, SeriesTimeline, Window};
use crate::warnings::{EstimateCause, EstimateCauses};
use service_series::{DetailedRollup, DetailedSeries, Sample, WindowUse};
use std::ops::Range;

/// Applies a function to the windows of one series, which must never move back.
pub(crate) struct WindowReducer<'a> {
    function: WindowFunction,
    timeline: SeriesTimeline<'a>,
    /// The rows of the samples that are less than the one before. They are found once, so that a rate of raw samples costs the same for every
    /// length of window. Empty for functions of gauges.
    reset_rows: Vec<usize>,
    /// Reused by the functions that reorder values.
    scratch: Vec<f64>,
    pub(crate) causes: EstimateCauses,
}

/// What `rate` and its like need of a window's samples.
#[derive(Clone, Copy)]
struct WindowChange {
    first: Sample,
    last: Sample,
    count: usize,
    /// The sum of the values from which a counter fell.
    reset_sum: f64,
}

impl<'a> WindowReducer<'a> {
    /// Roughly the most that a reducer allocates: a reset, a copy or a reordered value for each point.
    pub(crate) fn working_bytes(function: WindowFunction, series: &DetailedSeries) -> usize {
        match function {
            WindowFunction::Summary(_) => 0,
            _ => (series.samples.len() + 2 * series.rollups.len()) * size_of::<Sample>(),
        }
    }

    pub(crate) fn new(function: WindowFunction, timeline: SeriesTimeline<'a>) -> Self {
        let pairs = (1..).zip(timeline.samples.windows(2));
        let reset_rows = match function {
            WindowFunction::Trend(TrendFunction::Rate | TrendFunction::Increase) => {
                pairs.filter(|(_, pair)| pair[1].value < pair[0].value).map(|(row, _)| row).collect()
            }
            _ => Vec::new(),
        };
        Self { function, timeline, reset_rows, scratch: Vec::new(), causes: EstimateCauses::default() }
    }

    /// `time_ms` is the step's time, before `offset` and `@`. `parameter` is the function's scalar argument, if it has one.
    #[inline]
    pub(crate) fn reduce(&mut self, window: Window, time_ms: i64, parameter: f64) -> Option<f64> {
        let (rows, rollups) = self.timeline.advance(window);
        let samples = &self.timeline.samples[rows.clone()];
        if rollups.is_empty() {
            return self.reduce_samples(samples, &rows, window, time_ms, parameter);
        }
        let (usage, is_trend) =
            (self.function.window_use(), matches!(self.function, WindowFunction::Trend(_)));
        let values = if is_trend { PartValues::Interpolated } else { PartValues::Held };
        if usage != WindowUse::EachSample {
            let edges = [&rollups[0], &rollups[rollups.len() - 1]];
            edges
                .into_iter()
                .filter(|edge| window.divides(edge))
                .for_each(|edge| self.causes.insert_division(edge));
            let all = self.timeline.combine(window, values);
            for rollup in edges.into_iter().chain(&all) {
                self.causes.insert_accuracy(rollup, usage == WindowUse::Details);
            }
            let all = all?;
            // Samples give a mean even if their sum overflows.
            if self.function == WindowFunction::Summary(SummaryFunction::Avg)
                && all.sum.is_infinite()
                && all.min.is_finite()
                && all.max.is_finite()
            {
                self.causes.insert(EstimateCause::NeedsSamples);
            }
            return reduce_rollup(self.function, &all, window);
        }
        self.causes.insert(EstimateCause::NeedsSamples);
        let (mut known, mut last_part) = (Vec::new(), None);
        for part in self.timeline.parts(window, values) {
            // A trend needs two samples of a lone rollup. For statistics, neighbours from both sides of each edge would only count double.
            known.extend([part.first, part.last].into_iter().skip(usize::from(!is_trend || part.count == 1)));
            last_part = Some(part);
        }
        match (self.function, last_part?) {
            (WindowFunction::Trend(TrendFunction::Irate | TrendFunction::Idelta), part) if part.count > 1 => {
                reduce_rollup(self.function, &part, window)
            }
            _ => self.reduce_samples(&known, &rows, window, time_ms, parameter),
        }
    }

    /// `rows` is where the samples are in the timeline, if the function is `rate` or `increase`.
    #[inline]
    fn reduce_samples(
        &mut self,
        samples: &[Sample],
        rows: &Range<usize>,
        window: Window,
        time_ms: i64,
        parameter: f64,
    ) -> Option<f64> {
        let (first, last, count) = (*samples.first()?, *samples.last()?, samples.len());
        match self.function {
            WindowFunction::Summary(function) => Some(summarize(function, samples)),
            WindowFunction::Samples(function) => Some(self.reduce_each(function, samples, parameter)),
            WindowFunction::Trend(_) if count < 2 => None,
            WindowFunction::Trend(TrendFunction::Deriv) => Some(fit_line(samples, first.time_ms).0),
            WindowFunction::Trend(TrendFunction::PredictLinear) => {
                let (slope, intercept) = fit_line(samples, time_ms);
                Some(slope * parameter + intercept)
            }
            WindowFunction::Trend(function @ (TrendFunction::Irate | TrendFunction::Idelta)) => {
                let first = samples[count - 2];
                let reset_sum = if last.value < first.value { first.value } else { 0.0 };
                WindowChange { first, last, count: 2, reset_sum }.reduce(function, window)
            }
            WindowFunction::Trend(function) => {
                let count_before = |row| self.reset_rows.partition_point(|reset| *reset < row);
                let resets = &self.reset_rows[count_before(rows.start + 1)..count_before(rows.end)];
                let reset_sum = resets.iter().map(|row| self.timeline.samples[row - 1].value).sum();
                WindowChange { first, last, count, reset_sum }.reduce(function, window)
            }
        }
    }

    /// `samples` is not empty.
    fn reduce_each(&mut self, function: SampleFunction, samples: &[Sample], fraction: f64) -> f64 {
        let (first, last, values) =
            (samples[0], samples[samples.len() - 1], samples.iter().map(|it| it.value));
        let count_pairs = |holds: fn(f64, f64) -> bool| {
            samples.windows(2).filter(|pair| holds(pair[0].value, pair[1].value)).count() as f64
        };
        match function {
            SampleFunction::Changes => count_pairs(|a, b| a != b && !(a.is_nan() && b.is_nan())),
            SampleFunction::First => first.value,
            SampleFunction::Last => last.value,
            SampleFunction::Mad if values.clone().any(f64::is_nan) => f64::NAN,
            SampleFunction::Mad => {
                let median = self.quantile_of(0.5, values.clone());
                self.quantile_of(0.5, values.map(|value| (value - median).abs()))
            }
            SampleFunction::Quantile => self.quantile_of(fraction, values),
            SampleFunction::Resets => count_pairs(|before, after| after < before),
            SampleFunction::Stddev => variance(values).sqrt(),
            SampleFunction::Stdvar => variance(values),
            SampleFunction::TimeOfFirst => ms_to_seconds(first.time_ms),
            SampleFunction::TimeOfLast => ms_to_seconds(last.time_ms),
            SampleFunction::TimeOfMax => time_of_extreme(samples, f64::ge),
            SampleFunction::TimeOfMin => time_of_extreme(samples, f64::le),
        }
    }

    fn quantile_of(&mut self, fraction: f64, values: impl Iterator<Item = f64>) -> f64 {
        self.scratch.clear();
        self.scratch.extend(values);
        quantile(fraction, &mut self.scratch)
    }
}

/// Overlapping windows read each sample many times, so only the part that the function needs is computed.
fn summarize(function: SummaryFunction, samples: &[Sample]) -> f64 {
    let values = samples.iter().map(|sample| sample.value);
    match function {
        SummaryFunction::Avg => RunningMean::from_iter(values).mean(),
        SummaryFunction::Count => samples.len() as f64,
        SummaryFunction::Max => values.fold(f64::NAN, f64::max),
        SummaryFunction::Min => values.fold(f64::NAN, f64::min),
        SummaryFunction::Present => 1.0,
        SummaryFunction::Sum => CompensatedSum::from_iter(values).total(),
    }
}

/// The function of a window whose samples are those of `rollup`. `irate` and `idelta` get the mean of its intervals.
fn reduce_rollup(function: WindowFunction, rollup: &DetailedRollup, window: Window) -> Option<f64> {
    let DetailedRollup { first, last, count, reset_sum, .. } = *rollup;
    Some(match function {
        WindowFunction::Summary(SummaryFunction::Avg) => rollup.sum / count as f64,
        WindowFunction::Summary(SummaryFunction::Count) => count as f64,
        WindowFunction::Summary(SummaryFunction::Max) => rollup.max,
        WindowFunction::Summary(SummaryFunction::Min) => rollup.min,
        WindowFunction::Summary(SummaryFunction::Present) => 1.0,
        WindowFunction::Summary(SummaryFunction::Sum) => rollup.sum,
        WindowFunction::Trend(function) => {
            WindowChange { first, last, count: count as usize, reset_sum }.reduce(function, window)?
        }
        WindowFunction::Samples(SampleFunction::Changes) => rollup.changes as f64,
        WindowFunction::Samples(SampleFunction::First) => first.value,
        WindowFunction::Samples(SampleFunction::Last) => last.value,
        WindowFunction::Samples(SampleFunction::Resets) => rollup.resets as f64,
        WindowFunction::Samples(SampleFunction::TimeOfFirst) => ms_to_seconds(first.time_ms),
        WindowFunction::Samples(SampleFunction::TimeOfLast) => ms_to_seconds(last.time_ms),
        WindowFunction::Samples(_) => unreachable!("this function needs each sample"),
    })
}

impl WindowChange {
    #[inline]
    fn reduce(self, function: TrendFunction, window: Window) -> Option<f64> {
        let Self { first, last, count, reset_sum } = self;
        // A sample that was sent again after its rollup is two samples with one time.
        if first.time_ms == last.time_ms {
            return None;
        }
        let (delta, increase) = (last.value - first.value, last.value + (reset_sum - first.value));
        let seconds = ms_to_seconds(last.time_ms - first.time_ms);
        let scale = |counter_increase| self.extrapolate(window, counter_increase) / seconds;
        Some(match function {
            TrendFunction::Delta => delta * scale(None),
            TrendFunction::Increase => increase * scale(Some(increase)),
            TrendFunction::Rate => increase * (scale(Some(increase)) / ms_to_seconds(window.length_ms())),
            TrendFunction::Idelta => delta / (count - 1) as f64,
            TrendFunction::Irate => increase / seconds,
            TrendFunction::Deriv | TrendFunction::PredictLinear => unreachable!("a line needs each sample"),
        })
    }

    /// The seconds of `window` during which the series presumably existed, by Prometheus' rule: up to an edge if a sample is near
    /// it, otherwise half an interval beyond the outermost sample. A counter is never extended to below zero.
    #[inline]
    fn extrapolate(self, window: Window, counter_increase: Option<f64>) -> f64 {
        let Self { first, last, count, .. } = self;
        let sampled = ms_to_seconds(last.time_ms - first.time_ms);
        let interval = sampled / (count - 1) as f64;
        let guess = |gap: f64| if gap < 1.1 * interval { gap } else { interval / 2.0 };
        let mut before = guess(ms_to_seconds(first.time_ms - window.start_ms));
        if let Some(increase) = counter_increase.filter(|increase| *increase > 0.0 && first.value >= 0.0) {
            before = before.min(sampled * (first.value / increase));
        }
        sampled + before + guess(ms_to_seconds(window.end_ms - last.time_ms))
    }
}

/// The least-squares line through `points`: its slope per second, and its value at `origin_ms`.
fn fit_line(points: &[Sample], origin_ms: i64) -> (f64, f64) {
    let level = points[0].value;
    if level.is_finite() && points.iter().all(|point| point.value == level) {
        return (0.0, level);
    }
    let mut sums = [CompensatedSum::default(); 4];
    for point in points {
        let (x, y) = (ms_to_seconds(point.time_ms - origin_ms), point.value);
        sums.iter_mut().zip([x, y, x * y, x * x]).for_each(|(sum, term)| sum.add(term));
    }
    let ([x, y, xy, xx], count) = (sums.map(CompensatedSum::total), points.len() as f64);
    let slope = (xy - x * y / count) / (xx - x * x / count);
    (slope, y / count - slope * x / count)
}

/// The time in seconds of the last point that `beats` all before it.
fn time_of_extreme(points: &[Sample], beats: fn(&f64, &f64) -> bool) -> f64 {
    let pick = |best: Sample, point: &Sample| {
        if best.value.is_nan() || beats(&point.value, &best.value) { *point } else { best }
    };
    ms_to_seconds(points.iter().fold(points[0], pick).time_ms)
}
