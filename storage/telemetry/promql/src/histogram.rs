//! `histogram_quantile` and `histogram_fraction` over classic histograms: one cumulative count for each upper bound, in the label `le`.

use crate::budget::EvaluationBudget;
use crate::error::QueryError;
use crate::statistics::out_of_range_quantile;
use crate::vector::{StepSeries, Vector, drop_names, group_series, with_label};
use crate::warnings::QueryWarnings;
use common::sort::SortIndirect;

const BOUND_LABEL: &str = "le";

/// Counts that differ by less than this share differ only by rounding.
const COUNT_TOLERANCE: f64 = 1e-12;

#[derive(Clone, Copy)]
pub(crate) struct Bucket {
    bound: f64,
    count: f64,
}

/// Gives `reduce` each step's buckets of each histogram, ordered by bound. Series without a numeric bound are left out, with a warning.
pub(crate) fn reduce_histograms(
    vector: Vector,
    steps: usize,
    (budget, warnings): (&EvaluationBudget, &QueryWarnings),
    reduce: impl Fn(usize, &mut [Bucket]) -> f64,
) -> Result<Vector, QueryError> {
    if let Some(series) = vector.iter().find(|series| upper_bound(series).is_none()) {
        let value = series.labels.get(BOUND_LABEL).unwrap_or_default();
        let name = series.labels.name().map(|name| format!(" for metric name {name:?}")).unwrap_or_default();
        warnings.add_mistake(&format!(
            "bucket label {BOUND_LABEL:?} is missing or has a malformed value of {value:?}{name}"
        ));
    }
    let (mut results, mut buckets) = (Vector::new(), Vec::new());
    for (labels, members) in group_series(vector, budget, |labels| with_label(labels, BOUND_LABEL, ""))? {
        let mut bounded: Vec<(f64, &StepSeries)> =
            members.iter().filter_map(|series| Some((upper_bound(series)?, series))).collect();
        bounded.sort_indirect_by(|a, b| a.0.total_cmp(&b.0));
        results.push(StepSeries::from_fn(labels, steps, budget, |step| {
            buckets.clear();
            for &(bound, series) in &bounded {
                buckets.extend(series.values[step].get().map(|count| Bucket { bound, count }));
            }
            merge_equal_bounds(&mut buckets);
            (!buckets.is_empty()).then(|| reduce(step, &mut buckets))
        })?);
    }
    drop_names(results)
}

fn upper_bound(series: &StepSeries) -> Option<f64> {
    series.labels.get(BOUND_LABEL)?.parse().ok().filter(|bound: &f64| !bound.is_nan())
}

/// Interpolates within the bucket that holds the quantile. `buckets` is ordered by bound, and not empty.
pub(crate) fn bucket_quantile(fraction: f64, buckets: &mut [Bucket]) -> f64 {
    if let Some(result) = out_of_range_quantile(fraction) {
        return result;
    }
    make_cumulative(buckets);
    let [finite @ .., total] = &*buckets else { return f64::NAN };
    let Some(highest) = finite.last().filter(|_| total.bound == f64::INFINITY && total.count != 0.0) else {
        return f64::NAN;
    };
    let rank = fraction * total.count;
    let Some(index) = finite.iter().position(|bucket| bucket.count >= rank) else { return highest.bound };
    let bucket = finite[index];
    let below = match finite[..index].last() {
        Some(below) => *below,
        None if bucket.bound <= 0.0 => return bucket.bound,
        None => Bucket { bound: 0.0, count: 0.0 },
    };
    below.bound + (bucket.bound - below.bound) * ((rank - below.count) / (bucket.count - below.count))
}

/// The share of the observations between `lower` and `upper`. `buckets` is ordered by bound, and not empty.
pub(crate) fn bucket_fraction(lower: f64, upper: f64, buckets: &[Bucket]) -> f64 {
    let total = buckets[buckets.len() - 1];
    if total.bound != f64::INFINITY || total.count == 0.0 || lower.is_nan() || upper.is_nan() {
        return f64::NAN;
    }
    let count_until = |value| count_until(value, buckets).min(total.count);
    if lower < upper { (count_until(upper) - count_until(lower)) / total.count } else { 0.0 }
}

/// Interpolates the number of observations up to `value`. Those of a bucket without a finite width lie at its infinite end.
fn count_until(value: f64, buckets: &[Bucket]) -> f64 {
    let index = buckets.partition_point(|bucket| bucket.bound <= value);
    let Some(bucket) = buckets.get(index) else { return buckets[index - 1].count };
    let below = match buckets[..index].last() {
        Some(below) => *below,
        None if bucket.bound > 0.0 => Bucket { bound: 0.0, count: 0.0 },
        None => return if value == f64::NEG_INFINITY { 0.0 } else { bucket.count },
    };
    below.count + (bucket.count - below.count) * (value - below.bound).max(0.0) / (bucket.bound - below.bound)
}

/// Bounds such as `1` and `1.0` are the same.
fn merge_equal_bounds(buckets: &mut Vec<Bucket>) {
    buckets.dedup_by(|bucket, kept| {
        let is_same = bucket.bound == kept.bound;
        if is_same {
            kept.count += bucket.count;
        }
        is_same
    });
}

/// A scrape may have caught the counts at different moments.
fn make_cumulative(buckets: &mut [Bucket]) {
    for index in 1..buckets.len() {
        let (below, count) = (buckets[index - 1].count, buckets[index].count);
        if count - below < COUNT_TOLERANCE * (count.abs() + below.abs()).min(f64::MAX) {
            buckets[index].count = below;
        }
    }
}
