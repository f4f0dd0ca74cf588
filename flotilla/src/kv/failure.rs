//! How a `kv` command ends when it does not succeed: what to say and which code to exit with.

use crate::cause::Remedy;
use crate::error::Error;
use crate::escape;
use crate::output::is_closed_pipe;
use crate::signals::Signal;
use client::Code;
use std::io;
use std::process::ExitCode;

/// Why a command did not do its work.
#[derive(Debug, thiserror::Error)]
pub(crate) enum Failure {
    /// Mend the command line.
    #[error("{0}")]
    Usage(String),
    /// Without effect, or incomplete; the message says what to do.
    #[error("{0}")]
    Failed(String),
    /// The key does not exist.
    #[error("key does not exist")]
    NotFound,
    /// The key is at another version, 0 for absent.
    #[error("key is at another version: {0}")]
    VersionMismatch(client::Version),
    /// The conditions of a transaction did not hold.
    #[error("the conditions did not hold: nothing was done")]
    NotHeld,
    /// A write may have happened.
    #[error("{0}")]
    Unknown(String),
    /// This signal ended it; the message says what is left behind.
    #[error("{1}")]
    Interrupted(Signal, String),
    /// The reader of the output has closed the pipe.
    #[error("output was closed")]
    ClosedPipe,
}

impl Failure {
    /// The codes that `--help` lists.
    pub(crate) fn exit_code(&self) -> ExitCode {
        let code = match self {
            Self::ClosedPipe => 0,
            Self::Failed(_) => 1,
            Self::Usage(_) => 2,
            Self::NotFound => 3,
            Self::VersionMismatch(_) | Self::NotHeld => 4,
            Self::Unknown(_) => 5,
            Self::Interrupted(signal, _) => return signal.exit_code(),
        };
        ExitCode::from(code)
    }
}

impl From<Error> for Failure {
    fn from(error: Error) -> Self {
        match error {
            Error::Usage(message) => Self::Usage(message),
            Error::Failed(message)
            | Error::Permanent(message)
            | Error::Full(message)
            | Error::Outdated(message) => Self::Failed(message),
        }
    }
}

impl From<client::Error> for Failure {
    fn from(error: client::Error) -> Self {
        match (Remedy::of(&error), error) {
            (_, client::Error::NotFound) => Self::NotFound,
            (_, client::Error::VersionMismatch { current }) => Self::VersionMismatch(current),
            (_, error @ client::Error::Indeterminate { .. }) => {
                Self::Unknown(escape::line(error.to_string()))
            }
            (_, client::Error::Config { field: "seeds", reason }) => {
                Self::Usage(format!("--nodes is wrong: {reason}"))
            }
            (_, client::Error::Config { field: "deadline", reason }) => {
                Self::Usage(format!("--timeout is wrong: {reason}"))
            }
            (Some(remedy), client::Error::Config { reason, .. }) => {
                Self::Failed(format!("{reason}; {}", remedy.advice()))
            }
            (Some(remedy), error) => Self::Failed(escape::line(format!("{error}; {}", remedy.advice()))),
            // The message says what is wrong, and mostly that is not what was typed.
            (_, client::Error::Rejected { code: Code::BadRequest | Code::NotFound, message }) => {
                Self::Failed(escape::line(message))
            }
            (_, error) => Self::Failed(escape::line(error.to_string())),
        }
    }
}

/// Of writing to stdout; files name themselves in a message of their own.
impl From<io::Error> for Failure {
    fn from(error: io::Error) -> Self {
        if is_closed_pipe(&error) {
            Self::ClosedPipe
        } else {
            Self::Failed(format!("output failed: {error}"))
        }
    }
}
