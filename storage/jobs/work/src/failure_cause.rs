//! The failures of an attempt that readers treat apart from others.
//!
//! A task's record holds only a reason's text, so these phrases are a stored format, which all releases share.

/// Why an attempt failed, other than by its own error.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum FailureCause {
    /// The attempt exceeded its time limit. Details follow the phrase.
    TimedOut,
    /// The worker's lease expired. The phrase is the whole reason.
    WorkerLost,
}

impl FailureCause {
    /// The cause that one clause of a reason names.
    pub fn from_phrase(clause: &str) -> Option<Self> {
        [Self::TimedOut, Self::WorkerLost].into_iter().find(|cause| cause.phrase() == clause)
    }

    /// The stored reason for [`TimedOut`](Self::TimedOut). It names the cause once, even if `details` do too.
    pub fn timeout_reason(details: &str) -> String {
        let prefix = format!("{}: ", Self::TimedOut.phrase());
        format!("{prefix}{}", details.replacen(&prefix, "", 1))
    }

    pub(crate) fn decode(reason: &str) -> Option<Self> {
        match reason.split_once(": ") {
            // Workers of older releases write no phrase.
            _ if reason.starts_with("took longer than ") => Some(Self::TimedOut),
            Some((clause, _)) => Self::from_phrase(clause).filter(|cause| *cause == Self::TimedOut),
            None => Self::from_phrase(reason).filter(|cause| *cause == Self::WorkerLost),
        }
    }

    pub(crate) fn phrase(self) -> &'static str {
        match self {
            Self::TimedOut => "timed out",
            Self::WorkerLost => "the worker was lost",
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The reasons that released workers have stored keep their meaning.
    #[test]
    fn golden_reasons() {
        for (reason, cause) in [
            ("timed out: no answer", Some(FailureCause::TimedOut)),
            ("took longer than 5 ms", Some(FailureCause::TimedOut)),
            ("the worker was lost", Some(FailureCause::WorkerLost)),
            ("timed out", None),
            ("connect: timed out: twice", None),
        ] {
            assert_eq!(FailureCause::decode(reason), cause, "{reason}");
        }
        assert_eq!(FailureCause::timeout_reason("map-1: timed out: slow"), "timed out: map-1: slow");
    }
}
