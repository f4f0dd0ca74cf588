//! The error type of a service's parts.

pub use common::error::root_cause;
use std::fmt;

/// Why a task, a connection or a page ended early. Every error converts into it with `?`.
pub type Failure = Box<dyn std::error::Error + Send + Sync>;

/// A caught panic.
#[derive(Debug)]
pub(crate) struct PanicError(pub(crate) String);

impl fmt::Display for PanicError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "panicked: {}", self.0)
    }
}

impl std::error::Error for PanicError {}
