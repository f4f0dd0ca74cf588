//! Why a command to one side of an import failed.

use std::io::{self, ErrorKind};

pub(super) type RedisResult<T> = Result<T, RedisError>;

#[derive(Debug, thiserror::Error)]
pub(super) enum RedisError {
    /// The command may have taken effect.
    #[error(transparent)]
    Io(io::Error),
    /// The command may still take effect.
    #[error("no reply within --timeout")]
    Timeout,
    /// An error reply.
    #[error("{code} {detail}")]
    Server { code: String, detail: String },
    /// Omits the server's message, which may repeat the password.
    #[error("{0}")]
    Handshake(&'static str),
    /// With the server's reason.
    #[error("password authentication failed: {0}")]
    PasswordRejected(String),
    /// The reply is malformed, exceeds a limit or does not fit the command.
    #[error("its reply {0}")]
    Protocol(&'static str),
}

/// The codes of error replies that an import treats apart from others.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum ReplyCode {
    /// `ERR`: the command itself is at fault.
    Generic,
    NoAuth,
    WrongPassword,
    NoProtocol,
    OutOfMemory,
    /// A later attempt may succeed.
    Transient,
}

/// How a server shows that it is too old for a command. Redis has no codes for these.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum MissingFeature {
    Command,
    Argument,
}

impl RedisError {
    pub(super) fn reply_code(&self) -> Option<ReplyCode> {
        let Self::Server { code, .. } = self else { return None };
        Some(match code.as_str() {
            "ERR" => ReplyCode::Generic,
            "NOAUTH" => ReplyCode::NoAuth,
            "WRONGPASS" => ReplyCode::WrongPassword,
            "NOPROTO" => ReplyCode::NoProtocol,
            "OOM" => ReplyCode::OutOfMemory,
            "TRYAGAIN" | "CLUSTERDOWN" | "UNCERTAIN" | "BUSY" | "LOADING" => ReplyCode::Transient,
            _ => return None,
        })
    }

    pub(super) fn missing_feature(&self) -> Option<MissingFeature> {
        let Self::Server { detail, .. } = self else { return None };
        if detail.starts_with("unknown command") {
            return Some(MissingFeature::Command);
        }
        detail.contains("wrong number of arguments").then_some(MissingFeature::Argument)
    }

    /// Whether the server accepted the connection and then closed it.
    pub(super) fn is_disconnect(&self) -> bool {
        use ErrorKind::{BrokenPipe, ConnectionAborted, ConnectionReset, NotConnected, UnexpectedEof};
        let Self::Io(error) = self else { return false };
        matches!(
            error.kind(),
            BrokenPipe | ConnectionAborted | ConnectionReset | NotConnected | UnexpectedEof
        )
    }
}

impl From<io::Error> for RedisError {
    fn from(error: io::Error) -> Self {
        match error.kind() {
            ErrorKind::TimedOut | ErrorKind::WouldBlock => Self::Timeout,
            _ => Self::Io(error),
        }
    }
}
