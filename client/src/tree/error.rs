//! The errors of calls to a tree.

use crate::Error;
use proto::{Code, IntoError};
use trees::TreeRefusal;

/// Why a call to a tree failed.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum TreeError {
    /// The tree answered, and did nothing.
    #[error(transparent)]
    Refused(#[from] TreeRefusal),
    /// The call itself failed.
    #[error(transparent)]
    Call(#[from] Error),
}

impl TreeError {
    /// The nearest error of other calls.
    // An `impl From` would break type inference in programs that rely on `Error` having none.
    pub fn into_call_error(self) -> Error {
        match self {
            TreeError::Call(error) => error,
            TreeError::Refused(refusal @ TreeRefusal::NotServing) => Error::unavailable(refusal.to_string()),
            TreeError::Refused(
                refusal @ (TreeRefusal::NoTree | TreeRefusal::KeyNotFound | TreeRefusal::LeaseNotFound),
            ) => Error::rejected(Code::NotFound, refusal.to_string()),
            TreeError::Refused(refusal) => Error::rejected(Code::BadRequest, refusal.to_string()),
        }
    }
}

impl IntoError for TreeError {
    fn into_error(self) -> proto::Error {
        self.into_call_error().into_error()
    }

    fn is_safe_to_repeat(&self) -> bool {
        !matches!(self, Self::Call(Error::Indeterminate { .. }))
    }
}
