//! Stores the preferred zone and the nodes' round trips, and narrows a group's possible leaders by them.

use super::bootstrap::invalid_error;
use super::state::{ClusterState, GroupRecord};
use crate::bounds::ROUND_TRIPS_PER_NODE_MAX;
use crate::leader_preferences::retain_near_quorum;
use common::btree::CollectBTree;
use proto::{ControllerError, NodeId};
use std::collections::{BTreeMap, BTreeSet};

impl ClusterState {
    pub(super) fn set_leader_zone(&mut self, zone: Option<&str>) -> Result<(), ControllerError> {
        let zones: BTreeSet<&str> =
            self.nodes.values().map(|node| &*node.spec.zone).filter(|zone| !zone.is_empty()).collect_set();
        if let Some(zone) = zone.filter(|zone| !zones.contains(zone)) {
            let zones = Vec::from_iter(zones);
            return Err(invalid_error(format!(
                "no node has the setting zone = {zone:?}; their zones are {zones:?}"
            )));
        }
        self.attributes.leaders.zone = zone.map(str::to_owned);
        Ok(())
    }

    /// Replaces what `node` has measured, and forgets what removed nodes have.
    pub(super) fn set_round_trips(
        &mut self,
        node: NodeId,
        measured: &BTreeMap<NodeId, u16>,
    ) -> Result<(), ControllerError> {
        if !self.nodes.contains_key(&node) {
            return Err(ControllerError::UnknownNode { node });
        }
        if measured.len() > ROUND_TRIPS_PER_NODE_MAX || measured.contains_key(&node) {
            return Err(invalid_error(format!(
                "round trips must lead to at most {ROUND_TRIPS_PER_NODE_MAX} other nodes"
            )));
        }
        let all = &mut self.attributes.leaders.round_trips_ms;
        all.retain(|node, _| self.nodes.contains_key(node));
        all.insert(node, measured.clone());
        Ok(())
    }

    /// The `candidates` in the preferred zone if there are any, and of those the ones near a quorum.
    pub(super) fn best_located_leaders(
        &self,
        group: &GroupRecord,
        mut candidates: BTreeSet<NodeId>,
    ) -> BTreeSet<NodeId> {
        let preferences = &self.attributes.leaders;
        if let Some(zone) = &preferences.zone {
            let is_in_zone = |node: &NodeId| self.nodes.get(node).is_some_and(|node| node.spec.zone == *zone);
            if candidates.iter().any(is_in_zone) {
                candidates.retain(is_in_zone);
            }
        }
        if !preferences.round_trips_ms.is_empty() {
            let (voters, _) = group.voters_and_learners();
            let is_live = |node: &NodeId| self.nodes.get(node).is_some_and(|node| !node.dead);
            let live = Vec::from_iter(voters.keys().copied().filter(is_live));
            let round_trip = |node| preferences.quorum_round_trip_ms(node, &live, voters.len() / 2);
            retain_near_quorum(&mut candidates, group.preferred, round_trip);
        }
        candidates
    }
}
