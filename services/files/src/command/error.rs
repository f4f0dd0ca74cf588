//! Why the work on one file failed, and whether the command can continue with the next file.

use client::files::FileError;
use proto::{ErrorClass, ErrorReason};
use reqwest::StatusCode;
use service_cli::cause::RequestFailureCause;
use service_cli::{ConnectionAdvice, Failure};
use std::fmt;
use std::path::Path;

/// The exit code for a file, folder, bucket or transfer that does not exist.
const EXIT_NOT_FOUND: u8 = 3;

#[derive(Debug)]
pub(super) enum Error {
    /// A node refused a request about this file, and a retry would not help.
    Refused { status: StatusCode, detail: String },
    /// This file cannot be copied, but others may.
    File(String),
    /// The token does not allow the request. This ends the command too.
    Denied(String),
    /// No other file would fare better.
    Fatal(Failure),
}

impl Error {
    /// A failed operation on a local file.
    pub(super) fn on_path(action: &str, path: &Path, error: impl fmt::Display) -> Self {
        Self::File(Failure::on_path(action, path, error).to_string())
    }

    /// `advice` ends the message if no node completed the request.
    pub(super) fn from_client(error: FileError, advice: &str) -> Self {
        match error {
            FileError::Refused { status, detail } => {
                Self::from_refusal(status, detail.unwrap_or_else(|| format!("answered {status}")))
            }
            FileError::Unavailable(_) => Self::fatal(format!("{error}; {advice}")),
            FileError::Unreadable(_) => Self::File(format!("{error}; {advice}")),
            FileError::LocalRead(_) => Self::File(error.to_string()),
            FileError::Tls { node, mismatch } => {
                Self::fatal(format!("{node}: {}", RequestFailureCause::from(mismatch).with_advice()))
            }
            FileError::Client(client::Error::Config { reason, .. }) => {
                Self::fatal(format!("cannot make HTTP requests: {reason}"))
            }
            _ => Self::fatal(error.to_string()),
        }
    }

    fn from_refusal(status: StatusCode, detail: String) -> Self {
        if let Some(remedy) = ConnectionAdvice::for_status(status) {
            return Self::Denied(format!("{detail}; {}", remedy.advice()));
        }
        match status {
            // That refusal has its own advice.
            StatusCode::INSUFFICIENT_STORAGE
                if ErrorReason::decode(ErrorClass::StorageFull, &detail)
                    == Some(ErrorReason::BucketQuota) =>
            {
                Self::fatal(detail)
            }
            StatusCode::INSUFFICIENT_STORAGE => {
                Self::fatal(format!("{detail}; delete files or add disk space, then try again"))
            }
            _ => Self::Refused { status, detail },
        }
    }

    fn fatal(message: String) -> Self {
        Self::Fatal(Failure::from_error(message))
    }

    pub(super) fn has_status(&self, expected: StatusCode) -> bool {
        matches!(self, Self::Refused { status, .. } if *status == expected)
    }
}

impl From<FileError> for Error {
    fn from(error: FileError) -> Self {
        Self::from_client(error, "check the cluster with `flotilla doctor`")
    }
}

impl From<Error> for Failure {
    fn from(error: Error) -> Self {
        match error {
            Error::Refused { status: StatusCode::NOT_FOUND, detail } => not_found(detail),
            Error::Refused { detail, .. } | Error::File(detail) | Error::Denied(detail) => {
                Self::from_error(detail)
            }
            Error::Fatal(failure) => failure,
        }
    }
}

/// The failure for something that does not exist in the cluster.
pub(super) fn not_found(message: String) -> Failure {
    Failure::from_error(message).or_exit_code(EXIT_NOT_FOUND)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A refusal ends the command if no file can succeed.
    #[test]
    fn refusals_are_classified() {
        let classify = |status| {
            Error::from(FileError::Refused { status: StatusCode::from_u16(status).unwrap(), detail: None })
        };
        for status in [400, 404, 409, 412] {
            assert!(matches!(classify(status), Error::Refused { .. }), "{status}");
        }
        for status in [401, 403] {
            assert!(matches!(classify(status), Error::Denied(_)), "{status}");
        }
        assert!(matches!(classify(507), Error::Fatal(_)));
    }
}
