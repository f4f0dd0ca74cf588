//! How a backend has failed, in words that any client may read.
//!
//! A symptom holds a status code at most. Addresses, URLs, bodies and error texts stay in the log and in `/v1/balancer/status`.

use common::sort::SortIndirect;
use service_http1::reason_phrase;
use service_registry_engine::{Check, CheckResult};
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

    /// The symptom in the output of a failed probe, which has its result after the URL or address.
    pub(crate) fn from_check(check: &Check, finding: &CheckResult) -> Self {
        let target = check.http.as_ref().or(check.tcp.as_ref());
        let Some((_, result)) = target.and_then(|target| finding.output.split_once(&format!("{target}: ")))
        else {
            return Self::Other;
        };
        match result.get(..3).map(str::parse) {
            Some(Ok(status)) => Self::Status(status),
            _ if result.starts_with("no answer") => Self::TimedOut,
            _ if result.contains("refused") => Self::Refused,
            _ if result.contains("closed") || result.contains("reset") => Self::Closed,
            _ => Self::Other,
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
