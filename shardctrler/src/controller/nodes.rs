//! Node membership: join, removal, drain, failure, recovery and disk loss.

use super::bootstrap::{check_in_range, invalid_error};
use super::state::{CONTROLLER_GROUP_ID, ClusterState, GroupRecord, NodeRecord};
use crate::bounds::{FORMER_MAX, NODES_MAX};
use crate::membership::has_quorum;
use crate::placement::{self, PlacementNode};
use common::btree::CollectBTree;
use proto::{ControllerError, Epoch, FormatLevel, GroupId, Incarnation, NodeId, NodeSpec};
use std::collections::BTreeMap;

impl NodeRecord {
    pub(super) fn new(spec: NodeSpec, since: Epoch) -> Self {
        Self { spec, draining: false, dead: false, since, former: Vec::new() }
    }

    fn placement_info(&self, fit: bool) -> PlacementNode<'_> {
        PlacementNode { zone: &self.spec.zone, weight: self.spec.weight, fit }
    }
}

impl ClusterState {
    pub(super) fn join_node(
        &mut self,
        id: NodeId,
        spec: &NodeSpec,
        level: FormatLevel,
    ) -> Result<(), ControllerError> {
        if self.attributes.removed_disks.contains(&spec.incarnation) {
            return Err(ControllerError::UnknownNode { node: id });
        }
        self.check_node_spec(id, spec)?;
        let epoch = self.epoch;
        let Some(node) = self.nodes.get_mut(&id) else {
            check_in_range("nodes", self.nodes.len() as u64 + 1, NODES_MAX as u64)?;
            self.nodes.insert(id, NodeRecord::new(spec.clone(), epoch));
            self.place_replicas();
            return Ok(());
        };
        if node.former.contains(&spec.incarnation) {
            return stale_error(format!("{id} has lost the disk {}", spec.incarnation));
        }
        let lost = node.spec.incarnation;
        let wiped = lost != spec.incarnation;
        if wiped && !node.dead {
            // The sender may be another process that was configured with a node id in use.
            return Err(invalid_error(format!(
                "{id} is in use, on the disk {lost}: another disk takes its place once it was silent for {} ms",
                self.settings.dead_after_ms
            )));
        }
        if wiped {
            node.former.push(lost);
            let forgotten = node.former.len().saturating_sub(FORMER_MAX);
            node.former.drain(..forgotten);
        }
        if wiped || node.dead {
            node.dead = false;
            node.since = epoch;
        }
        node.spec = spec.clone();
        if wiped {
            self.attributes.replaced_nodes.extend((level >= FormatLevel::REMOVED_DISKS).then_some(id));
            self.replace_lost_replicas(id, spec.incarnation);
        } else {
            self.place_replicas();
        }
        Ok(())
    }

    /// Removes the replicas on a node's lost disk and places them again, possibly on the same node. A group with no
    /// alternative keeps the node under its new incarnation. The lost disk remains a member until the group removes it.
    fn replace_lost_replicas(&mut self, id: NodeId, incarnation: Incarnation) {
        let mut sizes = BTreeMap::new();
        for (&group_id, group) in &mut self.groups {
            if group.replicas.remove(&id).is_some() {
                sizes.insert(group_id, group.replicas.len() + 1);
            }
        }
        self.place_replicas();
        for (group, size) in sizes {
            if let Some(group) = self.groups.get_mut(&group).filter(|group| group.replicas.len() < size) {
                group.replicas.insert(id, incarnation);
            }
        }
    }

    pub(super) fn drain_node(&mut self, id: NodeId) -> Result<(), ControllerError> {
        let node = self.nodes.get_mut(&id).ok_or(ControllerError::UnknownNode { node: id })?;
        if node.draining {
            return Ok(());
        }
        node.draining = true;
        let live = self.nodes.values().filter(|node| node.accepts_replicas()).count();
        let disks = self.node_disk_statuses();
        for (&group_id, group) in self.groups.iter().filter(|(_, group)| group.involves_node(id)) {
            let needed = group.replicas.len();
            if group.replicas.contains_key(&id) && live < needed {
                return Err(ControllerError::NoPlace { needed: needed as u32, live: live as u32 });
            }
            if !has_quorum(&group.voters_and_learners().0, &disks) {
                return Err(ControllerError::NoQuorum { group: group_id });
            }
        }
        self.place_replicas();
        Ok(())
    }

    pub(super) fn undrain_node(&mut self, id: NodeId) -> Result<(), ControllerError> {
        let node = self.nodes.get_mut(&id).ok_or(ControllerError::UnknownNode { node: id })?;
        if node.draining {
            node.draining = false;
            self.place_replicas();
        }
        Ok(())
    }

