//! Applies the balancer's plans, and keeps them and placement by count from undoing each other.
//!
//! Nothing here runs below level 4, so the logs of earlier releases replay unchanged.

use super::Controller;
use super::bootstrap::invalid_error;
use super::state::{ClusterState, NodeRecord};
use crate::balance_plan::BalancePlan;
use common::btree::CollectBTree;
use proto::{
    AddGroupsSpec, BootstrapConfig, ControllerChange, ControllerError, GroupId, GroupState, NodeId, ShardId,
};
use std::collections::{BTreeMap, BTreeSet};

impl Controller {
    pub(crate) fn bootstrap_config(&self) -> Option<&BootstrapConfig> {
        self.state.birth.as_ref()
    }

    /// The nodes that may become each data group's preferred leader.
    pub(crate) fn leader_candidates(&self) -> BTreeMap<GroupId, BTreeSet<NodeId>> {
        self.state.data_groups().map(|(&id, group)| (id, self.state.leader_candidates(group))).collect_map()
    }
}

impl ClusterState {
    pub(super) fn set_balancing(&mut self, is_on: bool) -> Result<(), ControllerError> {
        let balancer = &mut self.attributes.balancer;
        balancer.is_off = !is_on;
        balancer.has_removed_group &= !is_on;
        Ok(())
    }

    pub(super) fn apply_balance_plan(&mut self, plan: &BalancePlan) -> Result<(), ControllerError> {
        if plan.new_groups > 0 {
            let before = self.clone();
            let weight = self.data_groups().map(|(_, group)| group.weight).min().unwrap_or(1);
            self.add_groups(&AddGroupsSpec::Count(plan.new_groups), weight)?;
            let pinned = &before.attributes.balancer.pinned;
            self.restore_targets(&before, |shard, is_needed| !is_needed || pinned.contains(&shard));
            self.attributes.balancer.leaders.clear();
        }
        for (&shard, &target) in &plan.targets {
            self.shard_mut(shard)?;
            self.require_serving_group(target)?;
            self.set_shard_target(shard, target);
            self.attributes.balancer.has_moved_shards = true;
        }
        for &[(one, here), (other, there)] in &plan.swaps {
            self.move_replica(one, here, there)?;
            self.move_replica(other, there, here)?;
        }
        for &group in plan.leaders.keys() {
            self.require_serving_group(group)?;
        }
        if !plan.leaders.is_empty() {
            self.attributes.balancer.leaders = plan.leaders.clone();
        }
        Ok(())
    }

    fn move_replica(&mut self, group: GroupId, from: NodeId, to: NodeId) -> Result<(), ControllerError> {
        let node = self.nodes.get(&to).filter(|node| NodeRecord::accepts_replicas(node));
        let incarnation = node.ok_or(ControllerError::UnknownNode { node: to })?.spec.incarnation;
        let replicas = &mut self.require_serving_group(group)?.replicas;
        if replicas.remove(&from).is_none() || replicas.insert(to, incarnation).is_some() {
            return Err(invalid_error(format!("{group} cannot move a replica from {from} to {to}")));
        }
        Ok(())
    }

    /// Runs `apply`, which executes `change`, and records what the operator decided by it.
    pub(super) fn apply_beside_balancer(
        &mut self,
        change: &ControllerChange,
        apply: impl FnOnce(&mut Self) -> Result<(), ControllerError>,
    ) -> Result<(), ControllerError> {
        use ControllerChange as Change;
        match *change {
            Change::ShardMove { shard, .. } | Change::MoveCancel { shard } => {
                self.attributes.balancer.pinned.insert(shard);
                apply(self)
            }
            Change::GroupRemove { group }
                if self.groups.get(&group).is_some_and(|it| it.state == GroupState::Serving) =>
            {
                self.attributes.balancer.has_removed_group = true;
                self.rebalance_by_count(apply)
            }
            Change::GroupAdd { .. } | Change::GroupWeight { .. } | Change::ShardRebalance => {
                self.rebalance_by_count(apply)
            }
            _ => apply(self),
        }
    }

    /// Runs `apply`, which evens out the groups' shard counts, and releases the pinned shards. If the balancer has made the counts
    /// uneven, other shards move only to or from the groups that `apply` changes.
    fn rebalance_by_count(
        &mut self,
        apply: impl FnOnce(&mut Self) -> Result<(), ControllerError>,
    ) -> Result<(), ControllerError> {
        let before = self.clone();
        apply(self)?;
        let balancer = &mut self.attributes.balancer;
        let pinned = std::mem::take(&mut balancer.pinned);
        if balancer.is_off {
            balancer.has_moved_shards = false;
            balancer.leaders.clear();
        }
        if balancer.has_moved_shards {
            self.restore_targets(&before, |shard, is_needed| !is_needed && !pinned.contains(&shard));
        }
        Ok(())
    }

    /// Takes back the new targets for which `stays` is true. Its second argument says whether the old or the new target was added,
    /// removed or reweighted since `before`.
    fn restore_targets(&mut self, before: &Self, stays: impl Fn(ShardId, bool) -> bool) {
        let role = |state: &Self, group| state.groups.get(&group).map(|group| (group.state, group.weight));
        let changed: BTreeSet<GroupId> = self
            .groups
            .keys()
            .copied()
            .filter(|&group| role(self, group) != role(before, group))
            .collect_set();
        for ((id, shard), old) in (0..).map(ShardId).zip(&mut self.shards).zip(&before.shards) {
            if shard != old && stays(id, changed.contains(&old.target) || changed.contains(&shard.target)) {
                shard.clone_from(old);
                self.setbacks.extend(before.setbacks.get(&id).map(|setback| (id, setback.clone())));
            }
        }
    }

    /// Records the removals of groups from before level 4. Ids are never reused, so each has left a gap.
    pub(super) fn record_earlier_group_removals(&mut self) {
        let serving = self.data_groups().filter(|(_, group)| group.state == GroupState::Serving).count();
        self.attributes.balancer.has_removed_group = self.group_last.0 != serving as u64;
    }
}
