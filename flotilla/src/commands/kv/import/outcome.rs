//! The result of an import, and where to resume if it ended early.

use client::{Error, Written};
use serde_json::json;
use service_cli::output::{OutputFormat, write_line};
use service_cli::{Failure, ShutdownSignal};
use std::fmt::Write;

/// The import aborts after this many failures.
const FAILURES_MAX: usize = 100;

/// Maximum failed lines to list.
const FAILURES_NAMED: usize = 10;

/// Why the import stopped.
#[derive(Debug, Default, PartialEq, Eq)]
pub(super) enum ImportStopReason {
    /// The input ended.
    #[default]
    Read,
    /// Too many puts failed, or a put timed out.
    Aborted,
    /// The file is unreadable or ambiguous from this line on; 0 means the whole file.
    Refused(u64, String),
    /// A signal interrupted the import.
    Interrupted(ShutdownSignal),
}

#[derive(Debug, Default)]
pub(super) struct ImportOutcome {
    pub(super) end: ImportStopReason,
    created: u64,
    replaced: u64,
    /// Empty lines.
    pub(super) skipped: u64,
    failures: usize,
    /// Whether a put timed out, in which case others would too.
    is_unanswered: bool,
    /// Whether a failed put may have taken effect.
    is_unknown: bool,
    /// The first [`FAILURES_NAMED`], by line.
    named: Vec<(u64, String)>,
    /// All earlier lines were processed: confirmed unless they failed.
    pub(super) next_line: u64,
    /// Remarks for the user on how the file was parsed.
    pub(super) remarks: Vec<String>,
}

impl ImportOutcome {
    pub(super) fn new(first_line: u64) -> Self {
        Self { next_line: first_line, ..Self::default() }
    }

    pub(super) fn record_result(&mut self, line: u64, result: Result<Written, Error>) {
        match result {
            Ok(written) if written.version.is_first(written.revision) => self.created += 1,
            Ok(_) => self.replaced += 1,
            Err(error) => {
                self.is_unanswered |=
                    matches!(error, Error::Unavailable { .. } | Error::Indeterminate { .. });
                self.is_unknown |= error.outcome() == client::FailureOutcome::Unknown;
                self.record_failure(line, error.to_string());
            }
        }
    }

    pub(super) fn record_failure(&mut self, line: u64, why: String) {
        self.failures += 1;
        self.named.push((line, why));
        self.named.sort();
        self.named.truncate(FAILURES_NAMED);
    }

    /// Whether to stop trying further lines.
    pub(super) fn should_abort(&self) -> bool {
        self.failures >= FAILURES_MAX || self.is_unanswered
    }

    /// Records that the puts from `line` on have an unknown outcome.
    pub(super) fn mark_unconfirmed_from(&mut self, line: u64) {
        self.next_line = line;
        self.is_unknown = true;
    }

    /// Whether the file was read as far as it can be.
    pub(super) fn is_fully_read(&self) -> bool {
        matches!(self.end, ImportStopReason::Read | ImportStopReason::Refused(..))
    }

    /// Prints the summary. The failure is built first, so that a closed pipe does not hide it.
    pub(super) fn print_summary(self, output: OutputFormat) -> Result<(), Failure> {
        let failure = self.to_failure();
        let written = write_line(&self.summary(output));
        match failure {
            Some(failure) => Err(failure),
            None => Ok(written?),
        }
    }

    /// The first unconfirmed line, if any.
    fn first_unconfirmed_line(&self) -> Option<u64> {
        let failed = self.named.first().map(|(line, _)| *line);
        let untried = (self.end != ImportStopReason::Read).then_some(self.next_line);
        failed.into_iter().chain(untried).min()
    }

    fn summary(&self, output: OutputFormat) -> String {
        let Self { created, replaced, skipped, failures, remarks, .. } = self;
        let confirmed = created + replaced;
        match output {
            OutputFormat::Text => {
                let skipped = (*skipped > 0).then(|| format!("{skipped} empty lines skipped"));
                let parts = [format!("{replaced} replaced")].into_iter().chain(skipped);
                let parts: Vec<String> = parts.chain(remarks.iter().cloned()).collect();
                format!("{confirmed} lines confirmed: {created} keys created, {}", parts.join(", "))
            }
            OutputFormat::Json => {
                let mut summary = json!({
                    "confirmed": confirmed, "created": created, "replaced": replaced, "skipped": skipped,
                    "failed": failures,
                });
                if let Some(line) = self.first_unconfirmed_line() {
                    summary["from_line"] = line.into();
                }
                summary.to_string()
            }
        }
    }

