//! The functions of range vectors, such as `rate` and `avg_over_time`, for one series.

use crate::duration::ms_to_seconds;
use crate::functions::{SampleFunction, SummaryFunction, TrendFunction, WindowFunction};
use crate::statistics::{CompensatedSum, quantile, variance};
use crate::timeline::{CounterReset, SeriesPoints, Window, WindowCursor};
use service_series::Sample;
use std::ops::Range;

/// Applies a function to the windows of one series, which must never move back.
pub(crate) struct WindowReducer<'a> {
    function: WindowFunction,
    timeline: &'a SeriesPoints,
    cursor: WindowCursor,
    /// Found once, so that a rate costs the same for every length of window. Empty for functions of gauges.
    resets: Vec<CounterReset>,
    /// Reused by the functions that reorder values.
    scratch: Vec<f64>,
}

impl<'a> WindowReducer<'a> {
    /// Roughly the most that a reducer allocates: a reset or a reordered value for each point.
    pub(crate) fn working_bytes(function: WindowFunction, timeline: &SeriesPoints) -> usize {
        match function {
            WindowFunction::Summary(_) => 0,
            WindowFunction::Trend(_) | WindowFunction::Samples(_) => size_of_val(timeline.points()),
        }
    }

    pub(crate) fn new(function: WindowFunction, timeline: &'a SeriesPoints) -> Self {
        let resets = match function {
            WindowFunction::Trend(TrendFunction::Rate | TrendFunction::Increase | TrendFunction::Irate)
            | WindowFunction::Samples(SampleFunction::Resets) => timeline.counter_resets(),
            _ => Vec::new(),
        };
        Self { function, timeline, cursor: WindowCursor::default(), resets, scratch: Vec::new() }
    }

    /// `time_ms` is the step's time, before `offset` and `@`. `parameter` is the function's scalar argument, if it has one.
    pub(crate) fn reduce(&mut self, window: Window, time_ms: i64, parameter: f64) -> Option<f64> {
        match self.function {
            WindowFunction::Summary(function) => self.reduce_summary(function, window),
            WindowFunction::Trend(function) => self.reduce_trend(function, window, time_ms, parameter),
            WindowFunction::Samples(function) => self.reduce_samples(function, window, parameter),
        }
    }

    fn reduce_summary(&mut self, function: SummaryFunction, window: Window) -> Option<f64> {
        let mut summary = self.timeline.summarize_rollups(window);
        let values = self.timeline.raw_samples(&mut self.cursor, window).iter().map(|sample| sample.value);
        summary.count += values.len() as f64;
        // Overlapping windows read each sample many times, so only the part that the function needs is computed.
        match function {
            SummaryFunction::Avg | SummaryFunction::Sum => values.for_each(|value| summary.sum.add(value)),
            SummaryFunction::Max => summary.max = values.fold(summary.max, f64::max),
            SummaryFunction::Min => summary.min = values.fold(summary.min, f64::min),
            SummaryFunction::Count | SummaryFunction::Present => {}
        }
        if summary.count == 0.0 {
            // The rollup counts towards the next window, so it gives this one a level but nothing to add up.
            let rollup = self.timeline.nearest_rollup(window)?;
            if !matches!(function, SummaryFunction::Count | SummaryFunction::Sum) {
                summary.add_many(rollup.count as f64, rollup.sum, rollup.min, rollup.max);
            }
        }
        Some(match function {
            SummaryFunction::Avg => summary.mean(),
            SummaryFunction::Count => summary.count,
            SummaryFunction::Max => summary.max,
            SummaryFunction::Min => summary.min,
            SummaryFunction::Present => 1.0,
            SummaryFunction::Sum => summary.sum.total(),
        })
    }

