//! Calls the members that no group calls.
//!
//! A member that starts on an empty disk without seeds founds a second cluster unless its own calls it first. Live voters of one group
//! probe each other every second. The controller's voters do that for the rest: dead nodes, spares, and those with only sole replicas.
//! Must not need a leader, because the empty disk may be one that the controller lacks for its quorum.

use super::{ControllerHandle, HEARTBEAT_INTERVAL};
use crate::api::{CONTROLLER_SERVICE, ControllerRpcRequest};
use bytes::Bytes;
use futures_util::future::join_all;
use proto::{ClusterMap, GroupId, NodeId, NodeState, NodeView};
use raftstore::sleep_aligned;
use std::sync::Arc;
use tokio::time::timeout_at;

impl ControllerHandle {
    /// Runs until it is dropped.
    pub(super) async fn probe_uncalled_members(self: Arc<Self>) {
        // Every release answers or refuses it. Only the handshake matters.
        let request = Bytes::from(proto::encode(&ControllerRpcRequest::Build));
        loop {
            let pause = sleep_aligned(HEARTBEAT_INTERVAL);
            let map = self.map.borrow().clone();
            if let Some(map) = map {
                let mut calls = Vec::new();
                for view in members_to_probe(&map, self.host.node()) {
                    calls.push(self.host.call(
                        view.node,
                        &view.spec.peer,
                        CONTROLLER_SERVICE,
                        request.clone(),
                        HEARTBEAT_INTERVAL,
                    ));
                }
                drop(timeout_at(pause.deadline(), join_all(calls)).await);
            }
            pause.await;
        }
    }
}

fn members_to_probe(map: &ClusterMap, own: NodeId) -> Vec<&NodeView> {
    if !map.groups.iter().any(|view| view.group == GroupId::CONTROLLER && view.voters.contains_key(&own)) {
        return Vec::new();
    }
    let shares_group =
        |node: NodeId| map.groups.iter().any(|view| view.voters.len() > 1 && view.voters.contains_key(&node));
    let others = map.nodes.iter().filter(|view| view.node != own && !view.spec.peer.is_empty());
    others.filter(|view| view.state == NodeState::Dead || !shares_group(view.node)).collect()
}
