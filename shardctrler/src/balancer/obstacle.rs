//! Why the balancer does not act, in words for an operator.

use crate::balance_plan::BalancerState;
use proto::{ClusterMap, GroupState, GroupView, NodeState, NodeView};

/// Why the balancer moves nothing at this map, if that is so.
pub fn balancing_obstacle(map: &ClusterMap, state: &BalancerState) -> Option<&'static str> {
    let holds_replicas =
        |node: &NodeView| map.groups.iter().any(|view| view.replicas.contains_key(&node.node));
    let is_changing = |view: &GroupView| view.state == GroupState::Leaving || view.voters != view.replicas;
    let is_moving = !map.moves.is_empty() || map.shard_map.runs.iter().any(|run| run.owner != run.target);
    if state.is_off {
        Some("the balancer is off; `flotilla shard balancer on` turns it on")
    } else if map.settings.moves_paused {
        Some("moves are paused; `flotilla shard resume` resumes them")
    } else if map.nodes.iter().any(|node| node.state != NodeState::Up && holds_replicas(node)) {
        Some("a node with replicas is dead or draining")
    } else {
        (is_moving || map.groups.iter().any(is_changing)).then_some("shards or replicas are moving")
    }
}

/// Why the balancer adds no group at this map, if that is so.
pub fn growth_obstacle(map: &ClusterMap, state: &BalancerState) -> Option<&'static str> {
    let obstacle = if state.has_removed_group {
        Some("an operator has removed a group; `flotilla shard balancer on` allows new ones")
    } else {
        // Groups are never removed automatically, so none is added for a number of nodes that is about to change.
        map.nodes.iter().any(|node| node.state != NodeState::Up).then_some("a node is dead or draining")
    };
    balancing_obstacle(map, state).or(obstacle)
}
