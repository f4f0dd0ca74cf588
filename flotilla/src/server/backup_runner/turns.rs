//! What the schedules of backups and of restore points share: when a node may copy the cluster, and in which order nodes try.

use kvserver::NodeApi;
use proto::{NodeId, NodeState};
use std::time::Duration;

/// How often the node looks at its own copy of the schedule.
pub(super) const POLL_INTERVAL: Duration = Duration::from_millis(500);

pub(super) const CONTROLLER_TIMEOUT: Duration = Duration::from_secs(10);

/// How long a node leaves a run to the node before it.
pub(super) const TURN_DELAY: Duration = Duration::from_secs(2);

/// Until a give-up ends, its shards may serve data that is not repaired yet.
pub(super) fn is_whole(node: &dyn NodeApi) -> bool {
    node.attributes().given_up.values().all(|group| group.is_finished)
}

/// Sorted.
pub(super) fn live_nodes(node: &dyn NodeApi) -> Vec<NodeId> {
    let nodes = node.cluster_map().map(|map| map.nodes).unwrap_or_default();
    nodes.iter().filter(|node| node.state != NodeState::Dead).map(|node| node.node).collect()
}

/// How long `node` waits if the one at index `first` of `live` begins; `None` if it is not live.
pub(super) fn turn_delay(node: NodeId, live: &[NodeId], first: usize) -> Option<Duration> {
    let turn = (live.binary_search(&node).ok()? + live.len() - first) % live.len();
    Some(TURN_DELAY * turn as u32)
}
