//! What belongs to a trace on its way to another node: the message that goes there in any case, with the trace in front.
//!
//! A node of an earlier build refuses that and has done nothing: it is sent the message alone, at once and for a while.

use super::authored::AUTHORED_BATCH_SERVICE;
use super::{BATCH_SERVICE, Router, SPACE_BATCH_SERVICE, forward};
use crate::request::RequestOptions;
use bytes::Bytes;
use proto::{GroupId, NodeId, SpaceId};
use raftstore::{CallError, Refusal};
use std::collections::BTreeMap;
use std::sync::{Mutex, PoisonError};
use std::time::Duration;
use tokio::time::Instant;
use traces::{Context, Kind, Span};

/// The number on the request lane under which nodes send each other messages with their traces.
pub(crate) const TRACED_SERVICE: u8 = 24;

/// The version of their layout.
const FORMAT: u8 = 1;

/// For how long a node is sent no traces after it has refused one: it may come back with another build.
const REFUSED_TIME: Duration = Duration::from_secs(60);

/// The length of a context as text.
const CONTEXT_BYTES: usize = 55;

/// Nodes that take no traces, and until when that is believed.
#[derive(Default)]
pub(crate) struct Traceless(Mutex<BTreeMap<NodeId, Instant>>);

impl Traceless {
    pub(super) fn has(&self, node: NodeId) -> bool {
        let nodes = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        nodes.get(&node).is_some_and(|until| Instant::now() < *until)
    }

    fn add(&self, node: NodeId) {
        let mut nodes = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        nodes.insert(node, Instant::now() + REFUSED_TIME);
    }
}

impl Router {
    /// Asks another node as [`Host::call`](raftstore::Host::call) does, for the sake of `span`.
    pub(super) async fn call_traced(
        &self,
        (node, address): (NodeId, &str),
        (service, body): (u8, Bytes),
        deadline: Duration,
        span: &Span,
    ) -> Result<Bytes, CallError> {
        let until = Instant::now() + deadline;
        if !self.traceless.has(node) {
            let message = with_trace(&span.context(), service, &body);
            match self.host.call(node, address, TRACED_SERVICE, message, deadline).await {
                Err(CallError::Refused(Refusal::Unsupported(why))) => {
                    tracing::debug!(%node, why, "node takes no traces");
                    self.traceless.add(node);
                }
                answered => return answered,
            }
        }
        let left = until.saturating_duration_since(Instant::now());
        self.host.call(node, address, service, body, left).await
    }

    /// Answers a message that came with its trace.
    ///
    /// # Errors
    /// As [`serve`](Self::serve).
    pub(crate) async fn serve_traced(&self, body: &[u8], deadline: Duration) -> Result<Bytes, Refusal> {
        let unsupported = |why: &str| Refusal::Unsupported(why.to_owned());
        let (context, service, message) =
            of_trace(body).ok_or_else(|| unsupported("message has no trace that is read here"))?;
        let (space, batch) = match service {
            BATCH_SERVICE => (SpaceId::DEFAULT, message),
            SPACE_BATCH_SERVICE => {
                forward::of_space(message).ok_or_else(|| unsupported("batch names no space"))?
            }
            AUTHORED_BATCH_SERVICE => return self.serve_authored(message, deadline, Some(context)).await,
            _ => return Err(Refusal::Unsupported(format!("service {service} is not traced"))),
        };
        self.serve_in(space, batch, deadline, Some(context), None).await
    }

    /// The span of a batch that came with its trace.
    pub(super) fn go_on(&self, came: Context, group: GroupId, terms: &RequestOptions<'_>) -> Option<Span> {
        let mut span = self.tracer.go_on(came, "forwarded", Kind::Server)?;
        span.set("flotilla.group", group.0);
        span.set("flotilla.request_id", format!("{:032x}", terms.request_id));
        Some(span)
    }
}

/// `format u8 · service u8 · traceparent, 55 bytes · length of tracestate u16 little-endian · tracestate · message`.
fn with_trace(context: &Context, service: u8, message: &[u8]) -> Bytes {
    let (parent, state) = (context.to_string(), context.state.as_str());
    assert_eq!(parent.len(), CONTEXT_BYTES, "a context has one length");
    let state_bytes = u16::try_from(state.len()).expect("a trace's state is bounded");
    let bytes = state_bytes.to_le_bytes();
    Bytes::from([&[FORMAT, service][..], parent.as_bytes(), &bytes, state.as_bytes(), message].concat())
}

/// The trace, and the message with its service; `None` where that is not read here.
fn of_trace(body: &[u8]) -> Option<(Context, u8, &[u8])> {
    let ([FORMAT, service], rest) = body.split_first_chunk::<2>()? else { return None };
    let (parent, rest) = rest.split_at_checked(CONTEXT_BYTES)?;
    let (state_bytes, rest) = rest.split_first_chunk::<2>()?;
    let (state, message) = rest.split_at_checked(u16::from_le_bytes(*state_bytes).into())?;
    let context: Context = std::str::from_utf8(parent).ok()?.parse().ok()?;
    Some((context.with_state(std::str::from_utf8(state).ok()?), *service, message))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The layout of a message with its trace does not drift, and anything shorter or of another format is none.
    #[test]
    fn golden_message() {
        let parent = "00-0af7651916cd43dd8448eb211c80319c-b7ad6b7169203331-01";
        let context = parent.parse::<Context>().unwrap().with_state("a=1");
        let message = with_trace(&context, 16, b"batch");
        assert_eq!(message, [&b"\x01\x10"[..], parent.as_bytes(), b"\x03\x00a=1batch"].concat());
        assert_eq!(of_trace(&message), Some((context, 16, &b"batch"[..])));
        for length in 0..message.len() - b"batch".len() {
            assert_eq!(of_trace(&message[..length]), None, "{length}");
        }
        let other = [&b"\x02"[..], &message[1..]].concat();
        assert_eq!(of_trace(&other), None);
        assert_eq!(of_trace(&message.to_ascii_uppercase()), None);
    }
}
