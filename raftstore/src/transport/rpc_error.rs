//! Converts transport failures into openraft's errors.
//!
//! The error's kind decides how openraft retries (`replication/backoff_state.rs` there). `Network` and `Timeout` are retried
//! at once, and only the eleventh in a row backs off; `Unreachable` backs off at once. A lost connection is therefore
//! `Network`: the retry waits in the lane and goes out on the next connection. A peer that could not be reached before the
//! deadline, does not know the group, or whose replica has stopped is `Unreachable`: it is retried less and less often,
//! until it connects itself (see [`crate::replicas::ReplicaRegistry::retry_on_reconnect`]).

use super::queue::LaneCallError;
use crate::codec::{DecodeError, decode_string, take_u8};
use crate::types::TypeConfig;
use bytes::Bytes;
use openraft::errors::{NetworkError, RPCError, Unreachable};

/// `Network` if the request was sent, otherwise `Unreachable`.
pub(crate) fn rpc_error(failure: &LaneCallError) -> RPCError<TypeConfig> {
    if failure.sent {
        RPCError::Network(NetworkError::from_string(failure))
    } else {
        RPCError::Unreachable(Unreachable::from_string(failure))
    }
}

/// An error after which openraft backs off: the peer is reachable but rejects the request.
pub(crate) fn rpc_rejected_error(why: String) -> RPCError<TypeConfig> {
    RPCError::Unreachable(Unreachable::from_string(why))
}

/// The error for a malformed reply.
pub(crate) fn malformed_reply_error(error: &DecodeError) -> RPCError<TypeConfig> {
    RPCError::Network(NetworkError::from_string(error))
}

/// The reason in a failure frame.
pub(crate) fn decode_failure_reason(mut payload: Bytes) -> String {
    let text = take_u8(&mut payload, "failure").and_then(|_code| decode_string(&mut payload, "failure"));
    text.unwrap_or_else(|error| error.to_string())
}
