//! Changes the replication factor.
//!
//! Only the desired replicas change here. Each group's leader then adds or removes one member at a time.

use super::bootstrap::check_in_range;
use super::state::{CONTROLLER_GROUP_ID, ClusterState, GroupRecord};
use crate::bounds::REPLICATION_FACTOR_MAX;
use proto::{ControllerError, NodeId};
use std::collections::BTreeMap;

impl ClusterState {
    /// With fewer nodes than `replicas`, every node holds a replica of each group, and the groups grow as nodes join.
    pub(super) fn set_replication_factor(&mut self, replicas: u32) -> Result<(), ControllerError> {
        check_in_range("replicas", u64::from(replicas), u64::from(REPLICATION_FACTOR_MAX))?;
        if replicas != self.settings.replicas {
            self.settings.replicas = replicas;
            self.drop_surplus_replicas();
            self.place_replicas();
        }
        Ok(())
    }

    fn drop_surplus_replicas(&mut self) {
        let mut loads: BTreeMap<NodeId, u64> = BTreeMap::new();
        for node in self.data_groups().flat_map(|(_, group)| group.replicas.keys()) {
            *loads.entry(*node).or_default() += 1;
        }
        let mut groups = std::mem::take(&mut self.groups);
        for (id, group) in &mut groups {
            while group.replicas.len() > self.settings.replicas as usize
                && let Some(node) = self.most_expendable_replica(group, &loads)
            {
                group.replicas.remove(&node);
                if *id != CONTROLLER_GROUP_ID {
                    loads.entry(node).and_modify(|load| *load -= 1);
                }
            }
        }
        self.groups = groups;
    }

    /// In this order: one on a dead node, on a draining node, without a vote yet, in the group's most crowded zone, on the node
    /// with the most replicas for its weight.
    fn most_expendable_replica(&self, group: &GroupRecord, loads: &BTreeMap<NodeId, u64>) -> Option<NodeId> {
        let (voters, _) = group.voters_and_learners();
        let holders = || group.replicas.keys().filter_map(|id| self.nodes.get_key_value(id));
        let expendable = holders().max_by_key(|(id, node)| {
            let lacks_vote = voters.get(id) != Some(&node.spec.incarnation);
            let in_zone = holders().filter(|(_, other)| other.spec.zone == node.spec.zone).count();
            let load =
                (loads.get(id).copied().unwrap_or(0) << u32::BITS) / u64::from(node.spec.weight.max(1));
            (node.dead, node.draining, lacks_vote, in_zone, load)
        });
        expendable.map(|(id, _)| *id)
    }
}
