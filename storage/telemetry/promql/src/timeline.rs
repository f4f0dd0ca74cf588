//! One series' samples and rollups as selectors see them. This file holds the rules for rollups.
//!
//! A rollup stands for the samples of its *span*, which ends at its last sample. The spans of a continuous series leave no
//! gaps, so it has a value everywhere; and they do not reach past its end, so it is not added to its successor.
//!
//! - An instant selector sees each rollup's last sample, and looks back as far as the span that it is in.
//! - A window counts the rollups whose last sample it contains. If it is narrower than a rollup, it counts the share of the span
//!   that it covers. Either way, adjacent windows count each sample once.
//! - Functions of individual samples see the last samples. A window with too few of them widens to the nearest.

use crate::grid::LOOKBACK_MS;
use crate::statistics::ValueSummary;
use service_series::{Rollup, Sample};
use std::ops::Range;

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
}

/// Finds the samples of windows that never move back, in time linear in the number of samples.
#[derive(Default)]
pub(crate) struct WindowCursor {
    start: usize,
    end: usize,
}

impl WindowCursor {
    pub(crate) fn advance(&mut self, samples: &[Sample], window: Window) -> Range<usize> {
        let count_until = |from: usize, time_ms| {
            samples[from..].iter().take_while(|sample| sample.time_ms <= time_ms).count()
        };
        self.start += count_until(self.start, window.start_ms);
        self.end = self.end.max(self.start);
        self.end += count_until(self.end, window.end_ms);
        self.start..self.end
    }
}

/// A counter's fall between the point at `index` and the one before.
#[derive(Clone, Copy, Debug)]
pub(crate) struct CounterReset {
    pub(crate) index: usize,
    /// The value from which the counter fell.
    pub(crate) lost: f64,
}

struct RollupSpan {
    rollup: Rollup,
    /// The span is `(start_ms, rollup.last_ms]`, and never empty.
    start_ms: i64,
    /// The earliest start of this span and all later ones; late samples make spans overlap.
    earliest_start_ms: i64,
}

pub(crate) struct SeriesPoints {
    samples: Vec<Sample>,
    spans: Vec<RollupSpan>,
    /// The samples merged with each rollup's last sample; empty if there are no rollups.
    merged: Vec<Sample>,
}

impl SeriesPoints {
    /// What [`new`](Self::new) allocates, and what it needs for sorting.
    pub(crate) fn added_bytes(samples: &[Sample], rollups: &[Rollup]) -> usize {
        let merged = if rollups.is_empty() { 0 } else { samples.len() + rollups.len() };
        2 * merged * size_of::<Sample>() + rollups.len() * size_of::<RollupSpan>()
    }

    /// Both lists are ordered by time.
    pub(crate) fn new(samples: Vec<Sample>, rollups: &[Rollup]) -> Self {
        let mut merged: Vec<Sample> = rollups.iter().map(last_sample).collect();
        if !rollups.is_empty() {
            merged.extend_from_slice(&samples);
            merged.sort_by_key(|point| point.time_ms);
            merged.dedup_by_key(|point| point.time_ms);
        }
        let (mut spans, mut earliest_start_ms) = (Vec::with_capacity(rollups.len()), i64::MAX);
        for (index, rollup) in rollups.iter().enumerate().rev() {
            let start_ms = span_start_ms(rollups[..index].last(), rollup, rollups.get(index + 1));
            earliest_start_ms = earliest_start_ms.min(start_ms);
            spans.push(RollupSpan { rollup: *rollup, start_ms, earliest_start_ms });
        }
        spans.reverse();
        Self { samples, spans, merged }
    }

    /// For a range selector, which does not see stale markers.
    pub(crate) fn without_stale_markers(mut samples: Vec<Sample>, rollups: &[Rollup]) -> Self {
        if samples.iter().any(Sample::is_stale) {
            samples.retain(|sample| !sample.is_stale());
        }
        Self::new(samples, rollups)
    }

    /// The samples, and each rollup's last sample, by time.
    pub(crate) fn points(&self) -> &[Sample] {
        if self.spans.is_empty() { &self.samples } else { &self.merged }
    }

    /// What an instant selector gives at `time_ms`.
    pub(crate) fn point_at(&self, cursor: &mut WindowCursor, time_ms: i64) -> Option<Sample> {
        let (points, instant) = (self.points(), Window { start_ms: time_ms, end_ms: time_ms });
        let point = match points[..cursor.advance(points, instant).end].last().copied() {
            Some(latest) if latest.time_ms > time_ms - LOOKBACK_MS => latest,
            latest => {
                let span = self.spans_in(instant).next()?;
                latest.filter(|latest| latest.time_ms >= span.start_ms).unwrap_or(last_sample(&span.rollup))
            }
        };
        (!point.is_stale()).then_some(point)
    }

    /// The samples in `window` that are not rolled up.
    pub(crate) fn raw_samples(&self, cursor: &mut WindowCursor, window: Window) -> &[Sample] {
        &self.samples[cursor.advance(&self.samples, window)]
    }