    pub(super) fn remove_node(&mut self, id: NodeId, level: FormatLevel) -> Result<(), ControllerError> {
        if !self.nodes.contains_key(&id) {
            return Err(ControllerError::UnknownNode { node: id });
        }
        let replicas = self.groups.values().filter(|group| group.involves_node(id)).count() as u32;
        if replicas > 0 {
            return Err(ControllerError::NodeInUse { node: id, replicas });
        }
        self.attributes.replaced_nodes.remove(&id);
        // A live node has shown by its heartbeats that it knows of its membership. A dead one may take itself for new.
        if let Some(node) =
            self.nodes.remove(&id).filter(|node| node.dead && level >= FormatLevel::REMOVED_DISKS)
        {
            self.attributes.removed_disks.push(node.spec.incarnation);
            let forgotten = self.attributes.removed_disks.len().saturating_sub(NODES_MAX);
            self.attributes.removed_disks.drain(..forgotten);
        }
        Ok(())
    }

    /// Marks a node dead or alive. A verdict based on a map older than the node's last change is rejected: it is late, or
    /// comes from a superseded driver.
    pub(super) fn set_node_liveness(
        &mut self,
        id: NodeId,
        incarnation: Incarnation,
        judged: Epoch,
        dead: bool,
    ) -> Result<(), ControllerError> {
        let before = Epoch(self.epoch.0 - 1);
        let node = self.nodes.get(&id).ok_or(ControllerError::UnknownNode { node: id })?;
        if judged > before {
            return Err(ControllerError::EpochAhead { current: before });
        }
        if node.spec.incarnation != incarnation {
            return stale_error(format!("{id} is not on the disk {incarnation}"));
        }
        if node.dead == dead {
            return Ok(());
        }
        if judged < node.since {
            return stale_error(format!("{id} was judged at {judged}, it has changed at {}", node.since));
        }
        if !dead {
            // If the address was reassigned meanwhile, the node that answers there is the new one.
            self.check_node_spec(id, &node.spec)?;
        }
        let since = self.epoch;
        self.nodes.entry(id).and_modify(|node| (node.dead, node.since) = (dead, since));
        self.place_replicas();
        Ok(())
    }

    /// Recomputes the placement of every group's replicas.
    pub(super) fn place_replicas(&mut self) {
        self.recompute_replica_placement(|id, _| id != CONTROLLER_GROUP_ID, NodeRecord::accepts_replicas);
        self.place_controller_group();
    }

    /// Fills new groups with replicas on dead nodes if too few others exist. A group that starts with too few voters may
    /// depend on each of their disks, and one may already be lost.
    pub(super) fn place_new_groups(&mut self, ids: &[GroupId]) {
        let wanted = self.settings.replicas as usize;
        self.recompute_replica_placement(
            |id, group| ids.contains(&id) && group.replicas.len() < wanted,
            |node| node.dead && !node.draining || node.accepts_replicas(),
        );
    }

    /// Places the controller's own replicas. The placement of other groups ignores them.
    pub(super) fn place_controller_group(&mut self) {
        self.recompute_replica_placement(|id, _| id == CONTROLLER_GROUP_ID, NodeRecord::accepts_replicas);
    }

    /// The nodes as placement input; only those that are `fit` may get replicas.
    pub(super) fn placement_nodes(
        &self,
        fit: impl Fn(&NodeRecord) -> bool,
    ) -> BTreeMap<NodeId, PlacementNode<'_>> {
        self.nodes.iter().map(|(&id, node)| (id, node.placement_info(fit(node)))).collect_map()
    }

    /// Recomputes the placement of the selected groups' replicas.
    fn recompute_replica_placement(
        &mut self,
        which: impl Fn(GroupId, &GroupRecord) -> bool,
        fit: impl Fn(&NodeRecord) -> bool,
    ) {
        let wanted = self.settings.replicas as usize;
        let groups = self.groups.iter().filter(|(id, group)| which(**id, group));
        let groups = groups.map(|(&id, group)| (id, group.replicas.keys().copied().collect_set()));
        let placed =
            placement::place_group_replicas(&self.placement_nodes(fit), &groups.collect_map(), wanted);
        let nodes = &self.nodes;
        for (id, replicas) in placed {
            if let Some(group) = self.groups.get_mut(&id) {
                let incarnation = |node: NodeId| Some((node, nodes.get(&node)?.spec.incarnation));
                group.replicas = replicas.into_iter().filter_map(incarnation).collect_map();
            }
        }
    }
}

pub(super) fn stale_error(why: String) -> Result<(), ControllerError> {
    Err(ControllerError::Stale { why })
}
