//! The result of a run.

use crate::model::{CheckCount, Verdict};
use std::collections::BTreeMap;
use std::fmt;

/// A report prints this many violations of each subject. The first ones explain the rest.
const PRINTED_VIOLATIONS_MAX: usize = 5;

/// The violations of a run, and how much it checked.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Report {
    /// What the model forbids. Too few checks of a kind are a violation, too.
    pub violations: Vec<Violation>,
    /// The number of checks of each kind.
    pub checked: BTreeMap<String, u64>,
}

/// Something that the model forbids.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Violation {
    /// What was checked, such as `Redis locks`.
    pub subject: String,
    /// What happened, with times since the workloads started.
    pub detail: String,
    /// Whether a count is below its minimum. On a slow machine that can happen to correct services.
    pub is_too_few_checks: bool,
}

impl Report {
    /// Whether the run has no violation.
    pub fn passed(&self) -> bool {
        self.violations.is_empty()
    }

    /// Whether the run failed only because it checked too little. A longer run can decide.
    pub fn is_inconclusive(&self) -> bool {
        !self.passed() && self.violations.iter().all(|violation| violation.is_too_few_checks)
    }

    /// The report of one checker.
    pub(crate) fn of(subject: &str, verdict: Verdict) -> Self {
        let violations = verdict.violations.into_iter().map(|detail| Violation::new(subject, detail));
        let mut report = Self { violations: violations.collect(), checked: BTreeMap::new() };
        for CheckCount { what, checked, required } in verdict.counts {
            if checked < required {
                let violation = Violation::new(subject, format!("too few {what}: {checked} of {required}"));
                report.violations.push(Violation { is_too_few_checks: true, ..violation });
            }
            report.checked.insert(format!("{subject}: {what}"), checked as u64);
        }
        report
    }

    pub(crate) fn merge(reports: impl IntoIterator<Item = Self>) -> Self {
        let mut merged = Self::default();
        for report in reports {
            merged.violations.extend(report.violations);
            merged.checked.extend(report.checked);
        }
        merged
    }
}

impl Violation {
    /// A violation that a checker or a driver has observed.
    pub fn new(subject: &str, detail: String) -> Self {
        Self { subject: subject.to_owned(), detail, is_too_few_checks: false }
    }
}

impl fmt::Display for Violation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}: {}", self.subject, self.detail)
    }
}

impl fmt::Display for Report {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for (what, count) in &self.checked {
            writeln!(f, "{count:8}  {what}")?;
        }
        for of_subject in self.violations.chunk_by(|one, other| one.subject == other.subject) {
            for violation in of_subject.iter().take(PRINTED_VIOLATIONS_MAX) {
                writeln!(f, "VIOLATION {violation}")?;
            }
            if let Some(first) = of_subject.get(PRINTED_VIOLATIONS_MAX) {
                writeln!(
                    f,
                    "VIOLATION {}: {} more",
                    first.subject,
                    of_subject.len() - PRINTED_VIOLATIONS_MAX
                )?;
            }
        }
        writeln!(f, "{} violations", self.violations.len())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A run that checked too little fails, although it saw nothing wrong.
    #[test]
    fn too_few_checks_are_a_violation() {
        let report = |checked| Report::of("locks", Verdict::default().with_count("holds", checked, 2));
        assert!(report(2).passed());
        assert_eq!(report(1).violations[0].to_string(), "locks: too few holds: 1 of 2");
        assert!(report(1).is_inconclusive() && !report(2).is_inconclusive());
        let wrong = Report::of("locks", Verdict::from_iter(["two holders".to_owned()]));
        assert!(!Report::merge([report(1), wrong]).is_inconclusive());
    }
}
