//! Propagates a trace to another node by prefixing the message with its context.
//!
//! A node of an earlier build rejects that without effect. It then gets the plain message, at once and for a while.

use super::GroupRequestRouter;
use super::envelope::{TRACED_SERVICE, wrap_with_trace};
use bytes::Bytes;
use proto::{GroupId, NodeId};
use raftstore::{CallError, CallRejection};
use std::time::Duration;
use tokio::time::Instant;
use traces::Span;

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
