//! The model: histories and their checkers. Checkers are pure, and all their times count from the start of the workloads on the
//! driver's monotonic clock.

pub(crate) mod delivery;
pub(crate) mod expiry;
pub(crate) mod locks;
pub(crate) mod orders;
pub(crate) mod schedule;

use std::fmt;
use std::time::Duration;

/// How long the cluster may take beyond the due time for something that must happen eventually.
pub(crate) const LIVENESS_TIMEOUT: Duration = Duration::from_secs(60);

/// How much faster than the driver's a node's monotonic clock may run.
const CLOCK_RATE_ERROR: f64 = 0.01;

/// Nodes count in whole milliseconds.
const ROUNDING_ERROR: Duration = Duration::from_millis(2);

/// The least time that passes on the driver's clock while the cluster measures `length`.
pub(crate) fn at_least(length: Duration) -> Duration {
    length.div_f64(1.0 + CLOCK_RATE_ERROR).saturating_sub(ROUNDING_ERROR)
}

/// When the driver sent a request and when it received the reply. The request took effect in between.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Span {
    pub(crate) sent: Duration,
    pub(crate) received: Duration,
}

impl fmt::Display for Span {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:.3}..{:.3}s", self.sent.as_secs_f64(), self.received.as_secs_f64())
    }
}

/// What a checker found in one history.
#[derive(Debug, Default)]
pub(crate) struct Verdict {
    pub(crate) violations: Vec<String>,
    pub(crate) counts: Vec<CheckCount>,
}

/// How often a checker could apply one rule, and how often a run must.
#[derive(Debug)]
pub(crate) struct CheckCount {
    pub(crate) what: &'static str,
    pub(crate) checked: usize,
    pub(crate) required: usize,
}

impl Verdict {
    pub(crate) fn with_count(mut self, what: &'static str, checked: usize, required: usize) -> Self {
        self.counts.push(CheckCount { what, checked, required });
        self
    }
}

impl FromIterator<String> for Verdict {
    fn from_iter<I: IntoIterator<Item = String>>(violations: I) -> Self {
        Self { violations: violations.into_iter().collect(), counts: Vec::new() }
    }
}

#[cfg(test)]
mod fixtures {
    use super::*;

    pub(super) fn ms(ms: u64) -> Duration {
        Duration::from_millis(ms)
    }

    pub(super) fn span(sent_ms: u64, received_ms: u64) -> Span {
        Span { sent: ms(sent_ms), received: ms(received_ms) }
    }

    #[track_caller]
    pub(super) fn assert_accepts(verdict: &Verdict) {
        assert!(verdict.violations.is_empty(), "{verdict:?}");
    }

    #[track_caller]
    pub(super) fn assert_rejects(verdict: &Verdict, reason: &str) {
        assert!(verdict.violations.iter().any(|violation| violation.contains(reason)), "{verdict:?}");
    }
}
