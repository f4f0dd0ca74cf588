//! Why an attempt came to nothing, and whether another one may help.

use std::fmt::Display;
use std::io::{self, ErrorKind};
use std::path::Path;

#[derive(Debug, thiserror::Error)]
pub(crate) enum Error {
    /// It was told to end.
    #[error("the attempt is over")]
    Over,
    /// Another attempt may succeed, here or on another worker.
    #[error("{0}")]
    Again(String),
    /// It fails wherever it is tried.
    #[error("{0}")]
    Never(String),
}

impl Error {
    /// An error about a file, with its name.
    pub(crate) fn at(path: &Path) -> impl Fn(io::Error) -> Self {
        move |error| Self::Again(format!("{}: {error}", path.display()))
    }

    /// The same for a file that is decompressed or decoded: invalid content stays invalid.
    pub(crate) fn decoding(path: &Path) -> impl Fn(io::Error) -> Self {
        move |error| match error.kind() {
            ErrorKind::InvalidData | ErrorKind::InvalidInput | ErrorKind::UnexpectedEof => {
                Self::Never(format!("{} is damaged: {error}", path.display()))
            }
            _ => Self::at(path)(error),
        }
    }

    /// Names `path` if a write there found the disk full.
    pub(crate) fn writing(self, path: &Path) -> Self {
        match self {
            Self::Again(why) => Self::Again(service_work::name_full_directory(why, path)),
            other => other,
        }
    }

    /// An I/O error, with what was tried before it.
    pub(crate) fn of(what: impl Display) -> impl FnOnce(io::Error) -> Self {
        move |error| Self::Again(format!("{what}: {error}"))
    }
}

/// A disk may have room again, or another worker's has.
impl From<io::Error> for Error {
    fn from(error: io::Error) -> Self {
        Self::Again(error.to_string())
    }
}
