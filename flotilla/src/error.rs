//! How a command can end badly, split by what the operator does next. `main` turns each into one line on stderr
//! and an exit code; nothing here prints or exits.

use std::process::ExitCode;

/// Why a command did not do its work.
#[derive(Debug, thiserror::Error)]
pub(crate) enum Error {
    /// Mend the command line, the environment or the configuration file: nothing was started.
    #[error("{0}")]
    Usage(String),
    /// The command was understood and failed; the message says what to do.
    #[error("{0}")]
    Failed(String),
    /// A node cannot run until an operator acts, so a supervisor must not restart it.
    #[error("{0}")]
    Permanent(String),
    /// A node's disk was full. What was acknowledged is there, and the process may begin anew.
    #[error("{0}")]
    Full(String),
    /// A node's data directory was put back from an older copy. The next process that starts there empties it.
    #[error("{0}")]
    Outdated(String),
}

impl Error {
    /// 2 for what was said wrongly, as for the command line itself; 3 for what a restart does not cure; 1 for the rest.
    pub(crate) fn exit_code(&self) -> ExitCode {
        match self {
            Self::Usage(_) => ExitCode::from(2),
            Self::Permanent(_) => ExitCode::from(3),
            Self::Failed(_) | Self::Full(_) | Self::Outdated(_) => ExitCode::from(1),
        }
    }
}
