//! The one classification of errors, from which HTTP statuses, the errors of other protocols and exit codes follow.
//!
//! An endpoint matches on the class, and names a single code only where its protocol has a word for just that. Whether the
//! request may have taken effect is a separate question, which the error's outcome answers.

/// What kind of failure an error is, in the terms that protocols share. Like gRPC's codes, the set is closed, so that each
/// protocol can match on all of it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ErrorClass {
    /// The request is malformed.
    Invalid,
    /// The request, or a part of it, exceeds a limit.
    TooLarge,
    /// The caller has no valid token.
    Unauthenticated,
    /// The caller's token lacks a right.
    PermissionDenied,
    /// What the request names does not exist.
    NotFound,
    /// The request contradicts earlier ones.
    Conflict,
    /// A condition of the request does not hold.
    PreconditionFailed,
    /// A disk, the memory or a quota has no room for new data.
    StorageFull,
    /// The caller must slow down.
    Overloaded,
    /// Another node or a later attempt may serve the request.
    Unavailable,
    /// The deadline has passed.
    Timeout,
    /// A disk or an invariant failed on the node.
    Internal,
}

impl ErrorClass {
    /// The class of a refusal over HTTP; `None` for a status that no code has.
    pub fn from_http_status(status: u16) -> Option<Self> {
        Some(match status {
            400 => Self::Invalid,
            401 => Self::Unauthenticated,
            403 => Self::PermissionDenied,
            404 => Self::NotFound,
            409 | 422 => Self::Conflict,
            412 => Self::PreconditionFailed,
            413 => Self::TooLarge,
            429 => Self::Overloaded,
            500 => Self::Internal,
            503 => Self::Unavailable,
            504 => Self::Timeout,
            507 => Self::StorageFull,
            _ => return None,
        })
    }

    /// Whether only another token can help.
    pub fn is_access_denied(self) -> bool {
        matches!(self, Self::Unauthenticated | Self::PermissionDenied)
    }

    pub(crate) fn http_status(self) -> u16 {
        match self {
            Self::Invalid => 400,
            Self::Unauthenticated => 401,
            Self::PermissionDenied => 403,
            Self::NotFound => 404,
            Self::Conflict => 409,
            Self::PreconditionFailed => 412,
            Self::TooLarge => 413,
            Self::Overloaded => 429,
            Self::Internal => 500,
            Self::Unavailable => 503,
            Self::Timeout => 504,
            Self::StorageFull => 507,
        }
    }

    pub(crate) fn is_retryable(self) -> bool {
        match self {
            Self::Overloaded | Self::Unavailable | Self::Timeout | Self::Internal => true,
            Self::Invalid
            | Self::TooLarge
            | Self::Unauthenticated
            | Self::PermissionDenied
            | Self::NotFound
            | Self::Conflict
            | Self::PreconditionFailed
            | Self::StorageFull => false,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A class is recognised by its own status.
    #[test]
    fn statuses_round_trip() {
        for status in [400, 401, 403, 404, 409, 412, 413, 429, 500, 503, 504, 507] {
            assert_eq!(ErrorClass::from_http_status(status).map(ErrorClass::http_status), Some(status));
        }
        assert_eq!(ErrorClass::from_http_status(200), None);
    }
}
