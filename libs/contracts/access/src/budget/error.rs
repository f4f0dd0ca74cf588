//! Why a request gets no memory.

use proto::Code;
use std::fmt;

/// The node's memory for requests has no room for a reservation.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct MemoryError {
    pub(super) account: &'static str,
    /// What the reservation would have held in all.
    pub(super) bytes: usize,
    pub(super) bytes_max: usize,
    /// Whether it does not fit beside the node's data, even without other requests.
    pub(super) is_node_full: bool,
}

impl MemoryError {
    /// False if the reservation would not fit into an idle node either.
    pub fn is_retryable(&self) -> bool {
        self.bytes <= self.bytes_max
    }
}

impl fmt::Display for MemoryError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { account, bytes, bytes_max, is_node_full } = *self;
        match self.is_retryable() {
            true if is_node_full => write!(
                f,
                "data leaves this node too little memory for this request, ask for less, delete data or raise the node's \
                 memory limit: at least {bytes} bytes for {account}"
            ),
            true => write!(
                f,
                "the node has no memory free for this request, try again: {bytes} bytes for {account}"
            ),
            false => write!(
                f,
                "the request needs more memory than this node gives to one, ask for less or raise the node's memory limit: \
                 at least {bytes} bytes for {account}, limit {bytes_max}"
            ),
        }
    }
}

impl std::error::Error for MemoryError {}

impl From<MemoryError> for proto::Error {
    fn from(error: MemoryError) -> Self {
        Self::new(
            if error.is_retryable() { Code::Overloaded } else { Code::BatchTooLarge },
            error.to_string(),
        )
    }
}
