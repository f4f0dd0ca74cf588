//! One series' samples and rollups as selectors see them. This file holds the rules for rollups.
//!
//! A rollup knows its first and last sample, and never spans a stale marker or a gap in which the series was absent. So whole rollups
//! give the same result as their samples did. Where a window's edge or a step lies within one, its samples are taken to be evenly
//! spaced, and the result is marked as an estimate. Adjacent windows still count each sample once.

use crate::warnings::{EstimateCause, EstimateCauses};
use service_series::{DetailedRollup, DetailedSeries, LOOKBACK_MS, RollupAccuracy, Sample, in_time_order};
use std::ops::Range;

/// Near the square root of the points in a month, which makes the work for a window of that length least.
const RUN_POINTS: usize = 256;

/// The times in `(start_ms, end_ms]`.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Window {
    pub(crate) start_ms: i64,
    pub(crate) end_ms: i64,
}

impl Window {
    pub(crate) fn length_ms(self) -> i64 {
        self.end_ms - self.start_ms
    }

    /// Whether it may have only some of the samples of a rollup that it overlaps.
    pub(crate) fn divides(self, rollup: &DetailedRollup) -> bool {
        rollup.start_ms <= self.start_ms || self.end_ms < rollup.last.time_ms
    }
}

/// A series, and how far windows that never move back have got in it. Finding them all takes time linear in its length.
pub(crate) struct SeriesTimeline<'a> {
    pub(crate) samples: &'a [Sample],
    rollups: &'a [DetailedRollup],
    sample_rows: Range<usize>,
    rollup_rows: Range<usize>,
    /// One rollup of each [`RUN_POINTS`] samples and rollups in turn; empty until a long window needs them.
    runs: Vec<DetailedRollup>,
}

impl<'a> SeriesTimeline<'a> {
    /// What [`new`](Self::new) may allocate.
    pub(crate) fn added_bytes(series: &DetailedSeries) -> usize {
        match series.rollups.iter().filter(|rollup| has_all_samples(rollup)).count() {
            0 => 0,
            rollups => (series.samples.len() + 4 * rollups) * size_of::<Sample>(),
        }
    }

    /// Turns the rollups of one or two samples back into samples, so that every function is exact for slow senders.
    pub(crate) fn new(series: &'a mut DetailedSeries) -> Self {
        let DetailedSeries { samples, rollups, .. } = series;
        let count = samples.len();
        for rollup in rollups.extract_if(.., |rollup| has_all_samples(rollup)) {
            samples.extend([rollup.last, rollup.first].into_iter().take(rollup.count as usize).rev());
        }
        if samples.len() > count {
            #[expect(clippy::disallowed_methods, reason = "a hot path")]
            samples.sort_by_key(|sample| sample.time_ms);
        }
        Self { samples, rollups, sample_rows: 0..0, rollup_rows: 0..0, runs: Vec::new() }
    }

    /// The rows of the samples in `window`, and the rollups that may have samples in it.
    #[inline]
    pub(crate) fn advance(&mut self, window: Window) -> (Range<usize>, &'a [DetailedRollup]) {
        let Window { start_ms, end_ms } = window;
        advance_rows(
            &mut self.sample_rows,
            self.samples,
            |it| it.time_ms <= start_ms,
            |it| it.time_ms <= end_ms,
        );
        advance_rows(
            &mut self.rollup_rows,
            self.rollups,
            |it| it.last.time_ms <= start_ms,
            |it| it.start_ms <= end_ms,
        );
        (self.sample_rows.clone(), &self.rollups[self.rollup_rows.clone()])
    }

