//! Samples, and the rollups that replace them.

use crate::labels::Labels;

/// The NaN with which Prometheus marks the end of a series.
pub const STALE_MARKER_BITS: u64 = 0x7ff0_0000_0000_0002;

/// How long a series counts as present after its last sample, unless a stale marker follows.
pub const LOOKBACK_MS: i64 = 5 * MINUTE_MS;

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

/// The totals of consecutive samples within one minute or hour. Like a range in PromQL, that bucket includes its end and not its start.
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

/// The data of a series. Each stored sample is either in `samples` or in one rollup. Late samples and stale markers may lie between rollups.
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
    /// The memory that it holds, in bytes.
    pub(crate) fn memory_bytes(&self) -> usize {
        let points =
            self.samples.capacity() * size_of::<Sample>() + self.rollups.capacity() * size_of::<Rollup>();
        size_of::<Self>() + self.labels.memory_bytes() + points
    }
}

/// Orders samples that are in the order of their appends. Of those with one time the last stays, or the first if they are add-only.
pub(crate) fn sort_samples(samples: &mut Vec<Sample>, is_add_only: bool) {
    if !samples.is_sorted_by(|a, b| a.time_ms < b.time_ms) {
        #[expect(clippy::disallowed_methods, reason = "a hot path")]
        samples.sort_by_key(|sample| sample.time_ms);
        samples.dedup_by(|later, kept| {
            let is_duplicate = later.time_ms == kept.time_ms;
            if is_duplicate && !is_add_only {
                *kept = *later;
            }
            is_duplicate
        });
    }
}

/// The number of the minute, hour or day that contains `time_ms`.
#[inline]
pub(crate) fn bucket_of(time_ms: i64, width_ms: i64) -> i64 {
    time_ms.saturating_sub(1).div_euclid(width_ms)
}
