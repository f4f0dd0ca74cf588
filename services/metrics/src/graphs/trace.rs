//! Turns a series into the line of a chart: at most one point for each step, interrupted where data is missing.
//!
//! A point that stands for several samples has their average and their extremes, so that zooming out loses no spike. A gap is
//! judged by the series' own interval, so that zooming in does not dissolve the line of a sender that reports once a minute.

use common::sort::SortIndirect;
use schemars::JsonSchema;
use serde::Serialize;
use service_series::{Rollup, Sample, Series};

/// One series in one time range. The statistics are those of the stored samples for a plain selector, else of the points.
#[derive(Debug, PartialEq, Serialize, JsonSchema)]
pub(super) struct GraphTrace {
    /// At least one; data is missing between them.
    pub(super) runs: Vec<GraphSegment>,
    pub(super) last: f64,
    pub(super) min: f64,
    pub(super) avg: f64,
    pub(super) max: f64,
}

/// Consecutive points.
#[derive(Debug, PartialEq, Serialize, JsonSchema)]
pub(super) struct GraphSegment {
    /// The time of each point's last sample.
    times_ms: Vec<i64>,
    /// The average of each point's samples.
    values: Vec<f64>,
    /// Their minimum; missing if no point has differing samples.
    #[serde(skip_serializing_if = "Option::is_none")]
    lows: Option<Vec<f64>>,
    /// Their maximum; present together with `lows`.
    #[serde(skip_serializing_if = "Option::is_none")]
    highs: Option<Vec<f64>>,
}

impl GraphTrace {
    /// The trace of stored data; `None` if it has no finite value.
    pub(super) fn from_stored(series: &Series, step_ms: i64) -> Option<Self> {
        let mut items: Vec<Rollup> =
            series.rollups.iter().copied().chain(series.samples.iter().map(to_rollup)).collect();
        items.sort_indirect_by_key(|item| item.last_ms);
        let interval_ms = median_interval_ms(&items);
        // One missed sample is not yet a gap, and neither is what a step cannot show.
        let is_gap = |before: &Rollup, after: &Rollup| {
            let expected_ms = interval_ms.max(before.width_ms).max(after.width_ms);
            after.last_ms - before.last_ms > step_ms.max(expected_ms * 5 / 2)
        };
        Self::from_items(&items, step_ms, is_gap)
    }

    /// The trace of a range query's result, which has one sample for each step with a value.
    pub(super) fn from_evaluated(samples: &[Sample], step_ms: i64) -> Option<Self> {
        let items: Vec<Rollup> = samples.iter().map(to_rollup).collect();
        Self::from_items(&items, step_ms, |before, after| after.last_ms - before.last_ms > step_ms)
    }

    /// What building the trace of this many points needs: each as a rollup, and as much again for sorting.
    pub(super) fn working_bytes(points: usize) -> usize {
        2 * points * size_of::<Rollup>()
    }

    pub(super) fn memory_bytes(&self) -> usize {
        let of_run = |run: &GraphSegment| {
            size_of_val(run) + size_of_val(&run.values[..]) * if run.lows.is_some() { 4 } else { 2 }
        };
        2 * size_of::<Self>() + self.runs.iter().map(of_run).sum::<usize>()
    }

    pub(super) fn later_by(mut self, offset_ms: i64) -> Self {
        self.runs.iter_mut().flat_map(|run| &mut run.times_ms).for_each(|time_ms| *time_ms += offset_ms);
        self
    }

    fn from_items(items: &[Rollup], step_ms: i64, is_gap: impl Fn(&Rollup, &Rollup) -> bool) -> Option<Self> {
        // Steps end at multiples of their length, so that a refresh does not regroup the samples.
        let step_of = |item: &Rollup| (item.last_ms - 1).div_euclid(step_ms);
        let (mut runs, mut is_interrupted) = (Vec::<Vec<Rollup>>::new(), true);
        for step in items.chunk_by(|before, after| step_of(before) == step_of(after)) {
            let mut finite = step.iter().filter(|item| is_finite(item)).peekable();
            let first = finite.peek().copied();
            if let Some((first, point)) = first.zip(finite.copied().reduce(merge)) {
                match runs.last_mut() {
                    Some(run) if !is_interrupted && run.last().is_some_and(|last| !is_gap(last, first)) => {
                        run.push(point)
                    }
                    _ => runs.push(vec![point]),
                }
            }
            // A stale marker, a NaN or an infinity ends the line.
            is_interrupted = step.last().is_some_and(|item| !is_finite(item));
        }
        let total = runs.iter().flatten().copied().reduce(merge)?;
        let runs = runs.iter().map(|points| GraphSegment::from_points(points)).collect();
        Some(Self { runs, last: total.last, min: total.min, avg: average(&total), max: total.max })
    }
}

