//! Why a step of a copy did not succeed, by what is done next.

use service_cli::Failure;

/// See the [module](self).
#[derive(Debug)]
pub(super) enum Setback {
    /// The same may succeed a moment later.
    Passing(String),
    /// It would fail again, however often it is tried.
    Final(Failure),
}

/// What fails on this machine, as a full disk, does not mend itself.
impl From<Failure> for Setback {
    fn from(failure: Failure) -> Self {
        Self::Final(failure)
    }
}

/// What is not tried again has failed.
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
