//! The errors of a call, grouped by what the caller does next: accept the result, fix the request, retry, or check the
//! outcome first.

use proto::{Code, ErrorClass, ErrorReason, FailureOutcome, Version};

const NO_EFFECT: &str = "the request had no effect";
const UNKNOWN_EFFECT: &str = "the request may or may not have taken effect";
const MALFORMED_REPLY: &str = "answer is none";
/// What precedes the cause of a failed attempt. Programs read these in an error's fields; people do not see them.
const ATTEMPT_LABELS: [&str; 13] = [
    NO_EFFECT,
    UNKNOWN_EFFECT,
    "not sent",
    "bad_request",
    "contended",
    "internal",
    "no_leader",
    "not_leader",
    "overloaded",
    "timeout",
    "too_stale",
    "unavailable",
    "wrong_group",
];

/// Why a call failed.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum Error {
    /// The key does not exist.
    #[error("key does not exist")]
    NotFound,
    /// The condition did not hold. Read the key again before retrying.
    #[error("key is at another version: {current}")]
    VersionMismatch {
        /// The key's current version; 0 if it is absent.
        current: Version,
    },
    /// The request was rejected and had no effect. It will fail again unless it is changed.
    #[error("{code}: {}", strip_status(.message))]
    Rejected {
        /// The reason for the rejection.
        code: Code,
        /// A human-readable explanation.
        message: String,
    },
    /// The request had no effect and is safe to retry. This assumes that the network never redelivers a request after its
    /// reply; TCP does not, and a proxy must not.
    #[error("{}: {}", NO_EFFECT, strip_labels(.last))]
    Unavailable {
        /// The number of attempts.
        attempts: u32,
        /// A description of the last failure, ending with the request id that appears in node logs.
        last: String,
    },
    /// The write may have taken effect, or still may. Check before retrying: a new call is a separate write.
    #[error("{}: {}", UNKNOWN_EFFECT, strip_labels(.last))]
    Indeterminate {
        /// The number of attempts, all under the same stamp.
        attempts: u32,
        /// A description of the last failure, ending with the request id that appears in node logs.
        last: String,
    },
    /// The configuration is invalid.
    #[error("setting {field} is wrong: {reason}")]
    Config {
        /// The field of [`Config`](crate::Config), or the mismatched TLS setting; see
        /// [`TlsMismatch::setting`](crate::TlsMismatch::setting).
        field: &'static str,
        /// The requirement that the setting violates.
        reason: String,
    },
}

impl Error {
    /// Whether the request may have taken effect despite the error.
    pub fn outcome(&self) -> FailureOutcome {
        match self {
            Self::Indeterminate { .. } => FailureOutcome::Unknown,
            Self::NotFound
            | Self::VersionMismatch { .. }
            | Self::Rejected { .. }
            | Self::Unavailable { .. }
            | Self::Config { .. } => FailureOutcome::None,
        }
    }

    /// Whether a retry may succeed with no risk of taking effect twice.
    pub fn retryable(&self) -> bool {
        matches!(self, Self::Unavailable { .. })
    }

    /// The class, which decides how each protocol reports the error.
    pub fn class(&self) -> ErrorClass {
        self.code().class()
    }

    /// The reason for a rejection, if it is one that the code alone does not tell.
    pub fn reason(&self) -> Option<ErrorReason> {
        let Self::Rejected { code, message } = self else { return None };
        ErrorReason::decode(code.class(), message)
    }

    /// The cause for people, without the code of a rejection or the remark that the request had no effect.
    #[doc(hidden)]
    pub fn explanation(&self) -> String {
        match self {
            Self::Rejected { message, .. } => strip_status(message),
            Self::Unavailable { last: cause, .. } | Self::Config { reason: cause, .. } => strip_labels(cause),
            _ => self.to_string(),
        }
    }

    fn code(&self) -> Code {
        match self {
            Self::NotFound => Code::NotFound,
            Self::VersionMismatch { current } => Code::VersionMismatch { current: *current },
            Self::Rejected { code, .. } => code.clone(),
            Self::Unavailable { .. } => Code::Unavailable,
            Self::Indeterminate { .. } => Code::Timeout,
            Self::Config { .. } => Code::Internal,
        }
    }

    pub(crate) fn rejected(code: Code, message: impl Into<String>) -> Self {
        Self::Rejected { code, message: message.into() }
    }

    /// No attempt got an answer; `is_unsettled` says that one may have taken effect.
    pub(crate) fn unanswered(attempts: u32, last: String, is_unsettled: bool) -> Self {
        if is_unsettled {
            Self::Indeterminate { attempts, last }
        } else {
            Self::Unavailable { attempts, last }
        }
    }

    /// The only attempt failed without effect.
    pub(crate) fn unavailable(last: impl Into<String>) -> Self {
        Self::Unavailable { attempts: 1, last: last.into() }
    }

    /// An undecodable reply leaves the request's outcome unknown.
    pub(crate) fn malformed_reply(why: impl std::fmt::Display) -> Self {
        Self::Indeterminate { attempts: 1, last: format!("{MALFORMED_REPLY}: {why}") }
    }
}

/// `message` without the codes, statuses and outcomes that clients have added on its way. A service passes on the message of its own
/// client, but only the last client knows the outcome of the whole call.
pub(crate) fn strip_labels(message: &str) -> String {
    let mut parts = Vec::from_iter(message.split(": ").filter(|part| !part.is_empty() && !is_status(part)));
    // A code without a message is the cause.
    let cause = parts.pop();
    parts.retain(|part| !ATTEMPT_LABELS.contains(part));
    parts.extend(cause);
    parts.join(": ").replace(MALFORMED_REPLY, "cannot read the answer")
}

/// A rejection's message without the HTTP status, which is there for programs.
fn strip_status(message: &str) -> String {
    Vec::from_iter(message.split(": ").filter(|part| !is_status(part))).join(": ")
}

fn is_status(text: &str) -> bool {
    text.strip_prefix("status ").is_some_and(|number| number.parse::<u16>().is_ok())
}

impl proto::IntoError for Error {
    fn into_error(self) -> proto::Error {
        match self {
            Self::Rejected { code, message } => proto::Error::new(code, message),
            Self::Config { .. } => proto::Error::unknown(self.code(), self.to_string()),
            _ => proto::Error { code: self.code(), outcome: self.outcome(), message: self.to_string() },
        }
    }

    /// A write with an unknown outcome is not retryable: the retry would be a second write.
    fn is_safe_to_repeat(&self) -> bool {
        self.outcome() == FailureOutcome::None
    }
}
