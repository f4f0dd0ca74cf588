//! Errors as they cross the wire: what went wrong, whether to try again, whether it may have happened.

use crate::error_class::ErrorClass;
use crate::error_reason::ErrorReason;
use crate::{Epoch, GroupId, NodeId, ShardId, Version};
use bincode::{Decode, Encode};
use std::fmt;

/// An error code. Codes differ in what the caller does next.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub enum Code {
    /// The request itself is wrong; sending it again changes nothing.
    BadRequest,
    /// The key does not exist.
    NotFound,
    /// The condition did not hold; `current` is the key's version (0: absent).
    VersionMismatch {
        /// The version that the key is at.
        current: Version,
    },
    /// The key is longer than the limit.
    KeyTooLarge,
    /// The value is, or would become, longer than the limit.
    ValueTooLarge,
    /// The batch or body is larger than the limit.
    BatchTooLarge,
    /// The session has expired: it is unknown, although the stamp shows earlier writes. Open a new one.
    SessionExpired,
    /// The sequence number is below the client's own window, or too far ahead of it.
    SequenceOutOfWindow,
    /// This node does not lead the group.
    NotLeader {
        /// The group that was asked.
        group: GroupId,
        /// The leader, as far as this node knows.
        leader: Option<NodeId>,
    },
    /// The group has no leader that a quorum confirms.
    NoLeader,
    /// Not answered within the deadline.
    Timeout,
    /// A bounded queue is full; try later.
    Overloaded,
    /// This replica lags more than the caller allows.
    TooStale,
    /// The node is starting or stopping.
    Unavailable,
    /// A disk or an invariant failed on this node.
    Internal,
    /// The idempotency key belongs to a different request, so this one was not executed.
    IdempotencyKeyReused,
    /// The group does not serve the shard: it never did, or not yet, or not any more.
    WrongGroup {
        /// The shard.
        shard: ShardId,
        /// The shard's destination, as far as the group knows.
        to: Option<GroupId>,
        /// The shard's latest move that the group knows of. A reply with a later epoch takes precedence.
        epoch: Epoch,
    },
    /// The group rejects new data because disk or memory is low. Reads and deletes continue; the operator must free space.
    InsufficientStorage,
    /// The caller may not do this.
    Forbidden,
    /// There is no such space: it was dropped, or never created.
    UnknownSpace,
    /// A transaction in flight holds the key, or other writers repeatedly changed what this transaction read.
    Contended,
    /// A lease that the write requires, or attaches a key to, has expired or never existed.
    LeaseEnded,
    /// The caller sent no token, or one that is unknown, revoked or expired.
    Unauthorized,
}

impl Code {
    /// The code's name in the API.
    pub fn name(&self) -> &'static str {
        match self {
            Self::BadRequest => "bad_request",
            Self::NotFound => "not_found",
            Self::VersionMismatch { .. } => "version_mismatch",
            Self::KeyTooLarge => "key_too_large",
            Self::ValueTooLarge => "value_too_large",
            Self::BatchTooLarge => "batch_too_large",
            Self::SessionExpired => "session_expired",
            Self::SequenceOutOfWindow => "sequence_out_of_window",
            Self::NotLeader { .. } => "not_leader",
            Self::NoLeader => "no_leader",
            Self::Timeout => "timeout",
            Self::Overloaded => "overloaded",
            Self::TooStale => "too_stale",
            Self::Unavailable => "unavailable",
            Self::Internal => "internal",
            Self::IdempotencyKeyReused => "idempotency_key_reused",
            Self::WrongGroup { .. } => "wrong_group",
            Self::InsufficientStorage => "insufficient_storage",
            Self::Forbidden => "forbidden",
            Self::UnknownSpace => "unknown_space",
            Self::Contended => "contended",
            Self::LeaseEnded => "lease_ended",
            Self::Unauthorized => "unauthorized",
        }
    }

    /// The class, which decides how each protocol reports the code.
    pub fn class(&self) -> ErrorClass {
        match self {
            Self::BadRequest => ErrorClass::Invalid,
            Self::KeyTooLarge | Self::ValueTooLarge | Self::BatchTooLarge => ErrorClass::TooLarge,
            Self::Unauthorized => ErrorClass::Unauthenticated,
            Self::Forbidden => ErrorClass::PermissionDenied,
            Self::NotFound | Self::UnknownSpace => ErrorClass::NotFound,
            Self::SessionExpired | Self::SequenceOutOfWindow | Self::IdempotencyKeyReused => {
                ErrorClass::Conflict
            }
            Self::VersionMismatch { .. } | Self::LeaseEnded => ErrorClass::PreconditionFailed,
            Self::InsufficientStorage => ErrorClass::StorageFull,
            Self::Overloaded => ErrorClass::Overloaded,
            Self::NotLeader { .. }
            | Self::NoLeader
            | Self::TooStale
            | Self::Unavailable
            | Self::Contended
            | Self::WrongGroup { .. } => ErrorClass::Unavailable,
            Self::Timeout => ErrorClass::Timeout,
            Self::Internal => ErrorClass::Internal,
        }
    }

    /// The corresponding HTTP status.
    pub fn http_status(&self) -> u16 {
        match self {
            // A key is part of the URL, and 413 is about the body.
            Self::KeyTooLarge => 400,
            // Clients of `Idempotency-Key` take 409 to mean that the first request is still running.
            Self::IdempotencyKeyReused => 422,
            _ => self.class().http_status(),
        }
    }
}

impl fmt::Display for Code {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.name())
    }
}

impl std::error::Error for Code {}

/// Whether a failed request may have taken effect.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, Decode)]
pub enum FailureOutcome {
    /// It had no effect and will have none.
    None,
    /// It may have taken effect, or may still.
    Unknown,
}

impl FailureOutcome {
    /// The outcome's name in problem documents.
    pub fn name(self) -> &'static str {
        match self {
            Self::None => "none",
            Self::Unknown => "unknown",
        }
    }
}

/// An error that a caller can act on.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode, thiserror::Error)]
#[error("{code}: {message}")]
pub struct Error {
    /// What went wrong.
    pub code: Code,
    /// Whether it may have taken effect.
    pub outcome: FailureOutcome,
    /// A message for people: lowercase, with values at the end.
    pub message: String,
}

impl Error {
    /// An error whose request had no effect.
    pub fn new(code: Code, message: impl Into<String>) -> Self {
        Self { code, outcome: FailureOutcome::None, message: message.into() }
    }

    /// An error whose request may have taken effect.
    pub fn unknown(code: Code, message: impl Into<String>) -> Self {
        Self { code, outcome: FailureOutcome::Unknown, message: message.into() }
    }

    /// Whether the same request, sent again (under the same stamp, if it is a write), may succeed.
    pub fn retryable(&self) -> bool {
        self.code.class().is_retryable()
    }

    /// The reason in the message, if it has one that callers act on.
    pub fn reason(&self) -> Option<ErrorReason> {
        ErrorReason::decode(self.code.class(), &self.message)
    }
}

/// An error that a server can pass on to its own caller, as an [`Error`].
pub trait IntoError {
    /// The code, outcome and message for that caller.
    fn into_error(self) -> Error;

    /// `false` if the caller must not repeat its request, even where the code is [retryable](Error::retryable).
    fn is_safe_to_repeat(&self) -> bool {
        true
    }
}

impl IntoError for Error {
    fn into_error(self) -> Error {
        self
    }
}
