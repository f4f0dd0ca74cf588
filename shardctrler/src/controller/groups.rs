//! Adds and removes groups, and balances shards over them.

use super::bootstrap::{check_in_range, invalid_error};
use super::state::{CONTROLLER_GROUP_ID, ClusterState, GroupLeaderHint, GroupRecord, ShardRecord};
use crate::bounds::{GROUP_ID_MAX, GROUP_IDS_AHEAD, GROUPS_MAX};
use crate::placement;
use common::btree::CollectBTree;
use proto::{AddGroupsSpec, ControllerError, GroupId, GroupState, ShardId};
use std::collections::{BTreeMap, BTreeSet};

impl ShardRecord {
    pub(super) fn new_owned_by(group: GroupId) -> Self {
        Self { owner: group, target: group, origin: group, arrived: None }
    }
}

impl ClusterState {
    pub(super) fn add_groups(&mut self, groups: &AddGroupsSpec, weight: u32) -> Result<(), ControllerError> {
        check_in_range("weight", u64::from(weight), u64::from(u32::MAX))?;
        let requested = match groups {
            AddGroupsSpec::Count(count) => u64::from(*count),
            AddGroupsSpec::Ids(ids) => ids.len() as u64,
        };
        check_in_range("new groups", requested, GROUPS_MAX as u64)?;
        let last = self.group_last.0;
        let ids = match groups {
            AddGroupsSpec::Count(_) => (last + 1..=last + requested).map(GroupId).collect_set(),
            AddGroupsSpec::Ids(ids) => ids.clone(),
        };
        let (mut new, mut returning) = (BTreeSet::new(), BTreeSet::new());
        for id in ids {
            match self.groups.get(&id) {
                // Nodes delete the replicas of a drained group as soon as they learn of it.
                Some(group) if group.state == GroupState::Leaving && !self.is_group_drained(id) => {
                    returning.insert(id)
                }
                _ if id > self.group_last => new.insert(id),
                _ => return Err(ControllerError::GroupIdUsed { group: id }),
            };
        }
        for id in returning {
            if let Some(group) = self.groups.get_mut(&id) {
                group.state = GroupState::Serving;
                group.weight = weight;
            }
        }
        self.create_groups(new.into_iter(), weight)?;
        self.assign_shard_targets();
        Ok(())
    }

    /// Rejects ids so high that they would exhaust the id space.
    pub(super) fn check_group_ids(&self, ids: &BTreeSet<GroupId>) -> Result<(), ControllerError> {
        let last = self.group_last.0;
        let most = (last + GROUP_IDS_AHEAD).min(GROUP_ID_MAX);
        match ids.last().filter(|id| id.0 > most && self.birth.is_some()) {
            Some(id) => {
                Err(invalid_error(format!("ids of new groups must be from {} to {most}: {}", last + 1, id.0)))
            }
            None => Ok(()),
        }
    }

    /// Makes groups that own nothing yet, and places their replicas.
    pub(super) fn create_groups(
        &mut self,
        ids: impl Iterator<Item = GroupId>,
        weight: u32,
    ) -> Result<(), ControllerError> {
        let ids: Vec<GroupId> = ids.collect();
        for &id in &ids {
            check_in_range("group id", id.0, GROUP_ID_MAX)?;
            self.groups.insert(id, GroupRecord::new(weight));
            self.group_last = self.group_last.max(id);
        }
        check_in_range("groups", self.data_groups().count() as u64, GROUPS_MAX as u64)?;
        self.place_replicas();
        let has_place = |id| self.groups.get(id).is_some_and(|group| !group.replicas.is_empty());
        if !ids.iter().all(has_place) {
            return Err(ControllerError::NoPlace { needed: 1, live: 0 });
        }
        self.place_new_groups(&ids);
        for id in &ids {
            if let Some(group) = self.groups.get_mut(id) {
                group.first = group.replicas.clone();
            }
        }
        Ok(())
    }

