//! Why the work on one file failed, and whether the command can continue with the next file.

use reqwest::StatusCode;
use service_cli::Failure;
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

    pub(super) fn has_status(&self, expected: StatusCode) -> bool {
        matches!(self, Self::Refused { status, .. } if *status == expected)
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
