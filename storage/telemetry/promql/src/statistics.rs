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

impl FromIterator<f64> for CompensatedSum {
    fn from_iter<I: IntoIterator<Item = f64>>(values: I) -> Self {
        let mut sum = Self::default();
        values.into_iter().for_each(|value| sum.add(value));
        sum
    }
}

/// A mean that stays finite where the sum of its values would overflow.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct RunningMean {
    sum: CompensatedSum,
    count: u32,
    /// Whether the sum is of the values times [`Self::SCALE`].
    is_scaled: bool,
}

impl RunningMean {
    /// A power of two, so that scaling is exact.
    const SCALE: f64 = 1.0 / (1_u64 << 32) as f64;

    #[inline]
    pub(crate) fn add(&mut self, value: f64) {
        if !self.is_scaled && (self.sum.sum + value).is_infinite() {
            self.sum = CompensatedSum { sum: self.sum.sum * Self::SCALE, lost: self.sum.lost * Self::SCALE };
            self.is_scaled = true;
        }
        self.sum.add(if self.is_scaled { value * Self::SCALE } else { value });
        self.count += 1;
    }

    pub(crate) fn mean(self) -> f64 {
        self.sum.total() / f64::from(self.count) / if self.is_scaled { Self::SCALE } else { 1.0 }
    }
}

impl FromIterator<f64> for RunningMean {
    fn from_iter<I: IntoIterator<Item = f64>>(values: I) -> Self {
        let mut mean = Self::default();
        values.into_iter().for_each(|value| mean.add(value));
        mean
    }
}

/// The population variance, by Welford's method, which gives exactly 0 for equal values.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct RunningVariance {
    count: f64,
    mean: f64,
    squares: f64,
}

impl RunningVariance {
    #[inline]
    pub(crate) fn add(&mut self, value: f64) {
        self.count += 1.0;
        let distance = value - self.mean;
        self.mean += distance / self.count;
        self.squares += distance * (value - self.mean);
    }

    pub(crate) fn variance(self) -> f64 {
        self.squares / self.count
    }
}

pub(crate) fn variance(values: impl Iterator<Item = f64>) -> f64 {
    let mut running = RunningVariance::default();
    values.for_each(|value| running.add(value));
    running.variance()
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
