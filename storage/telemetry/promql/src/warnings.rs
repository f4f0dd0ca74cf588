//! What a result's reader should know: that rollups made it an estimate, or that an argument or a label makes no sense.

use crate::duration::HOUR_MS;
use parking_lot::Mutex;
use service_series::{DetailedRollup, RollupAccuracy};
use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicU8, Ordering};

/// The most warnings about arguments and labels, as in Prometheus.
const MISTAKES_MAX: usize = 10;

/// Why a value may differ from the one that the original samples would give.
#[derive(Clone, Copy, Debug)]
pub(crate) enum EstimateCause {
    WithinMinute,
    WithinHour,
    NeedsSamples,
    TotalsOnly,
    LateSamples,
}

/// In the order of [`EstimateCause`].
const ESTIMATE_REASONS: [&str; 5] = [
    "a step or a window's start lies within a minute that is rolled up; use whole minutes for times, steps and ranges",
    "a step or a window's start lies within an hour that is rolled up; use whole hours for times, steps and ranges",
    "the query needs individual samples, and some of them are rolled up",
    "some rollups were made before format level 4, and lack first samples, counter resets and stale markers",
    "some samples arrived after their time was rolled up, so their order is unknown and resent ones count twice",
];

/// A set of [`EstimateCause`].
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct EstimateCauses(u8);

impl EstimateCauses {
    pub(crate) fn insert(&mut self, cause: EstimateCause) {
        self.0 |= 1 << cause as u8;
    }

    /// Notes that only some of the rollup's samples count.
    pub(crate) fn insert_division(&mut self, rollup: &DetailedRollup) {
        self.insert(if rollup.width_ms < HOUR_MS {
            EstimateCause::WithinMinute
        } else {
            EstimateCause::WithinHour
        });
    }

    /// Notes what is unknown about a rollup that counts.
    pub(crate) fn insert_accuracy(&mut self, rollup: &DetailedRollup, needs_details: bool) {
        match rollup.accuracy {
            RollupAccuracy::Exact => {}
            RollupAccuracy::TotalsOnly if !needs_details => {}
            RollupAccuracy::TotalsOnly => self.insert(EstimateCause::TotalsOnly),
            _ => self.insert(EstimateCause::LateSamples),
        }
    }
}

/// The warnings of one evaluation. Clones share them.
#[derive(Clone, Default)]
pub(crate) struct QueryWarnings(Arc<WarningSets>);

#[derive(Default)]
struct WarningSets {
    estimates: AtomicU8,
    mistakes: Mutex<BTreeSet<String>>,
}

impl QueryWarnings {
    pub(crate) fn add_estimates(&self, causes: EstimateCauses) {
        if causes.0 != 0 {
            self.0.estimates.fetch_or(causes.0, Ordering::Relaxed);
        }
    }

    /// The texts of mistakes are those of Prometheus, because its users search for them.
    pub(crate) fn add_mistake(&self, text: &str) {
        let mut mistakes = self.0.mistakes.lock();
        if mistakes.len() < MISTAKES_MAX {
            mistakes.insert(format!("PromQL warning: {text}"));
        }
    }

    pub(crate) fn check_quantiles(&self, fractions: &[f64]) {
        if let Some(fraction) = fractions.iter().find(|fraction| !(0.0..=1.0).contains(*fraction)) {
            self.add_mistake(&format!("quantile value should be between 0 and 1, got {fraction}"));
        }
    }

    pub(crate) fn check_ratios(&self, ratios: &[f64]) {
        if let Some(ratio) = ratios.iter().find(|ratio| ratio.abs() > 1.0) {
            let capped = ratio.signum();
            self.add_mistake(&format!(
                "ratio value should be between -1 and 1, got {ratio}, capping to {capped}"
            ));
        }
    }

    pub(crate) fn texts(&self) -> Vec<String> {
        let causes = self.0.estimates.load(Ordering::Relaxed);
        let reasons = (0..).zip(ESTIMATE_REASONS).filter(|(bit, _)| causes >> bit & 1 == 1);
        let estimates = reasons.map(|(_, reason)| format!("the result is an estimate: {reason}"));
        estimates.chain(self.0.mistakes.lock().iter().cloned()).collect()
    }
}
