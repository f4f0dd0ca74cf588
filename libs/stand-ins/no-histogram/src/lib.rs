//! Internal: replaces the crate `base2histogram`, with histograms that discard their samples.
//!
//! The pinned openraft fills histograms even without its feature `runtime-stats`, the only way to read them. The original
//! builds tables for all sixteen bucket widths at first use, which take 25 MiB in every node. This has just what openraft
//! needs to compile. openraft 0.10.2 does without the tables, so an upgrade makes it needless.

use std::marker::PhantomData;

/// A histogram that stays empty.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Histogram<T = ()>(PhantomData<T>);

/// The summary of an empty histogram: every field is zero.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[expect(missing_docs, reason = "the names are the percentiles")]
pub struct PercentileStats {
    pub samples: u64,
    pub p0_1: u64,
    pub p1: u64,
    pub p5: u64,
    pub p10: u64,
    pub p50: u64,
    pub p90: u64,
    pub p99: u64,
    pub p99_9: u64,
}

/// A chart of empty histograms.
#[derive(Clone, Copy, Debug, Default)]
pub struct AsciiChart;

impl<T> Histogram<T> {
    /// An empty histogram.
    pub fn new() -> Self {
        Self(PhantomData)
    }

    /// Discards a sample.
    pub fn record(&mut self, _value: u64) {}

    /// Discards equal samples.
    pub fn record_n(&mut self, _value: u64, _count: u64) {}

    /// Reports no samples.
    pub fn percentile_stats(&self) -> PercentileStats {
        PercentileStats::default()
    }
}

impl AsciiChart {
    /// An empty chart.
    pub fn new() -> Self {
        Self
    }

    /// Discards a histogram.
    #[must_use]
    pub fn add(self, _name: &str, _histogram: Histogram) -> Self {
        self
    }
}

impl std::fmt::Display for PercentileStats {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("[not recorded]")
    }
}
