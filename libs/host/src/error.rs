//! The error type of a service's parts.

use std::fmt;

/// Why a task, a connection or a page ended early. Every error converts into it with `?`.
pub type Failure = Box<dyn std::error::Error + Send + Sync>;

/// The message of an error's root cause.
pub fn root_cause(error: &(dyn std::error::Error + 'static)) -> String {
    let mut error = error;
    while let Some(source) = error.source() {
        error = source;
    }
    error.to_string()
}

/// A caught panic.
#[derive(Debug)]
pub(crate) struct PanicError(pub(crate) String);

impl fmt::Display for PanicError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "panicked: {}", self.0)
    }
}

impl std::error::Error for PanicError {}
