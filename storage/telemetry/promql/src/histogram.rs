//! `histogram_quantile` over classic histograms: one cumulative count for each upper bound, in the label `le`.

use crate::budget::EvaluationBudget;
use crate::error::QueryError;
use crate::statistics::out_of_range_quantile;
use crate::vector::{StepSeries, Vector, drop_names, group_series, with_label};

const BOUND_LABEL: &str = "le";

/// Counts that differ by less than this share differ only by rounding.
const COUNT_TOLERANCE: f64 = 1e-12;

#[derive(Clone, Copy)]
struct Bucket {
    bound: f64,
    count: f64,
}

/// `fractions` has a value for each step. Series without a numeric bound are ignored.
pub(crate) fn histogram_quantile(
    fractions: &[f64],
    vector: Vector,
    budget: &EvaluationBudget,
) -> Result<Vector, QueryError> {
    let (mut results, mut buckets) = (Vector::new(), Vec::new());
    for (labels, members) in group_series(vector, budget, |labels| with_label(labels, BOUND_LABEL, ""))? {
        let mut bounded: Vec<(f64, &StepSeries)> =
            members.iter().filter_map(|series| Some((upper_bound(series)?, series))).collect();
        bounded.sort_by(|a, b| a.0.total_cmp(&b.0));
        results.push(StepSeries::from_fn(labels, fractions.len(), budget, |step| {
            buckets.clear();
            for &(bound, series) in &bounded {
                buckets.extend(series.values[step].get().map(|count| Bucket { bound, count }));
            }
            (!buckets.is_empty()).then(|| bucket_quantile(fractions[step], &mut buckets))
        })?);
    }
    drop_names(results)
}

fn upper_bound(series: &StepSeries) -> Option<f64> {
    series.labels.get(BOUND_LABEL)?.parse().ok().filter(|bound: &f64| !bound.is_nan())
}

/// Interpolates within the bucket that holds the quantile. `buckets` is ordered by bound, and not empty.
fn bucket_quantile(fraction: f64, buckets: &mut Vec<Bucket>) -> f64 {
    if let Some(result) = out_of_range_quantile(fraction) {
        return result;
    }
    normalize(buckets);
    let [finite @ .., total] = buckets.as_slice() else { return f64::NAN };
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

/// Merges buckets with the same bound, such as `1` and `1.0`, and makes the counts cumulative again where a scrape caught
/// them at different moments.
fn normalize(buckets: &mut Vec<Bucket>) {
    buckets.dedup_by(|bucket, kept| {
        let is_same = bucket.bound == kept.bound;
        if is_same {
            kept.count += bucket.count;
        }
        is_same
    });
    for index in 1..buckets.len() {
        let (below, count) = (buckets[index - 1].count, buckets[index].count);
        if count - below < COUNT_TOLERANCE * (count.abs() + below.abs()).min(f64::MAX) {
            buckets[index].count = below;
        }
    }
}
