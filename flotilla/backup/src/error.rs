//! The crate's error, and the errors of a copy step, which the copy may retry.

use client::tree::TreeError;
use common::terminal_escape::escape_line;
use kvserver::offline::OfflineError;
use proto::{Code, ErrorClass};
use std::fmt::Display;
use std::path::{Path, PathBuf};

/// A result with this crate's error, unless it names another.
pub type Result<T, E = Error> = std::result::Result<T, E>;

/// Why an operation failed. The message says what state remains, and what to do.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// An option is wrong, so a repetition fails too.
    #[error("{0}")]
    Invalid(String),
    /// The backup that the caller named does not exist.
    #[error("{0}")]
    Missing(String),
    /// The operation had no effect or is incomplete.
    #[error("{0}")]
    Failed(String),
    /// A change may have happened.
    #[error("{0}")]
    Indeterminate(String),
    /// A request of the client failed.
    #[error(transparent)]
    Client(#[from] client::Error),
    /// The operation has changed the cluster, and the operator must finish it.
    #[error("{state}{cause}{advice}")]
    Unfinished {
        /// The text before the cause: what is done.
        state: String,
        /// What stopped it.
        cause: Box<Self>,
        /// The text after the cause: how to continue.
        advice: String,
    },
    /// The backup that was just written here would not restore, so it must not be reported as written.
    #[error("no old backup was removed, because the new one cannot be read back: run `flotilla backup check {}`", .0.display())]
    NewBackupDamaged(PathBuf),
    /// A recovery has found nothing to back up.
    #[error("the directories hold no whole shard")]
    NoWholeShard,
}

impl Error {
    /// What kind of failure this is.
    pub fn class(&self) -> ErrorClass {
        match self {
            Self::Invalid(_) => ErrorClass::Invalid,
            Self::Missing(_) => ErrorClass::NotFound,
            Self::Indeterminate(_) => ErrorClass::Timeout,
            Self::Client(error) => error.class(),
            Self::Unfinished { .. } => ErrorClass::Unavailable,
            Self::Failed(_) | Self::NewBackupDamaged(_) | Self::NoWholeShard => ErrorClass::Internal,
        }
    }

    /// The message of any error, on one line.
    pub(crate) fn from_error(error: impl Display) -> Self {
        Self::Failed(escape_line(error.to_string()))
    }

    pub(crate) fn on_path(action: &str, path: &Path, error: impl Display) -> Self {
        Self::Failed(format!("cannot {action} {}: {error}", path.display()))
    }

    /// The error as a view or a writer reports it to a kind of dataset.
    pub(crate) fn into_data_error(self) -> proto::Error {
        match self {
            Self::Client(client::Error::Rejected { code, message }) => proto::Error::new(code, message),
            error => proto::Error::new(Code::Internal, error.to_string()),
        }
    }

    pub(crate) fn into_unfinished(self, state: &str, advice: &str) -> Self {
        Self::Unfinished { state: state.to_owned(), cause: Box::new(self), advice: advice.to_owned() }
    }
}

/// The error of a kind of dataset. A refusal keeps its code, so that a restore can wait for storage.
impl From<proto::Error> for Error {
    fn from(error: proto::Error) -> Self {
        match error.code.class() {
            ErrorClass::StorageFull | ErrorClass::Unauthenticated | ErrorClass::PermissionDenied => {
                Self::Client(client::Error::Rejected { code: error.code, message: error.message })
            }
            _ => Self::from_error(error.message),
        }
    }
}

impl From<TreeError> for Error {
    fn from(error: TreeError) -> Self {
        Self::Client(error.into_call_error())
    }
}

impl From<OfflineError> for Error {
    fn from(error: OfflineError) -> Self {
        Self::Failed(error.to_string())
    }
}

/// A transient or permanent failure of a copy step.
#[derive(Debug)]
pub(crate) enum BackupCopyError {
    /// A retry may succeed.
    Transient(String),
    /// A retry would fail again.
    Permanent(Error),
}

/// Local failures, such as a full disk, are permanent.
impl From<Error> for BackupCopyError {
    fn from(failure: Error) -> Self {
        Self::Permanent(failure)
    }
}

/// An error that is not retried fails the command.
impl From<BackupCopyError> for Error {
    fn from(setback: BackupCopyError) -> Self {
        match setback {
            BackupCopyError::Transient(why) => Self::Failed(why),
            BackupCopyError::Permanent(failure) => failure,
        }
    }
}

impl From<client::Error> for BackupCopyError {
    fn from(error: client::Error) -> Self {
        match error {
            client::Error::Unavailable { .. } | client::Error::Indeterminate { .. } => {
                Self::Transient(error.to_string())
            }
            client::Error::Rejected { message, .. } => Self::Permanent(Error::Failed(message)),
            error => Self::Permanent(error.into()),
        }
    }
}