    fn reduce_trend(
        &mut self,
        function: TrendFunction,
        window: Window,
        time_ms: i64,
        ahead: f64,
    ) -> Option<f64> {
        let mut indexes = self.cursor.advance(self.timeline.points(), window);
        let is_widened = indexes.len() < 2;
        if is_widened {
            indexes = self.timeline.widen_to_pair(window)?;
        }
        if matches!(function, TrendFunction::Irate | TrendFunction::Idelta) {
            indexes.start = indexes.end - 2;
        }
        let points = &self.timeline.points()[indexes.clone()];
        let (first, last) = (points[0], points[points.len() - 1]);
        let lost: f64 = self.resets_in(&indexes).iter().map(|reset| reset.lost).sum();
        let (change, seconds) =
            (last.value + (lost - first.value), ms_to_seconds(last.time_ms - first.time_ms));
        let window_seconds = ms_to_seconds(window.length_ms());
        let scale = |is_counter: bool| match is_widened {
            true => window_seconds / seconds,
            false => extrapolate(self.timeline, points, window, is_counter.then_some(change)) / seconds,
        };
        Some(match function {
            TrendFunction::Delta => change * scale(false),
            TrendFunction::Increase => change * scale(true),
            TrendFunction::Rate => change * (scale(true) / window_seconds),
            TrendFunction::Idelta => change,
            TrendFunction::Irate => change / seconds,
            TrendFunction::Deriv => fit_line(points, first.time_ms).0,
            TrendFunction::PredictLinear => {
                let (slope, intercept) = fit_line(points, time_ms);
                slope * ahead + intercept
            }
        })
    }

    fn reduce_samples(&mut self, function: SampleFunction, window: Window, fraction: f64) -> Option<f64> {
        let mut indexes = self.cursor.advance(self.timeline.points(), window);
        if indexes.is_empty() {
            indexes = self.timeline.widen_to_point(window)?;
        }
        let points = &self.timeline.points()[indexes.clone()];
        let (first, last, values) =
            (points[0], points[points.len() - 1], points.iter().map(|point| point.value));
        Some(match function {
            SampleFunction::Changes => {
                let differ = |a: f64, b: f64| a != b && !(a.is_nan() && b.is_nan());
                points.windows(2).filter(|pair| differ(pair[0].value, pair[1].value)).count() as f64
            }
            SampleFunction::First => first.value,
            SampleFunction::Last => last.value,
            SampleFunction::Mad => {
                let median = self.quantile_of(0.5, values.clone());
                self.quantile_of(0.5, values.map(|value| (value - median).abs()))
            }
            SampleFunction::Quantile => self.quantile_of(fraction, values),
            SampleFunction::Resets => self.resets_in(&indexes).len() as f64,
            SampleFunction::Stddev => variance(values).sqrt(),
            SampleFunction::Stdvar => variance(values),
            SampleFunction::TimeOfFirst => ms_to_seconds(first.time_ms),
            SampleFunction::TimeOfLast => ms_to_seconds(last.time_ms),
            SampleFunction::TimeOfMax => time_of_extreme(points, f64::ge),
            SampleFunction::TimeOfMin => time_of_extreme(points, f64::le),
        })
    }

    fn quantile_of(&mut self, fraction: f64, values: impl Iterator<Item = f64>) -> f64 {
        self.scratch.clear();
        self.scratch.extend(values);
        quantile(fraction, &mut self.scratch)
    }

    /// The resets between the points at `indexes`.
    fn resets_in(&self, indexes: &Range<usize>) -> &[CounterReset] {
        let count_before = |index| self.resets.partition_point(|reset| reset.index < index);
        &self.resets[count_before(indexes.start + 1)..count_before(indexes.end)]
    }
}

/// The seconds of `window` during which the series presumably existed, by Prometheus' rule: up to an edge if a sample is near
/// it, otherwise half an interval beyond the outermost sample. A counter is never extended to below zero. An edge within a
/// rollup's span needs no guess, and the rule would fail there: hours and minutes have no common interval.
fn extrapolate(
    timeline: &SeriesPoints,
    points: &[Sample],
    window: Window,
    counter_increase: Option<f64>,
) -> f64 {
    let (first, last) = (points[0], points[points.len() - 1]);
    let sampled = ms_to_seconds(last.time_ms - first.time_ms);
    let interval = sampled / (points.len() - 1) as f64;
    let guess = |gap: f64| if gap < 1.1 * interval { gap } else { interval / 2.0 };
    let mut before = ms_to_seconds(first.time_ms - window.start_ms);
    if !timeline.is_within_span(window.start_ms) {
        before = guess(before);
        if let Some(increase) = counter_increase.filter(|increase| *increase > 0.0 && first.value >= 0.0) {
            before = before.min(sampled * (first.value / increase));
        }
    }
    let after = ms_to_seconds(window.end_ms - last.time_ms);
    sampled + before + if timeline.is_within_span(window.end_ms) { after } else { guess(after) }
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
