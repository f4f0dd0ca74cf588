//! What openraft is told where a peer did not do what it was asked.
//!
//! How errors are named decides how openraft retries (`replication/backoff_state.rs` there). `Network` and
//! `Timeout` are retried at once, and only the eleventh in a row backs off; `Unreachable` backs off at once. A
//! connection that was lost is therefore `Network`: the retry waits inside the lane for the next connection and
//! goes out with it. A peer that could not be reached before the deadline, that does not know the group, or
//! whose replica has stopped, is `Unreachable`: it is asked less and less often, until it connects itself
//! (see [`crate::replicas::Replicas::retry`]).

use super::queue::Failure;
use crate::codec::{Malformed, take_text, take_u8};
use crate::types::TypeConfig;
use bytes::Bytes;
use openraft::errors::{NetworkError, RPCError, Unreachable};

/// An error that openraft retries as its kind deserves.
pub(crate) fn rpc_error(failure: &Failure) -> RPCError<TypeConfig> {
    if failure.sent {
        RPCError::Network(NetworkError::from_string(failure))
    } else {
        RPCError::Unreachable(Unreachable::from_string(failure))
    }
}

/// An error after which openraft backs off: the peer is there and will not have it.
pub(crate) fn rpc_refusal(why: String) -> RPCError<TypeConfig> {
    RPCError::Unreachable(Unreachable::from_string(why))
}

/// An error after an answer that makes no sense.
pub(crate) fn rpc_malformed(error: &Malformed) -> RPCError<TypeConfig> {
    RPCError::Network(NetworkError::from_string(error))
}

/// The text of a frame that says why something was not done.
pub(crate) fn reason(mut payload: Bytes) -> String {
    let text = take_u8(&mut payload, "failure").and_then(|_code| take_text(&mut payload, "failure"));
    text.unwrap_or_else(|error| error.to_string())
}
