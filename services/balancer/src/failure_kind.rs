//! How a backend has failed, in words that any client may read.
//!
//! A symptom holds a status code at most. Addresses, URLs, bodies and error texts stay in the log and in `/v1/balancer/status`.

use common::sort::SortIndirect;
use service_http1::reason_phrase;
use service_registry_engine::{Check, CheckResult, ProbeFailure};
use std::collections::BTreeMap;
use std::{fmt, io};

/// A summary names at most this many different symptoms.
const SYMPTOMS_MAX: usize = 5;

/// The kind of a backend failure.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum BackendFailureKind {
    Status(u16),
    Refused,
    TimedOut,
    Closed,
    Malformed,
    Other,
}

impl BackendFailureKind {
    pub(crate) fn from_error(error: &io::Error) -> Self {
        match error.kind() {
            io::ErrorKind::ConnectionRefused => Self::Refused,
            io::ErrorKind::TimedOut => Self::TimedOut,
            io::ErrorKind::UnexpectedEof | io::ErrorKind::ConnectionReset | io::ErrorKind::BrokenPipe => {
                Self::Closed
            }
            io::ErrorKind::InvalidData => Self::Malformed,
            _ => Self::Other,
        }
    }

    /// The symptom of a failed probe.
    pub(crate) fn from_check(check: &Check, finding: &CheckResult) -> Self {
        match ProbeFailure::decode(check, finding) {
            Some(ProbeFailure::Status(status)) => Self::Status(status),
            Some(ProbeFailure::TimedOut) => Self::TimedOut,
            Some(ProbeFailure::Refused) => Self::Refused,
            Some(ProbeFailure::Closed) => Self::Closed,
            None => Self::Other,
        }
    }
}

impl fmt::Display for BackendFailureKind {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match *self {
            Self::Status(code) => {
                return f.write_str(format!("answered {code} {}", reason_phrase(code)).trim_end());
            }
            Self::Refused => "refused the connection",
            Self::TimedOut => "did not answer in time",
            Self::Closed => "closed the connection",
            Self::Malformed => "sent a malformed response",
            Self::Other => "failed",
        })
    }
}

/// Counts equal symptoms, the most frequent first: `2 answered 404 Not Found, 1 refused the connection`.
pub(crate) fn summarize_failures(symptoms: impl Iterator<Item = BackendFailureKind>) -> String {
    let mut counts = BTreeMap::<BackendFailureKind, usize>::new();
    symptoms.for_each(|symptom| *counts.entry(symptom).or_default() += 1);
    let mut counts = Vec::from_iter(counts);
    counts.sort_indirect_by_key(|(_, count)| std::cmp::Reverse(*count));
    let others: usize = counts.iter().skip(SYMPTOMS_MAX).map(|(_, count)| count).sum();
    let named = counts.iter().take(SYMPTOMS_MAX).map(|(symptom, count)| format!("{count} {symptom}"));
    named.chain((others > 0).then(|| format!("{others} more"))).collect::<Vec<_>>().join(", ")
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A summary stays short however many backends fail in however many ways.
    #[test]
    fn summaries_are_bounded() {
        let symptoms =
            (400..1_000).map(BackendFailureKind::Status).chain([BackendFailureKind::Refused; 9_000]);
        let text = summarize_failures(symptoms);
        assert!(text.starts_with("9000 refused the connection, 1 answered 400 Bad Request, "), "{text}");
        assert!(text.ends_with(", 596 more") && text.len() < 200, "{text}");
    }
}
