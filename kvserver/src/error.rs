//! Why a node does not start, and why it cannot go on.

use crate::http;
use raftstore::Fatal;

/// Why a node does not start.
#[derive(Debug, thiserror::Error)]
pub enum StartError {
    /// The configuration contradicts itself.
    #[error("configuration: {0}")]
    Config(String),
    /// The cluster that was to be joined cannot be, or not so; the disk remembers nothing of it.
    #[error("cannot join: {0}")]
    Join(String),
    /// The disk, a group or the peers' address.
    #[error(transparent)]
    Host(#[from] Fatal),
    /// The clients' address.
    #[error(transparent)]
    Http(#[from] http::BindError),
}

/// How a [`StartError::Join`] begins that a later attempt may not meet.
pub(crate) const NO_SEED_ANSWERED: &str = "no seed has answered";

impl StartError {
    /// Whether another start with the same configuration and data directory fails in the same way.
    pub fn is_permanent(&self) -> bool {
        match self {
            Self::Config(_) => true,
            Self::Join(why) => !why.starts_with(NO_SEED_ANSWERED),
            Self::Host(fatal) => fatal.is_permanent(),
            Self::Http(_) => false,
        }
    }
}

/// Why a node must stop, split by what its owner does next; each with its reason, for people.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Failure {
    /// Its disk was full. It can be started again at once, on the room that it had set aside.
    #[error("{0}")]
    Full(String),
    /// Its data directory was put back from an older copy. Started again, it empties the directory and joins anew.
    #[error("{0}")]
    Outdated(String),
    /// Anything else: the operator is needed.
    #[error("{0}")]
    Other(String),
}
