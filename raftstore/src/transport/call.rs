//! Calls between front ends, such as a batch forwarded to a leader or a follower's read index request.
//!
//! The caller's next step depends on whether the call may have been executed. It certainly was not if its frame was never
//! handed to a connection, or if the receiver says so; after any other failure it may have been, or may still be.

use super::config::TransportConfig;
use super::frame::{FrameKind, HEADER, ReceivedFrame};
use super::inbound::CallRejection;
use super::message::{REQUEST_OVERHEAD, encode_service_request, encode_truncated_text};
use super::queue::{LaneCallQueue, ReplyResult};
use crate::codec::{DecodeError, decode_string, take_u8};
use bytes::{BufMut, Bytes};
use proto::GroupId;
use std::sync::Arc;
use std::time::Duration;

/// Why a call has no reply, split by whether it may have been executed.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum CallError {
    /// It was not executed and will not be: no connection, a full queue, too large, or timed out unsent.
    #[error("call was not delivered: {0}")]
    NotDelivered(String),
    /// The other node rejected it before doing anything.
    #[error("call was refused: {0}")]
    Refused(#[from] CallRejection),
    /// The connection failed or the call timed out after it was sent: it may have been executed, or may still be.
    #[error("call may have been delivered: {0}")]
    MaybeDelivered(String),
}

impl CallError {
    /// Whether the call may have had an effect.
    pub fn may_have_happened(&self) -> bool {
        matches!(self, Self::MaybeDelivered(_))
    }
}

/// Sends one request and waits for its reply, without retries.
pub(crate) async fn call_once(
    queue: &Arc<LaneCallQueue>,
    config: &TransportConfig,
    service: u8,
    body: &Bytes,
    deadline: Duration,
) -> Result<Bytes, CallError> {
    let bytes = HEADER + REQUEST_OVERHEAD + body.len();
    if bytes > config.request_frame_bytes_max {
        let max = config.request_frame_bytes_max;
        return Err(CallError::NotDelivered(format!("request is too large: {bytes} bytes, at most {max}")));
    }
    let deadline_ms = u32::try_from(deadline.as_millis()).unwrap_or(u32::MAX);
    let put = |into: &mut Vec<u8>| encode_service_request(into, service, deadline_ms, body);
    let call = queue.start_call(FrameKind::Request, GroupId(0), REQUEST_OVERHEAD + body.len(), put);
    let call = call.map_err(|failure| CallError::NotDelivered(failure.reason))?;
    decode_call_result(call.wait_for_reply(deadline).await)
}

/// The reply's body, or why the call has none.
pub(super) fn decode_call_result(result: ReplyResult) -> Result<Bytes, CallError> {
    match result {
        Ok(ReceivedFrame { kind: FrameKind::Reply, payload, .. }) => Ok(payload),
        Ok(ReceivedFrame { payload, .. }) => Err(match decode_rejection(payload) {
            Ok(Some(refusal)) => CallError::Refused(refusal),
            Ok(None) => {
                CallError::MaybeDelivered("carried out, but the reply is too large for a frame".into())
            }
            Err(error) => CallError::MaybeDelivered(error.to_string()),
        }),
        Err(failure) if failure.sent => Err(CallError::MaybeDelivered(failure.reason)),
        Err(failure) => Err(CallError::NotDelivered(failure.reason)),
    }
}

pub(crate) fn encode_rejection(into: &mut Vec<u8>, refusal: &CallRejection) {
    let (code, why) = match refusal {
        CallRejection::Overloaded(why) => (1, why),
        CallRejection::Unavailable(why) => (2, why),
        CallRejection::Unsupported(why) => (3, why),
    };
    into.put_u8(code);
    encode_truncated_text(into, why);
}

/// Encodes the error for a call that was executed but whose reply cannot be sent.
pub(crate) fn encode_reply_too_large(into: &mut Vec<u8>, bytes: usize) {
    into.put_u8(0);
    encode_truncated_text(into, &format!("reply is too large for a frame: {bytes} bytes"));
}

/// `None` if the call was executed but its reply could not be sent.
pub(super) fn decode_rejection(mut from: Bytes) -> Result<Option<CallRejection>, DecodeError> {
    let what = "refusal";
    let code = take_u8(&mut from, what)?;
    let why = decode_string(&mut from, what)?;
    match code {
        0 => Ok(None),
        1 => Ok(Some(CallRejection::Overloaded(why))),
        2 => Ok(Some(CallRejection::Unavailable(why))),
        3 => Ok(Some(CallRejection::Unsupported(why))),
        _ => Err(DecodeError { what, why: "unknown code" }),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A refusal arrives as it was given; its layout does not drift.
    #[test]
    fn refusals_come_back() {
        let refusals = [
            CallRejection::Overloaded("a".into()),
            CallRejection::Unavailable("b".into()),
            CallRejection::Unsupported(String::new()),
        ];
        for refusal in refusals {
            let mut bytes = Vec::new();
            encode_rejection(&mut bytes, &refusal);
            assert_eq!(decode_rejection(Bytes::from(bytes)), Ok(Some(refusal)));
        }
        let mut bytes = Vec::new();
        encode_rejection(&mut bytes, &CallRejection::Overloaded("a".into()));
        assert_eq!(bytes, [1, 1, 0, b'a']);
    }
}
