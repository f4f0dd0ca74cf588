//! Calls a peer through a third node while this one cannot connect to it. A relay uses only a connection that it has, and
//! never another relay.
//!
//! ```text
//! request   target u64 · service u8 · body
//! reply     0 · the target's reply  |  1 · why it was not delivered  |  2 · why it may have been  |  3 · the target's refusal
//! ```
//!
//! A node of an earlier release refuses to relay, and the next one is asked.

use super::PeerTransport;
use super::call::{CallError, decode_rejection, encode_rejection};
use super::inbound::CallRejection;
use super::lane_kind::LaneKind;
use super::message::encode_truncated_text;
use crate::codec::{DecodeResult, decode_string, take_u8, take_u64};
use bytes::{BufMut, Bytes};
use proto::NodeId;
use std::time::Duration;
use tokio::time::Instant;

/// The service's number.
pub(crate) const RELAY_SERVICE: u8 = 9;

const REPLIED: u8 = 0;
const NOT_DELIVERED: u8 = 1;
const MAYBE_DELIVERED: u8 = 2;
const REFUSED: u8 = 3;

impl PeerTransport {
    /// As [`call_within`](Self::call_within); if no connection to `target` can be made, through the first of `relays` that
    /// has one.
    pub(crate) async fn call_or_relay(
        &self,
        (target, address): (NodeId, &str),
        relays: impl FnOnce() -> Vec<NodeId>,
        (service, body): (u8, Bytes),
        deadline: Duration,
    ) -> Result<Bytes, CallError> {
        let until = Instant::now() + deadline;
        // An attempt to connect can take a second, so the relays come first while it is known to fail.
        if self.is_unreachable(target) {
            let _connecting = self.connect_lane(target, address, LaneKind::Request);
            if let Some(result) = Box::pin(self.try_relays(target, relays(), service, &body, until)).await {
                return result;
            }
            let left = until.saturating_duration_since(Instant::now());
            return self.call_within(target, address, service, body, left).await;
        }
        match self.call_within(target, address, service, body.clone(), deadline).await {
            Err(error @ CallError::NotDelivered(_)) if self.is_unreachable(target) => {
                Box::pin(self.try_relays(target, relays(), service, &body, until)).await.unwrap_or(Err(error))
            }
            result => result,
        }
    }

    /// `None` if the request reached `target` through none of them.
    pub(crate) async fn try_relays(
        &self,
        target: NodeId,
        relays: Vec<NodeId>,
        service: u8,
        body: &[u8],
        until: Instant,
    ) -> Option<Result<Bytes, CallError>> {
        let request = Bytes::from([&target.0.to_le_bytes()[..], &[service], body].concat());
        for relay in relays.into_iter().filter(|relay| *relay != target && self.is_connected(*relay)) {
            let left = until.checked_duration_since(Instant::now())?;
            let result = match self.call_within(relay, "", RELAY_SERVICE, request.clone(), left).await {
                Ok(reply) => decode_result(reply)
                    .unwrap_or_else(|error| Err(CallError::MaybeDelivered(error.to_string()))),
                Err(CallError::Refused(_)) => continue,
                Err(error) => Err(error),
            };
            if !matches!(result, Err(CallError::NotDelivered(_))) {
                return Some(result);
            }
        }
        None
    }

    /// Passes another node's request on.
    pub(crate) async fn relay(&self, mut request: Bytes, deadline: Duration) -> Result<Bytes, CallRejection> {
        let header =
            take_u64(&mut request, "relay").and_then(|target| Ok((target, take_u8(&mut request, "relay")?)));
        let (target, service) = header.map_err(|error| CallRejection::Unsupported(error.to_string()))?;
        let target = NodeId(target);
        if service == RELAY_SERVICE {
            return Err(CallRejection::Unsupported("a request is relayed only once".into()));
        }
        if !self.is_connected(target) {
            return Err(CallRejection::Unavailable(format!(
                "{} has no connection to {target}",
                self.local.node
            )));
        }
        Ok(encode_result(&self.call_within(target, "", service, request, deadline).await))
    }
}

fn encode_result(result: &Result<Bytes, CallError>) -> Bytes {
    let mut bytes = Vec::new();
    match result {
        Ok(reply) => {
            bytes.put_u8(REPLIED);
            bytes.put_slice(reply);
        }
        Err(CallError::NotDelivered(why)) => {
            bytes.put_u8(NOT_DELIVERED);
            encode_truncated_text(&mut bytes, why);
        }
        Err(CallError::MaybeDelivered(why)) => {
            bytes.put_u8(MAYBE_DELIVERED);
            encode_truncated_text(&mut bytes, why);
        }
        Err(CallError::Refused(refusal)) => {
            bytes.put_u8(REFUSED);
            encode_rejection(&mut bytes, refusal);
        }
    }
    bytes.into()
}

fn decode_result(mut reply: Bytes) -> DecodeResult<Result<Bytes, CallError>> {
    let what = "relayed reply";
    let unknown = || CallError::MaybeDelivered("the relay's reply is of an unknown kind".into());
    Ok(match take_u8(&mut reply, what)? {
        REPLIED => Ok(reply),
        NOT_DELIVERED => Err(CallError::NotDelivered(decode_string(&mut reply, what)?)),
        MAYBE_DELIVERED => Err(CallError::MaybeDelivered(decode_string(&mut reply, what)?)),
        REFUSED => Err(decode_rejection(reply)?.map_or_else(unknown, CallError::Refused)),
        _ => Err(unknown()),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Each result keeps its layout and its meaning, and no damaged reply passes for a call without effect.
    #[test]
    fn results_come_back() {
        for (result, golden) in [
            (Ok(Bytes::from_static(b"a")), &b"\0a"[..]),
            (Err(CallError::NotDelivered("a".into())), b"\x01\x01\0a"),
            (Err(CallError::MaybeDelivered("a".into())), b"\x02\x01\0a"),
            (Err(CallRejection::Overloaded("a".into()).into()), b"\x03\x01\x01\0a"),
        ] {
            assert_eq!(encode_result(&result), golden);
            assert_eq!(decode_result(Bytes::from_static(golden)), Ok(result));
        }
        assert!(decode_result(Bytes::from_static(b"\x01\x01")).is_err());
        assert!(decode_result(Bytes::from_static(b"\x04")).unwrap().unwrap_err().may_have_happened());
    }
}