    pub(super) fn remove_group(&mut self, id: GroupId) -> Result<(), ControllerError> {
        reject_controller_group(id)?;
        let serving = self.data_groups().filter(|(_, group)| group.state == GroupState::Serving).count();
        let group = self.groups.get_mut(&id).ok_or(ControllerError::UnknownGroup { group: id })?;
        if group.state == GroupState::Leaving {
            return Ok(());
        }
        if serving == 1 {
            return Err(ControllerError::LastGroup { group: id });
        }
        group.state = GroupState::Leaving;
        self.assign_shard_targets();
        Ok(())
    }

    pub(super) fn delete_drained_group(
        &mut self,
        id: GroupId,
        hints: &mut BTreeMap<GroupId, GroupLeaderHint>,
    ) -> Result<(), ControllerError> {
        if !self.groups.contains_key(&id) {
            return Err(ControllerError::UnknownGroup { group: id });
        }
        if !self.is_group_drained(id) {
            return Err(ControllerError::GroupInUse { group: id });
        }
        self.groups.remove(&id);
        hints.remove(&id);
        self.place_replicas();
        Ok(())
    }

    pub(super) fn set_group_weight(&mut self, id: GroupId, weight: u32) -> Result<(), ControllerError> {
        check_in_range("weight", u64::from(weight), u64::from(u32::MAX))?;
        self.require_serving_group(id)?.weight = weight;
        self.assign_shard_targets();
        Ok(())
    }

    /// The group of that id, if it serves.
    pub(super) fn require_serving_group(&mut self, id: GroupId) -> Result<&mut GroupRecord, ControllerError> {
        reject_controller_group(id)?;
        match self.groups.get_mut(&id) {
            Some(group) if group.state == GroupState::Serving => Ok(group),
            Some(_) => Err(ControllerError::GroupLeaving { group: id }),
            None => Err(ControllerError::UnknownGroup { group: id }),
        }
    }

    /// Assigns each serving group its share of shards.
    pub(super) fn assign_shard_targets(&mut self) {
        let serving = self.data_groups().filter(|(_, group)| group.state == GroupState::Serving);
        let weights = serving.map(|(&id, group)| (id, group.weight)).collect_map();
        let held = self
            .shards
            .iter()
            .zip(0..)
            .map(|(shard, id)| shard.current_placement(self.moves.contains_key(&ShardId(id))));
        let targets = placement::assign_shards(&held.collect::<Vec<_>>(), &weights);
        for (shard, target) in (0..).zip(targets) {
            self.set_shard_target(ShardId(shard), target);
        }
    }

    /// The shard of that id.
    pub(super) fn shard_mut(&mut self, id: ShardId) -> Result<&mut ShardRecord, ControllerError> {
        self.shards.get_mut(id.0 as usize).ok_or(ControllerError::UnknownShard { shard: id })
    }

    /// Sets a shard's target and clears its failed moves to the previous one.
    pub(super) fn set_shard_target(&mut self, id: ShardId, target: GroupId) {
        if let Some(shard) = self.shards.get_mut(id.0 as usize).filter(|shard| shard.target != target) {
            shard.origin = std::mem::replace(&mut shard.target, target);
            self.setbacks.remove(&id);
        }
    }
}

impl GroupRecord {
    pub(super) fn new(weight: u32) -> Self {
        Self {
            state: GroupState::Serving,
            weight,
            first: BTreeMap::new(),
            replicas: BTreeMap::new(),
            reported: None,
            preferred: None,
        }
    }
}

/// Rejects a data group operation on the controller's own group.
pub(super) fn reject_controller_group(id: GroupId) -> Result<(), ControllerError> {
    match id {
        CONTROLLER_GROUP_ID => {
            Err(invalid_error(format!("{id} is the controller's own: it serves no shards and never leaves")))
        }
        _ => Ok(()),
    }
}
