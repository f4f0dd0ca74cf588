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

/// The error of a console page whose object does not exist. The console shows the message with status 404.
#[derive(Debug)]
pub struct PageNotFound(String);

impl PageNotFound {
    /// `message` names what is missing.
    pub fn new(message: impl Into<String>) -> Self {
        Self(message.into())
    }
}

impl fmt::Display for PageNotFound {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

impl std::error::Error for PageNotFound {}
