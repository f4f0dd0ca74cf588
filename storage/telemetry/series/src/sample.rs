//! Samples, and the rollups that replace them.

use crate::labels::Labels;

/// The NaN with which Prometheus marks the end of a series.
pub const STALE_MARKER_BITS: u64 = 0x7ff0_0000_0000_0002;

pub(crate) const MINUTE_MS: i64 = 60_000;
pub(crate) const HOUR_MS: i64 = 60 * MINUTE_MS;
pub(crate) const DAY_MS: i64 = 24 * HOUR_MS;

/// A value at a time.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub struct Sample {
    /// Milliseconds since 1970.
    pub time_ms: i64,
    /// Stored bit for bit.
    pub value: f64,
}

/// What remains of the samples of one minute or hour. Like a range in PromQL, that bucket includes its end and not its start.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub struct Rollup {
    /// The time of the last sample.
    pub last_ms: i64,
    /// The length of the bucket.
    pub width_ms: i64,
    /// The number of samples, without stale markers.
    pub count: u64,
    /// Their sum.
    pub sum: f64,
    /// The least that is a number.
    pub min: f64,
    /// The greatest that is a number.
    pub max: f64,
    /// The last one.
    pub last: f64,
}

/// The data of a series. Each stored sample is either in `samples` or in one rollup. Late samples may lie between rollups.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Series {
    /// Its identity.
    pub labels: Labels,
    /// By time; no two have the same.
    pub samples: Vec<Sample>,
    /// By time.
    pub rollups: Vec<Rollup>,
}

impl Sample {
    /// A marker that the series has ended.
    pub fn stale(time_ms: i64) -> Self {
        Self { time_ms, value: f64::from_bits(STALE_MARKER_BITS) }
    }

    /// Whether it is such a marker.
    #[inline]
    pub fn is_stale(&self) -> bool {
        self.value.to_bits() == STALE_MARKER_BITS
    }
}

impl Series {
    pub(crate) fn new(labels: Labels) -> Self {
        Self { labels, samples: Vec::new(), rollups: Vec::new() }
    }

    /// The memory that it holds, in bytes.
    pub(crate) fn memory_bytes(&self) -> usize {
        let points =
            self.samples.capacity() * size_of::<Sample>() + self.rollups.capacity() * size_of::<Rollup>();
        size_of::<Self>() + self.labels.memory_bytes() + points
    }

    pub(crate) fn points(&self) -> usize {
        self.samples.len() + self.rollups.len()
    }

    /// Sorts data that is in the order of its appends. Of samples with one time, the last stays.
    pub(crate) fn normalize(&mut self) {
        if !self.samples.is_sorted_by(|a, b| a.time_ms < b.time_ms) {
            self.samples.sort_by_key(|sample| sample.time_ms);
            self.samples.dedup_by(|later, kept| {
                let is_duplicate = later.time_ms == kept.time_ms;
                if is_duplicate {
                    *kept = *later;
                }
                is_duplicate
            });
        }
        self.rollups.sort_by_key(|rollup| rollup.last_ms);
    }

    /// All data of a normalized series in buckets of `width_ms`, which is a multiple of its rollups' widths.
    pub(crate) fn roll_up(&self, width_ms: i64) -> Vec<Rollup> {
        let of_sample = |&Sample { time_ms, value }: &Sample| Rollup {
            last_ms: time_ms,
            width_ms,
            count: 1,
            sum: value,
            min: value,
            max: value,
            last: value,
        };
        let combine = |parts: &[Rollup]| Rollup {
            width_ms,
            count: parts.iter().map(|part| part.count).sum(),
            sum: decimal_sum(parts.iter().map(|part| part.sum)),
            min: parts.iter().fold(f64::NAN, |min, part| min.min(part.min)),
            max: parts.iter().fold(f64::NAN, |max, part| max.max(part.max)),
            ..parts[parts.len() - 1]
        };
        let mut rollups = self.rollups.iter().copied().peekable();
        let mut samples = self.samples.iter().filter(|sample| !sample.is_stale()).map(of_sample).peekable();
        let (mut buckets, mut parts) = (Vec::new(), Vec::new());
        // Bucket by bucket, because a rollup is several times as large as a sample.
        while let Some(first_ms) =
            rollups.peek().into_iter().chain(samples.peek()).map(|part| part.last_ms).min()
        {
            let bucket = bucket_of(first_ms, width_ms);
            let is_in_bucket = |part: &Rollup| bucket_of(part.last_ms, width_ms) == bucket;
            parts.clear();
            parts.extend(std::iter::from_fn(|| {
                rollups.next_if(is_in_bucket).or_else(|| samples.next_if(is_in_bucket))
            }));
            parts.sort_by_key(|part| part.last_ms);
            buckets.push(combine(&parts));
        }
        buckets
    }
}

/// The number of the minute, hour or day that contains `time_ms`.
pub(crate) fn bucket_of(time_ms: i64, width_ms: i64) -> i64 {
    time_ms.saturating_sub(1).div_euclid(width_ms)
}

/// Neumaier's compensated sum. A result within rounding error of a short decimal becomes that decimal, which takes far less room:
/// 0.1 + 0.2 is 0.3.
fn decimal_sum(values: impl Iterator<Item = f64>) -> f64 {
    let (mut sum, mut lost) = (0.0_f64, 0.0);
    for value in values {
        let next = sum + value;
        lost += if sum.abs() >= value.abs() { (sum - next) + value } else { (value - next) + sum };
        sum = next;
    }
    let sum = if sum.is_finite() { sum + lost } else { sum };
    let decimal = (sum * 1e6).round() / 1e6;
    if sum.fract() != 0.0 && (decimal - sum).abs() <= sum.abs() * f64::EPSILON { decimal } else { sum }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn series(samples: &[(i64, f64)]) -> Series {
        let samples = samples.iter().map(|&(time_ms, value)| Sample { time_ms, value }).collect();
        let mut series = Series { samples, ..Series::default() };
        series.normalize();
        series
    }

    #[test]
    fn the_last_append_of_a_time_wins() {
        assert_eq!(series(&[(2, 1.0), (1, 2.0), (2, 3.0), (2, 4.0)]), series(&[(1, 2.0), (2, 4.0)]));
    }

    #[test]
    fn a_bucket_includes_its_end_and_no_stale_marker() {
        let stale = Sample::stale(0).value;
        let rollups = series(&[(1, 0.2), (9, stale), (60_000, 0.1), (60_001, 7.0)]).roll_up(MINUTE_MS);
        let first = Rollup {
            last_ms: 60_000,
            width_ms: MINUTE_MS,
            count: 2,
            sum: 0.3,
            min: 0.1,
            max: 0.2,
            last: 0.1,
        };
        assert_eq!((rollups.len(), rollups[0]), (2, first));
    }

    #[test]
    fn a_late_sample_joins_its_rollup_without_becoming_the_last() {
        let rollups = series(&[(5, 1.0), (70_000, 2.0)]).roll_up(MINUTE_MS);
        let hours = Series { rollups, ..series(&[(6, 9.0)]) }.roll_up(HOUR_MS);
        assert_eq!(
            hours,
            [Rollup {
                last_ms: 70_000,
                width_ms: HOUR_MS,
                count: 3,
                sum: 12.0,
                min: 1.0,
                max: 9.0,
                last: 2.0
            }]
        );
    }
}
