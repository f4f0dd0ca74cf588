//! Remembers which nodes run a build that takes no traces.

use proto::NodeId;
use std::collections::BTreeMap;
use std::sync::{Mutex, PoisonError};
use std::time::Duration;
use tokio::time::Instant;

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

    pub(super) fn add_node(&self, node: NodeId) {
        let mut nodes = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        nodes.insert(node, Instant::now() + TRACE_RETRY_DELAY);
    }
}