impl GraphSegment {
    fn from_points(points: &[Rollup]) -> Self {
        let column = |value: fn(&Rollup) -> f64| points.iter().map(value).collect();
        let has_spread = points.iter().any(|point| point.min < point.max);
        Self {
            times_ms: points.iter().map(|point| point.last_ms).collect(),
            values: column(average),
            lows: has_spread.then(|| column(|point| point.min)),
            highs: has_spread.then(|| column(|point| point.max)),
        }
    }
}

fn to_rollup(&Sample { time_ms, value }: &Sample) -> Rollup {
    Rollup { last_ms: time_ms, width_ms: 0, count: 1, sum: value, min: value, max: value, last: value }
}

fn merge(before: Rollup, after: Rollup) -> Rollup {
    let (count, sum) = (before.count + after.count, before.sum + after.sum);
    Rollup { count, sum, min: before.min.min(after.min), max: before.max.max(after.max), ..after }
}

/// Within the extremes, even if the sum was rounded or has overflowed.
fn average(point: &Rollup) -> f64 {
    (point.sum / point.count as f64).max(point.min).min(point.max)
}

fn is_finite(item: &Rollup) -> bool {
    item.count > 0 && [item.sum, item.min, item.max, item.last].iter().all(|value| value.is_finite())
}

fn median_interval_ms(items: &[Rollup]) -> i64 {
    let mut intervals: Vec<i64> = items.windows(2).map(|pair| pair[1].last_ms - pair[0].last_ms).collect();
    let Some(last) = intervals.len().checked_sub(1) else { return 0 };
    *intervals.select_nth_unstable(last / 2).1
}

#[cfg(test)]
mod tests {
    use super::*;

    fn samples(points: impl IntoIterator<Item = (i64, f64)>) -> Vec<Sample> {
        points.into_iter().map(|(seconds, value)| Sample { time_ms: seconds * 1000, value }).collect()
    }

    fn stored(samples: Vec<Sample>, step_seconds: i64) -> GraphTrace {
        GraphTrace::from_stored(&Series { samples, ..Series::default() }, step_seconds * 1000).unwrap()
    }

    fn run_lengths(trace: &GraphTrace) -> Vec<usize> {
        trace.runs.iter().map(|run| run.values.len()).collect()
    }

    /// Single samples far above and below the rest stay visible in a step of an hour.
    #[test]
    fn zooming_out_keeps_spikes() {
        let value = |second| match second {
            100 => 3601.0,
            5000 => -3599.0,
            _ => 1.0,
        };
        let trace = stored(samples((1..=7200).map(|second| (second, value(second)))), 3600);
        let (lows, highs) = (Some(vec![1.0, -3599.0]), Some(vec![3601.0, 1.0]));
        assert_eq!(
            trace.runs,
            [GraphSegment { times_ms: vec![3_600_000, 7_200_000], values: vec![2.0, 0.0], lows, highs }]
        );
        assert_eq!([trace.last, trace.min, trace.avg, trace.max], [1.0, -3599.0, 1.0, 3601.0]);
    }

    /// A slow sender's line is whole at any step, and ends where two samples are missing.
    #[test]
    fn gaps_follow_the_senders_interval() {
        let minutes = [10, 20, 30, 50, 60, 90, 100];
        assert_eq!(run_lengths(&stored(samples(minutes.map(|minute| (minute * 60, 1.0))), 1)), [5, 2]);
    }

    /// Values that JSON cannot express interrupt the line and count for nothing.
    #[test]
    fn markers_and_infinities_interrupt() {
        let mut all = samples([(1, 1.0), (2, f64::INFINITY), (3, 3.0), (4, 5.0)]);
        all.extend([Sample::stale(5000), Sample { time_ms: 6000, value: 7.0 }]);
        let trace = stored(all, 1);
        assert_eq!((run_lengths(&trace), trace.avg), (vec![1, 2, 1], 4.0));
        assert_eq!(GraphTrace::from_evaluated(&samples([(1, f64::NAN)]), 1000), None);
    }

    /// Rollups join the samples after them, and weigh as much as the samples that they replaced.
    #[test]
    fn rollups_count_their_samples() {
        let hour = |number: i64| Rollup {
            last_ms: number * 3_600_000,
            width_ms: 3_600_000,
            count: 45,
            sum: 45.0,
            min: 0.0,
            max: 9.0,
            last: 1.0,
        };
        let recent = samples((1..=10).map(|number| (7200 + number * 10, 11.0)));
        let series = Series { samples: recent, rollups: vec![hour(1), hour(2)], ..Series::default() };
        let trace = GraphTrace::from_stored(&series, 10_000).unwrap();
        assert_eq!((run_lengths(&trace), trace.avg, trace.min), (vec![12], 2.0, 0.0));
    }

    /// A step without a result is a gap.
    #[test]
    fn missing_steps_are_gaps() {
        let trace = GraphTrace::from_evaluated(&samples([(7, 1.0), (17, 2.0), (37, 3.0)]), 10_000).unwrap();
        assert_eq!((run_lengths(&trace), &trace.runs[0].lows), (vec![2, 1], &None));
    }
}
