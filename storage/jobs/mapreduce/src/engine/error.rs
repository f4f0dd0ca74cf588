//! Why an attempt failed, and whether a retry may help.

use std::fmt::Display;
use std::io::{self, ErrorKind};
use std::path::Path;

#[derive(Debug, thiserror::Error)]
pub(crate) enum Error {
    /// The attempt was cancelled.
    #[error("the attempt was cancelled")]
    Cancelled,
    /// Another attempt may succeed, here or on another worker.
    #[error("{0}")]
    Retryable(String),
    /// Every attempt would fail.
    #[error("{0}")]
    Permanent(String),
}

impl Error {
    /// Wraps an I/O error with the file's path. An error of this type that a reader has passed on keeps its class.
    pub(crate) fn with_path(path: &Path) -> impl Fn(io::Error) -> Self {
        move |error| {
            common::error::take_wrapped::<Self>(error)
                .unwrap_or_else(|error| Self::Retryable(format!("{}: {error}", path.display())))
        }
    }

    /// Like [`with_path`](Self::with_path), for a compressed or transcoded file: invalid content is a permanent error.
    pub(crate) fn from_decode_error(path: &Path) -> impl Fn(io::Error) -> Self {
        move |error| match error.kind() {
            ErrorKind::InvalidData | ErrorKind::InvalidInput | ErrorKind::UnexpectedEof => {
                Self::Permanent(format!("{} is damaged: {error}", path.display()))
            }
            _ => Self::with_path(path)(error),
        }
    }

    /// Adds `path` to the message if the disk was full.
    pub(crate) fn with_disk_full_path(self, path: &Path) -> Self {
        match self {
            Self::Retryable(why) => Self::Retryable(service_work_engine::add_full_disk_path(why, path)),
            other => other,
        }
    }

    /// Wraps an I/O error with the operation that failed.
    pub(crate) fn with_context(what: impl Display) -> impl FnOnce(io::Error) -> Self {
        move |error| Self::Retryable(format!("{what}: {error}"))
    }
}

/// I/O errors are retryable: space may be freed, or another worker may have some.
impl From<io::Error> for Error {
    fn from(error: io::Error) -> Self {
        Self::Retryable(error.to_string())
    }
}
