//! The first word of the error reply for a failed request to the cluster. It is the only code that RESP has.

use client::{Error, ErrorClass};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ErrorPrefix {
    OutOfMemory,
    TryAgain,
    Generic,
    /// The command may have taken effect.
    Uncertain,
    ClusterDown,
}

impl ErrorPrefix {
    pub(crate) fn of(error: &Error) -> Self {
        match error {
            Error::Rejected { code, .. } => match code.class() {
                ErrorClass::StorageFull => Self::OutOfMemory,
                ErrorClass::Overloaded => Self::TryAgain,
                ErrorClass::Invalid
                | ErrorClass::TooLarge
                | ErrorClass::Unauthenticated
                | ErrorClass::PermissionDenied
                | ErrorClass::NotFound
                | ErrorClass::Conflict
                | ErrorClass::PreconditionFailed
                | ErrorClass::Unavailable
                | ErrorClass::Timeout
                | ErrorClass::Internal => Self::Generic,
            },
            Error::Indeterminate { .. } => Self::Uncertain,
            _ => Self::ClusterDown,
        }
    }

    /// The prefix and the message of an error reply; `None` for a command's own prefix, such as `WRONGTYPE`.
    pub(crate) fn decode(text: &str) -> Option<(Self, &str)> {
        let (word, message) = text.split_once(' ')?;
        let all = [Self::OutOfMemory, Self::TryAgain, Self::Generic, Self::Uncertain, Self::ClusterDown];
        Some((all.into_iter().find(|prefix| prefix.word() == word)?, message))
    }

    pub(crate) fn word(self) -> &'static str {
        match self {
            Self::OutOfMemory => "OOM",
            Self::TryAgain => "TRYAGAIN",
            Self::Generic => "ERR",
            Self::Uncertain => "UNCERTAIN",
            Self::ClusterDown => "CLUSTERDOWN",
        }
    }
}

/// Whether an error reply says that the same write would be refused again.
pub(crate) fn is_lasting_refusal(text: &str) -> bool {
    matches!(ErrorPrefix::decode(text), Some((ErrorPrefix::OutOfMemory | ErrorPrefix::Generic, _)))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Each code keeps its prefix.
    #[test]
    fn errors_of_codes() {
        let convert = |code| ErrorPrefix::of(&Error::Rejected { code, message: String::new() }).word();
        let rows = [("insufficient_storage", "OOM"), ("overloaded", "TRYAGAIN")];
        test_support::assert_code_table(convert, &rows, "ERR");
    }

    /// A write that may have taken effect, or may succeed later, does not count as refused.
    #[test]
    fn lasting_refusals() {
        assert!(["OOM a", "ERR a"].into_iter().all(is_lasting_refusal));
        assert!(
            !["UNCERTAIN a", "TRYAGAIN a", "CLUSTERDOWN a", "WRONGTYPE a"]
                .into_iter()
                .any(is_lasting_refusal)
        );
    }
}
