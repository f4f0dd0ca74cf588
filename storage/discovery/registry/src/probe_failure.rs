//! The output of a health probe. A check's stored result holds only this text, which Consul's clients read too.

use crate::check::{Check, CheckResult};
use std::time::Duration;

const NO_ANSWER: &str = "no answer";

/// How a probe has failed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ProbeFailure {
    /// The target answered with this HTTP status.
    Status(u16),
    /// It did not answer in time.
    TimedOut,
    /// It refused the connection.
    Refused,
    /// It closed or reset the connection.
    Closed,
}

impl ProbeFailure {
    /// The failure in a result of `check`; `None` for any other, and for a TTL check.
    pub fn decode(check: &Check, result: &CheckResult) -> Option<Self> {
        let target = check.http.as_ref().or(check.tcp.as_ref())?;
        Self::from_detail(result.output.split_once(&format!("{target}: "))?.1)
    }

    pub(crate) fn timeout_detail(limit: Duration) -> String {
        format!("{NO_ANSWER} in {limit:?}")
    }

    fn from_detail(detail: &str) -> Option<Self> {
        match detail.get(..3).map(str::parse) {
            Some(Ok(status)) => Some(Self::Status(status)),
            _ if detail.starts_with(NO_ANSWER) => Some(Self::TimedOut),
            // These words are the system's and hyper's.
            _ if detail.contains("refused") => Some(Self::Refused),
            _ if detail.contains("closed") || detail.contains("reset") => Some(Self::Closed),
            _ => None,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// What a probe writes after its target is recognised.
    #[test]
    fn details_are_decoded() {
        let timeout = ProbeFailure::timeout_detail(Duration::from_secs(1));
        for (detail, failure) in [
            (timeout.as_str(), Some(ProbeFailure::TimedOut)),
            ("404 Not Found", Some(ProbeFailure::Status(404))),
            ("Connection refused (os error 111)", Some(ProbeFailure::Refused)),
            ("Connection reset by peer", Some(ProbeFailure::Closed)),
            ("the URL has no host", None),
        ] {
            assert_eq!(ProbeFailure::from_detail(detail), failure, "{detail}");
        }
    }
}
