//! What a service may learn about its own node, for another system's probes and metrics.

use proto::{GroupId, NodeId};

/// Reads the node's own state, also while it is cut off or refuses clients. Call it on a blocking thread: it takes locks that may be
/// held for long.
pub trait NodeInspector: Send + Sync {
    /// The node's metrics in Prometheus' text format, without those of its HTTP server and its services.
    fn metrics_page(&self) -> String;

    /// Whether `group` has a leader that a quorum has confirmed lately, as far as this node knows.
    fn is_group_serving(&self, group: GroupId) -> bool;

    /// The nodes whose lack of memory or disk keeps new data from `group`, or from its replica here. `None` without such a replica.
    fn full_nodes(&self, group: GroupId) -> Option<Vec<NodeId>>;
}