    /// Summarizes the rollups that count towards `window`.
    pub(crate) fn summarize_rollups(&self, window: Window) -> ValueSummary {
        let mut summary = ValueSummary::EMPTY;
        for span in self.spans_in(window) {
            let rollup = &span.rollup;
            let share = if rollup.width_ms > window.length_ms() {
                let covered_ms = rollup.last_ms.min(window.end_ms) - span.start_ms.max(window.start_ms);
                covered_ms as f64 / (rollup.last_ms - span.start_ms) as f64
            } else if rollup.last_ms <= window.end_ms {
                1.0
            } else {
                continue;
            };
            summary.add_many(share * rollup.count as f64, share * rollup.sum, rollup.min, rollup.max);
        }
        summary
    }

    /// The first rollup whose span overlaps `window`.
    pub(crate) fn nearest_rollup(&self, window: Window) -> Option<&Rollup> {
        self.spans_in(window).next().map(|span| &span.rollup)
    }

    /// Whether a rollup shows that the series existed just after `time_ms`.
    pub(crate) fn is_within_span(&self, time_ms: i64) -> bool {
        self.nearest_rollup(Window { start_ms: time_ms, end_ms: time_ms + 1 }).is_some()
    }

    /// The point that stands in for an empty window within a rollup's span.
    pub(crate) fn widen_to_point(&self, window: Window) -> Option<Range<usize>> {
        let index = self.point_index(self.nearest_rollup(window)?);
        Some(index..index + 1)
    }

    /// The two points that stand in for a window with fewer, within a rollup's span.
    pub(crate) fn widen_to_pair(&self, window: Window) -> Option<Range<usize>> {
        let span = self.spans_in(window).next()?;
        let (points, index) = (self.points(), self.point_index(&span.rollup));
        if points[..index].last().is_some_and(|previous| previous.time_ms >= span.start_ms) {
            return Some(index - 1..index + 1);
        }
        are_adjacent(&span.rollup, points.get(index + 1)?.time_ms).then_some(index..index + 2)
    }

    /// Where a counter fell, by index of [`points`](Self::points). A rollup's extremes reveal resets that its last value hides.
    pub(crate) fn counter_resets(&self) -> Vec<CounterReset> {
        if self.spans.is_empty() {
            let falls = (1..).zip(self.samples.windows(2)).filter(|(_, pair)| pair[1].value < pair[0].value);
            return falls.map(|(index, pair)| CounterReset { index, lost: pair[0].value }).collect();
        }
        let (mut resets, mut rollups) = (Vec::new(), self.spans.iter().map(|span| &span.rollup).peekable());
        for (index, pair) in (1..).zip(self.points().windows(2)) {
            let (previous, point) = (pair[0], pair[1]);
            while rollups.next_if(|rollup| rollup.last_ms < point.time_ms).is_some() {}
            // The extremes say nothing about a late sample from the middle of the same bucket.
            let rollup = rollups.peek().filter(|rollup| {
                rollup.last_ms == point.time_ms && previous.time_ms <= bucket_start_ms(rollup)
            });
            let (min, max) = rollup.map_or((point.value, point.value), |rollup| (rollup.min, rollup.max));
            let fell_from_max = point.value < max;
            if max < previous.value || (min < previous.value && !fell_from_max) {
                resets.push(CounterReset { index, lost: previous.value });
            }
            if fell_from_max {
                resets.push(CounterReset { index, lost: max });
            }
        }
        resets
    }

    fn spans_in(&self, window: Window) -> impl Iterator<Item = &RollupSpan> {
        let first = self.spans.partition_point(|span| span.rollup.last_ms <= window.start_ms);
        let candidates =
            self.spans[first..].iter().take_while(move |span| span.earliest_start_ms < window.end_ms);
        candidates.filter(move |span| span.start_ms < window.end_ms)
    }

    fn point_index(&self, rollup: &Rollup) -> usize {
        self.merged.partition_point(|point| point.time_ms < rollup.last_ms)
    }
}

fn last_sample(rollup: &Rollup) -> Sample {
    Sample { time_ms: rollup.last_ms, value: rollup.last }
}

fn bucket_start_ms(rollup: &Rollup) -> i64 {
    (rollup.last_ms - 1).div_euclid(rollup.width_ms) * rollup.width_ms
}

/// Whether `later_ms` is no later than the bucket after the rollup's.
fn are_adjacent(rollup: &Rollup, later_ms: i64) -> bool {
    later_ms <= bucket_start_ms(rollup) + 2 * rollup.width_ms
}

/// A span starts at the last sample of the bucket before. Without one, the series began within the bucket, and the spacing of
/// the next rollup's samples tells about when.
fn span_start_ms(previous: Option<&Rollup>, rollup: &Rollup, next: Option<&Rollup>) -> i64 {
    let bucket_start_ms = bucket_start_ms(rollup);
    let bucket_before = bucket_start_ms - rollup.width_ms + 1..=bucket_start_ms;
    if let Some(previous) = previous.filter(|previous| bucket_before.contains(&previous.last_ms)) {
        return previous.last_ms;
    }
    let length_ms = match next.filter(|next| are_adjacent(rollup, next.last_ms)) {
        _ if rollup.count == 1 => 1,
        Some(next) => {
            ((next.last_ms - rollup.last_ms) as f64 * rollup.count as f64 / next.count as f64) as i64
        }
        None => rollup.width_ms,
    };
    rollup.last_ms - length_ms.clamp(1, rollup.last_ms - bucket_start_ms)
}
