//! Errors of a copy step, split by whether to retry.

use service_cli::Failure;

/// A transient or permanent failure of a copy step.
#[derive(Debug)]
pub(super) enum Setback {
    /// A retry may succeed.
    Passing(String),
    /// A retry would fail again.
    Final(Failure),
}

/// Local failures, such as a full disk, are permanent.
impl From<Failure> for Setback {
    fn from(failure: Failure) -> Self {
        Self::Final(failure)
    }
}

/// An error that is not retried fails the command.
impl From<Setback> for Failure {
    fn from(setback: Setback) -> Self {
        match setback {
            Setback::Passing(why) => Self::Failed(why),
            Setback::Final(failure) => failure,
        }
    }
}

impl From<client::Error> for Setback {
    fn from(error: client::Error) -> Self {
        match error {
            client::Error::Unavailable { .. } | client::Error::Indeterminate { .. } => {
                Self::Passing(error.to_string())
            }
            client::Error::Rejected { message, .. } => Self::Final(Failure::Failed(message)),
            error => Self::Final(error.into()),
        }
    }
}
