//! Errors of a copy step and of pruning, split by what the command does next.

use service_cli::Failure;

/// A transient or permanent failure of a copy step.
#[derive(Debug)]
pub(super) enum BackupCopyError {
    /// A retry may succeed.
    Transient(String),
    /// A retry would fail again.
    Permanent(Failure),
}

/// Local failures, such as a full disk, are permanent.
impl From<Failure> for BackupCopyError {
    fn from(failure: Failure) -> Self {
        Self::Permanent(failure)
    }
}

/// An error that is not retried fails the command.
impl From<BackupCopyError> for Failure {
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
            client::Error::Rejected { message, .. } => Self::Permanent(Failure::Failed(message)),
            error => Self::Permanent(error.into()),
        }
    }
}

/// Why old backups were not removed.
#[derive(Debug)]
pub(super) enum PruneError {
    /// The new backup would not restore, so it must not be reported as written.
    NewBackupDamaged,
    /// The new backup is not affected.
    Removal(Failure),
}

impl From<Failure> for PruneError {
    fn from(failure: Failure) -> Self {
        Self::Removal(failure)
    }
}
