//! gRPC statuses. Clients compare the text as well as the code, so both are those of etcd's package `rpctypes`.

use access::etcd::EtcdAuthError;
use axum::http::StatusCode;
use client::tree::{TreeError, TreeRefusal};
use proto::{Code, ErrorClass, FailureOutcome, IntoError};
use std::borrow::Cow;
use tree_watches::FeedOutage;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum GrpcCode {
    Cancelled = 1,
    Unknown = 2,
    InvalidArgument = 3,
    NotFound = 5,
    PermissionDenied = 7,
    ResourceExhausted = 8,
    FailedPrecondition = 9,
    OutOfRange = 11,
    Unimplemented = 12,
    Internal = 13,
    Unavailable = 14,
    Unauthenticated = 16,
}

/// Why a call failed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Status {
    pub(crate) code: GrpcCode,
    pub(crate) message: Cow<'static, str>,
}

impl Status {
    pub(crate) const EMPTY_KEY: Self =
        Self::fixed(GrpcCode::InvalidArgument, "etcdserver: key is not provided");
    pub(crate) const KEY_NOT_FOUND: Self =
        Self::fixed(GrpcCode::InvalidArgument, "etcdserver: key not found");
    pub(crate) const VALUE_PROVIDED: Self =
        Self::fixed(GrpcCode::InvalidArgument, "etcdserver: value is provided");
    pub(crate) const LEASE_PROVIDED: Self =
        Self::fixed(GrpcCode::InvalidArgument, "etcdserver: lease is provided");
    pub(crate) const TOO_MANY_OPS: Self =
        Self::fixed(GrpcCode::InvalidArgument, "etcdserver: too many operations in txn request");
    pub(crate) const DUPLICATE_KEY: Self =
        Self::fixed(GrpcCode::InvalidArgument, "etcdserver: duplicate key given in txn request");
    pub(crate) const INVALID_SORT: Self =
        Self::fixed(GrpcCode::InvalidArgument, "etcdserver: invalid sort option");
    pub(crate) const TOO_LARGE: Self =
        Self::fixed(GrpcCode::InvalidArgument, "etcdserver: request is too large");
    pub(crate) const COMPACTED: Self =
        Self::fixed(GrpcCode::OutOfRange, "etcdserver: mvcc: required revision has been compacted");
    pub(crate) const FUTURE_REVISION: Self =
        Self::fixed(GrpcCode::OutOfRange, "etcdserver: mvcc: required revision is a future revision");
    pub(crate) const NO_SPACE: Self =
        Self::fixed(GrpcCode::ResourceExhausted, "etcdserver: mvcc: database space exceeded");
    pub(crate) const TOO_MANY_REQUESTS: Self =
        Self::fixed(GrpcCode::ResourceExhausted, "etcdserver: too many requests");
    pub(crate) const LEASE_NOT_FOUND: Self =
        Self::fixed(GrpcCode::NotFound, "etcdserver: requested lease not found");
    pub(crate) const LEASE_EXISTS: Self =
        Self::fixed(GrpcCode::FailedPrecondition, "etcdserver: lease already exists");
    pub(crate) const TTL_TOO_LARGE: Self =
        Self::fixed(GrpcCode::OutOfRange, "etcdserver: too large lease TTL");
    pub(crate) const USER_EMPTY: Self =
        Self::fixed(GrpcCode::InvalidArgument, "etcdserver: user name is empty");
    pub(crate) const AUTH_FAILED: Self = Self::fixed(
        GrpcCode::InvalidArgument,
        "etcdserver: authentication failed, invalid user ID or password",
    );
    pub(crate) const AUTH_NOT_ENABLED: Self =
        Self::fixed(GrpcCode::FailedPrecondition, "etcdserver: authentication is not enabled");
    pub(crate) const INVALID_TOKEN: Self =
        Self::fixed(GrpcCode::Unauthenticated, "etcdserver: invalid auth token");
    pub(crate) const PERMISSION_DENIED: Self =
        Self::fixed(GrpcCode::PermissionDenied, "etcdserver: permission denied");
    pub(crate) const NO_LEADER: Self = Self::fixed(GrpcCode::Unavailable, "etcdserver: no leader");
    pub(crate) const TIMEOUT: Self = Self::fixed(GrpcCode::Unavailable, "etcdserver: request timed out");
    pub(crate) const CANCELLED: Self = Self::fixed(GrpcCode::Cancelled, "context canceled");

    pub(crate) const fn fixed(code: GrpcCode, message: &'static str) -> Self {
        Self { code, message: Cow::Borrowed(message) }
    }

    pub(crate) fn new(code: GrpcCode, message: impl ToString) -> Self {
        Self { code, message: message.to_string().into() }
    }

    /// The gateway's status.
    pub(crate) fn http_status(&self) -> StatusCode {
        match self.code {
            GrpcCode::Cancelled => StatusCode::REQUEST_TIMEOUT,
            GrpcCode::Unknown | GrpcCode::Internal => StatusCode::INTERNAL_SERVER_ERROR,
            GrpcCode::InvalidArgument | GrpcCode::OutOfRange | GrpcCode::FailedPrecondition => {
                StatusCode::BAD_REQUEST
            }
            GrpcCode::NotFound => StatusCode::NOT_FOUND,
            GrpcCode::PermissionDenied => StatusCode::FORBIDDEN,
            GrpcCode::ResourceExhausted => StatusCode::TOO_MANY_REQUESTS,
            GrpcCode::Unimplemented => StatusCode::NOT_IMPLEMENTED,
            GrpcCode::Unavailable => StatusCode::SERVICE_UNAVAILABLE,
            GrpcCode::Unauthenticated => StatusCode::UNAUTHORIZED,
        }
    }
}

