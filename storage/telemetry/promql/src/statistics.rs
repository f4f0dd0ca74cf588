//! The arithmetic that aggregations and window functions share, with Prometheus' treatment of NaN.

use std::cmp::Ordering;

/// A sum that keeps the low bits which plain addition loses (Neumaier's method).
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct CompensatedSum {
    sum: f64,
    lost: f64,
}

impl CompensatedSum {
    #[inline]
    pub(crate) fn add(&mut self, value: f64) {
        let sum = self.sum + value;
        let (larger, smaller) =
            if self.sum.abs() >= value.abs() { (self.sum, value) } else { (value, self.sum) };
        self.lost += (larger - sum) + smaller;
        self.sum = sum;
    }

    pub(crate) fn total(self) -> f64 {
        if self.sum.is_finite() { self.sum + self.lost } else { self.sum }
    }
}

/// The count, sum and extremes of some values. The extremes are NaN only if all values are.
#[derive(Clone, Copy, Debug)]
pub(crate) struct ValueSummary {
    /// Has a fraction if a rollup counts in part.
    pub(crate) count: f64,
    pub(crate) sum: CompensatedSum,
    pub(crate) min: f64,
    pub(crate) max: f64,
}

impl ValueSummary {
    pub(crate) const EMPTY: Self =
        Self { count: 0.0, sum: CompensatedSum { sum: 0.0, lost: 0.0 }, min: f64::NAN, max: f64::NAN };

    #[inline]
    pub(crate) fn add(&mut self, value: f64) {
        self.add_many(1.0, value, value, value);
    }

    #[inline]
    pub(crate) fn add_many(&mut self, count: f64, sum: f64, min: f64, max: f64) {
        self.count += count;
        self.sum.add(sum);
        (self.min, self.max) = (self.min.min(min), self.max.max(max));
    }

    pub(crate) fn mean(&self) -> f64 {
        self.sum.total() / self.count
    }
}

/// The population variance, by Welford's method, which gives exactly 0 for equal values.
pub(crate) fn variance(values: impl Iterator<Item = f64>) -> f64 {
    let (mut count, mut mean, mut squares) = (0.0, 0.0, 0.0);
    for value in values {
        count += 1.0;
        let distance = value - mean;
        mean += distance / count;
        squares += distance * (value - mean);
    }
    squares / count
}

/// The result of every quantile function for a `fraction` that is not between 0 and 1.
pub(crate) fn out_of_range_quantile(fraction: f64) -> Option<f64> {
    (!(0.0..=1.0).contains(&fraction)).then_some(fraction * f64::INFINITY)
}

/// Interpolates between the two nearest of `values`, which it reorders. They must not be empty; NaN is the smallest.
pub(crate) fn quantile(fraction: f64, values: &mut [f64]) -> f64 {
    if let Some(result) = out_of_range_quantile(fraction) {
        return result;
    }
    let order = |a: &f64, b: &f64| compare_nan_last(*b, *a, true);
    let rank = fraction * (values.len() - 1) as f64;
    let (_, lower, above) = values.select_nth_unstable_by(rank as usize, order);
    let upper = above.iter().copied().min_by(order).unwrap_or(*lower);
    *lower * (1.0 - rank.fract()) + upper * rank.fract()
}

/// Orders values with NaN at the end, in either direction.
pub(crate) fn compare_nan_last(a: f64, b: f64, is_descending: bool) -> Ordering {
    match a.partial_cmp(&b) {
        Some(order) if is_descending => order.reverse(),
        Some(order) => order,
        None => a.is_nan().cmp(&b.is_nan()),
    }
}