    /// The samples in any `window`, and the parts of rollups, in time order.
    pub(crate) fn parts(
        &self,
        window: Window,
        values: PartValues,
    ) -> impl Iterator<Item = DetailedRollup> + use<'a> {
        let (samples, rollups) = (self.samples, self.rollups);
        let samples = &samples[samples.partition_point(|it| it.time_ms <= window.start_ms)..];
        let rollups = &rollups[rollups.partition_point(|it| it.last.time_ms <= window.start_ms)..];
        let rollups = rollups.iter().take_while(move |it| it.start_ms <= window.end_ms);
        in_time_order(
            &samples[..samples.partition_point(|it| it.time_ms <= window.end_ms)],
            rollups.filter_map(move |it| part_within(it, window, values)),
        )
    }

    /// One rollup of the [parts](Self::parts) of the window that it has last advanced to. The series must have no stale markers.
    pub(crate) fn combine(&mut self, window: Window, values: PartValues) -> Option<DetailedRollup> {
        if self.runs.is_empty() && self.sample_rows.len() + self.rollup_rows.len() > 2 * RUN_POINTS {
            let mut all = in_time_order(self.samples, self.rollups.iter().copied());
            self.runs.extend(std::iter::from_fn(|| DetailedRollup::combine(all.by_ref().take(RUN_POINTS))));
        }
        let runs = &self.runs[self.runs.partition_point(|run| run.start_ms <= window.start_ms)..];
        let runs = &runs[..runs.partition_point(|run| run.last.time_ms <= window.end_ms)];
        let Some((first, last)) = runs.first().zip(runs.last()) else {
            return DetailedRollup::combine(self.parts(window, values));
        };
        let before = self.parts(Window { end_ms: first.start_ms - 1, ..window }, values);
        let after = self.parts(Window { start_ms: last.last.time_ms, ..window }, values);
        DetailedRollup::combine(before.chain(runs.iter().copied()).chain(after))
    }

    /// What an instant selector gives at `time_ms`. The sample's time may be an estimate without a cause, unless `needs_time`.
    #[inline]
    pub(crate) fn sample_at(
        &mut self,
        time_ms: i64,
        needs_time: bool,
        causes: &mut EstimateCauses,
    ) -> Option<Sample> {
        let window = Window { start_ms: time_ms - LOOKBACK_MS, end_ms: time_ms };
        let (rows, rollups) = self.advance(window);
        let mut latest = self.samples[rows].last().copied();
        for rollup in rollups.iter().rev() {
            if latest.is_some_and(|latest| latest.time_ms > rollup.last.time_ms) {
                break;
            }
            causes.insert_accuracy(rollup, true);
            // `changes` counts NaN too, which the extremes leave out.
            if time_ms < rollup.last.time_ms && (needs_time || rollup.changes > 0) {
                causes.insert_division(rollup);
            }
            // Samples are at most a lookback apart, but evenly spaced ones may be taken to lie just outside it.
            if let Some(part) = part_within(rollup, Window { start_ms: i64::MIN, ..window }, PartValues::Held)
            {
                latest = Some(part.last);
                break;
            }
        }
        latest.filter(|latest| !latest.is_stale())
    }

    /// The samples in `window`, and those of its rollups that are known.
    pub(crate) fn known_samples(&mut self, window: Window, causes: &mut EstimateCauses) -> Vec<Sample> {
        let (rows, rollups) = self.advance(window);
        let mut samples = self.samples[rows].to_vec();
        if !rollups.is_empty() {
            causes.insert(EstimateCause::NeedsSamples);
            let last = rollups.iter().map(|rollup| rollup.last);
            samples.extend(last.filter(|sample| sample.time_ms <= window.end_ms));
            #[expect(clippy::disallowed_methods, reason = "a hot path")]
            samples.sort_by_key(|sample| sample.time_ms);
        }
        samples
    }
}

/// How the first and last value of a rollup's part are estimated.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum PartValues {
    /// On the line from the rollup's first value to its last, so that each part has its share of the change.
    Interpolated,
    /// As a value that the series really had: `up` is never 0.4.
    Held,
}

/// The part of `rollup` within `window`, if its samples are evenly spaced. It keeps the extremes of the whole.
fn part_within(rollup: &DetailedRollup, window: Window, values: PartValues) -> Option<DetailedRollup> {
    let DetailedRollup { first, last, count, .. } = *rollup;
    let (intervals, length_ms) = (i128::from(count) - 1, i128::from(last.time_ms - first.time_ms));
    let count_until = |time_ms: i64| match time_ms {
        _ if time_ms >= last.time_ms => count,
        _ if time_ms < first.time_ms => 0,
        _ => ((i128::from(time_ms - first.time_ms + 1) * intervals - 1) / length_ms + 1) as u64,
    };
    let (from, to) = (count_until(window.start_ms), count_until(window.end_ms));
    if from >= to || to - from == count {
        return (from < to).then_some(*rollup);
    }
    let progress = |index: u64| index as f64 / intervals as f64;
    let sample = |index: u64| Sample {
        time_ms: first.time_ms + (length_ms * i128::from(index) / intervals) as i64,
        value: match values {
            _ if index == count - 1 => last.value,
            PartValues::Held if rollup.accuracy == RollupAccuracy::TotalsOnly => last.value,
            PartValues::Interpolated if index > 0 => {
                first.value + (last.value - first.value) * progress(index)
            }
            _ => first.value,
        },
    };
    let (begin, end, mut part) = (progress(from), progress(to - 1), *rollup);
    let share_of = |events: u64| ((events as f64 * end).round() - (events as f64 * begin).round()) as u64;
    (part.first, part.last, part.count) = (sample(from), sample(to - 1), to - from);
    (part.changes, part.resets) = (share_of(rollup.changes), share_of(rollup.resets));
    part.start_ms = part.first.time_ms;
    part.sum *= part.count as f64 / count as f64;
    part.reset_sum *= end - begin;
    Some(part)
}

fn has_all_samples(rollup: &DetailedRollup) -> bool {
    rollup.count <= 2 && rollup.accuracy == RollupAccuracy::Exact
}

/// Moves `rows` past the items that are before a window, and over those that it has reached.
#[inline]
fn advance_rows<T>(
    rows: &mut Range<usize>,
    items: &[T],
    is_before: impl Fn(&T) -> bool,
    is_reached: impl Fn(&T) -> bool,
) {
    rows.start += items[rows.start..].iter().take_while(|item| is_before(item)).count();
    rows.end = rows.end.max(rows.start);
    rows.end += items[rows.end..].iter().take_while(|item| is_reached(item)).count();
}
