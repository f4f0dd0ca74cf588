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

impl RedisError {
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