    fn to_failure(&self) -> Option<Failure> {
        let from_line = self.first_unconfirmed_line()?;
        let failures = match self.failures {
            0 => String::new(),
            failures => format!(", {failures} failed"),
        };
        let done = match &self.end {
            _ if self.created + self.replaced == 0 && !self.is_unknown => "nothing was written".to_owned(),
            ImportStopReason::Read => "all other lines are done".to_owned(),
            _ if from_line == 1 => "importing the file again does no harm".to_owned(),
            _ => {
                format!("all lines before line {from_line} are done (--from-line {from_line} goes on there)")
            }
        };
        let mut message = match &self.end {
            ImportStopReason::Read => format!("import is incomplete{failures}; {done}"),
            ImportStopReason::Aborted => {
                format!("import is incomplete{failures}, the rest was not tried; {done}")
            }
            ImportStopReason::Refused(0, why) => format!("{done}: {why}"),
            ImportStopReason::Refused(line, why) => {
                format!("import stopped at line {line}{failures}; {done}: {why}")
            }
            ImportStopReason::Interrupted(signal) => {
                format!("import was ended by {signal}{failures}; {done}")
            }
        };
        for (line, why) in &self.named {
            write!(message, "\n  line {line}: {why}").expect("writing to a string cannot fail");
        }
        Some(match self.end {
            ImportStopReason::Interrupted(signal) => Failure::Interrupted(signal, message),
            _ if self.is_unknown => Failure::Unknown(message),
            _ => Failure::Failed(message),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn ended(end: ImportStopReason, created: u64, named: &[u64], next_line: u64) -> ImportOutcome {
        let mut outcome = ImportOutcome { end, created, ..ImportOutcome::new(next_line) };
        named.iter().for_each(|line| outcome.record_failure(*line, "too large".into()));
        outcome
    }

    /// The resume line is the first that failed, or else the first not tried.
    #[test]
    fn the_resume_line_is_reported() {
        let interrupted = || ImportStopReason::Interrupted(ShutdownSignal::Interrupt);
        let refused = || ImportStopReason::Refused(9, "is it?".into());
        for (outcome, line, expected) in [
            (ended(interrupted(), 5, &[], 6), 6, "SIGINT; all lines before line 6 are done (--from-line 6"),
            (ended(interrupted(), 5, &[3], 7), 3, "SIGINT, 1 failed; all lines before line 3 are done"),
            (
                ended(refused(), 5, &[], 9),
                9,
                "at line 9; all lines before line 9 are done (--from-line 9 goes on there): is it?",
            ),
            (ended(refused(), 0, &[], 1), 1, "at line 9; nothing was written: is it?"),
            (
                ended(ImportStopReason::Aborted, 5, &[8, 4], 10),
                4,
                "2 failed, the rest was not tried; all lines before line 4",
            ),
            (
                ended(ImportStopReason::Aborted, 5, &[1], 10),
                1,
                "not tried; importing the file again does no harm\n  line 1: too",
            ),
            (
                ended(ImportStopReason::Read, 5, &[2], 10),
                2,
                "1 failed; all other lines are done\n  line 2: too large",
            ),
        ] {
            assert_eq!(outcome.first_unconfirmed_line(), Some(line), "{outcome:?}");
            let failure = outcome.to_failure().expect("it is incomplete").to_string();
            assert!(failure.contains(expected), "{failure}");
            let summary: serde_json::Value =
                serde_json::from_str(&outcome.summary(OutputFormat::Json)).expect("it is JSON");
            assert_eq!(summary["from_line"], line);
        }
        let mut done = ended(ImportStopReason::Read, 5, &[], 6);
        assert!(done.to_failure().is_none());
        done.remarks.push("line 1 named the columns".into());
        assert_eq!(
            done.summary(OutputFormat::Text),
            "5 lines confirmed: 5 keys created, 0 replaced, line 1 named the columns"
        );
    }
}