impl From<EtcdAuthError> for Status {
    fn from(error: EtcdAuthError) -> Self {
        let unmet = |message| Self::fixed(GrpcCode::FailedPrecondition, message);
        let invalid = |message| Self::fixed(GrpcCode::InvalidArgument, message);
        match error {
            EtcdAuthError::UserEmpty => Self::USER_EMPTY,
            EtcdAuthError::InvalidToken => Self::INVALID_TOKEN,
            EtcdAuthError::PermissionDenied => Self::PERMISSION_DENIED,
            EtcdAuthError::RoleEmpty => invalid("etcdserver: role name is empty"),
            EtcdAuthError::InvalidManagement => invalid("etcdserver: invalid auth management"),
            EtcdAuthError::UserExists => unmet("etcdserver: user name already exists"),
            EtcdAuthError::UserNotFound => unmet("etcdserver: user name not found"),
            EtcdAuthError::RoleExists => unmet("etcdserver: role name already exists"),
            EtcdAuthError::RoleNotFound => unmet("etcdserver: role name not found"),
            EtcdAuthError::RoleNotGranted => unmet("etcdserver: role is not granted to the user"),
            EtcdAuthError::PermissionNotGranted => unmet("etcdserver: permission is not granted to the role"),
            EtcdAuthError::RootUserMissing => unmet("etcdserver: root user does not exist"),
            EtcdAuthError::RootRoleMissing => unmet("etcdserver: root user does not have root role"),
        }
    }
}

impl From<TreeRefusal> for Status {
    fn from(refusal: TreeRefusal) -> Self {
        match refusal {
            TreeRefusal::Compacted => Self::COMPACTED,
            TreeRefusal::FutureRevision => Self::FUTURE_REVISION,
            TreeRefusal::LeaseNotFound => Self::LEASE_NOT_FOUND,
            TreeRefusal::LeaseExists => Self::LEASE_EXISTS,
            TreeRefusal::KeyNotFound => Self::KEY_NOT_FOUND,
            TreeRefusal::WritesBlocked => Self::NO_SPACE,
            _ => Self::new(GrpcCode::Unavailable, format_args!("flotilla: {refusal}")),
        }
    }
}

impl From<proto::Error> for Status {
    fn from(error: proto::Error) -> Self {
        // etcd's texts have no room for the cause.
        tracing::debug!(%error, "a request to the etcd endpoint failed");
        let own = |code| Self::new(code, format_args!("flotilla: {}", error.message));
        match error.code.class() {
            _ if error.outcome == FailureOutcome::Unknown => Self::TIMEOUT,
            ErrorClass::TooLarge if error.code == Code::ValueTooLarge => Self::TOO_LARGE,
            ErrorClass::TooLarge => own(GrpcCode::InvalidArgument),
            ErrorClass::Invalid => own(GrpcCode::FailedPrecondition),
            ErrorClass::StorageFull => Self::NO_SPACE,
            ErrorClass::Overloaded if proto::rate_limit_delay(&error.message).is_some() => {
                Self::TOO_MANY_REQUESTS
            }
            // Go's client retries only this code, and not with a text that it knows by another.
            ErrorClass::Overloaded => own(GrpcCode::Unavailable),
            ErrorClass::Unauthenticated => Self::INVALID_TOKEN,
            ErrorClass::PermissionDenied => Self::PERMISSION_DENIED,
            ErrorClass::NotFound
            | ErrorClass::Conflict
            | ErrorClass::PreconditionFailed
            | ErrorClass::Unavailable
            | ErrorClass::Timeout
            | ErrorClass::Internal => Self::TIMEOUT,
        }
    }
}

impl From<TreeError> for Status {
    fn from(error: TreeError) -> Self {
        match error {
            TreeError::Refused(refusal) => refusal.into(),
            TreeError::Call(error) => error.into(),
        }
    }
}

impl From<FeedOutage> for Status {
    fn from(_: FeedOutage) -> Self {
        Self::NO_LEADER
    }
}

impl From<client::Error> for Status {
    fn from(error: client::Error) -> Self {
        error.into_error().into()
    }
}

impl From<h2::Error> for Status {
    fn from(error: h2::Error) -> Self {
        Self::new(GrpcCode::Cancelled, error)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Each code keeps its status, and an unknown outcome is always a timeout.
    #[test]
    fn errors_of_codes() {
        let convert = |code| Status::from(proto::Error::new(code, "why"));
        let rows = [
            ("value_too_large", Status::TOO_LARGE),
            ("key_too_large batch_too_large", Status::new(GrpcCode::InvalidArgument, "flotilla: why")),
            ("bad_request", Status::new(GrpcCode::FailedPrecondition, "flotilla: why")),
            ("insufficient_storage", Status::NO_SPACE),
            ("overloaded", Status::new(GrpcCode::Unavailable, "flotilla: why")),
            ("unauthorized", Status::INVALID_TOKEN),
            ("forbidden", Status::PERMISSION_DENIED),
        ];
        test_support::assert_code_table(convert, &rows, Status::TIMEOUT);
        let unknown = |code| Status::from(proto::Error::unknown(code, ""));
        test_support::assert_code_table(unknown, &[], Status::TIMEOUT);
    }
}
