//! Propagates a trace to another node by prefixing the message with its context.
//!
//! A node of an earlier build rejects that without effect. It then gets the plain message, at once and for a while.

use super::GroupRequestRouter;
use super::envelope::{TRACED_SERVICE, wrap_with_trace};
use bytes::Bytes;
use proto::{GroupId, NodeId};
use raftstore::{CallError, CallRejection};
use std::collections::BTreeMap;
use std::sync::{Mutex, PoisonError};
use std::time::Duration;
use tokio::time::Instant;
use traces::Span;

/// How long to omit traces for a node that has rejected one: it may restart with another build.
const TRACE_RETRY_DELAY: Duration = Duration::from_secs(60);

/// The nodes that reject traces, and until when that is assumed.
#[derive(Default)]
pub(crate) struct NodesWithoutTracing(Mutex<BTreeMap<NodeId, Instant>>);

impl NodesWithoutTracing {
    pub(super) fn contains_node(&self, node: NodeId) -> bool {
        let nodes = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        nodes.get(&node).is_some_and(|until| Instant::now() < *until)
    }

    fn add_node(&self, node: NodeId) {
        let mut nodes = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        nodes.insert(node, Instant::now() + TRACE_RETRY_DELAY);
    }
}

impl GroupRequestRouter {
    /// Like [`call_member`](Self::call_member), with the trace context of `span`.
    pub(super) async fn call_traced(
        &self,
        group: GroupId,
        (node, address): (NodeId, &str),
        (service, body): (u8, Bytes),
        deadline: Duration,
        span: &Span,
    ) -> Result<Bytes, CallError> {
        let until = Instant::now() + deadline;
        if !self.traceless.contains_node(node) {
            let message = wrap_with_trace(&span.context(), service, &body);
            match self.call_member(group, (node, address), (TRACED_SERVICE, message), deadline).await {
                Err(CallError::Refused(CallRejection::Unsupported(why))) => {
                    tracing::debug!(%node, why, "node takes no traces");
                    self.traceless.add_node(node);
                }
                answered => return answered,
            }
        }
        let left = until.saturating_duration_since(Instant::now());
        self.call_member(group, (node, address), (service, body), left).await
    }
}
