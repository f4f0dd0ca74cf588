//! Gives up a group that has lost its quorum for good.
//!
//! Its shards go to a new group, because no existing one is sure to be free of an earlier move's remains, or to have the room. The
//! new id also fences the old replicas: no map routes to them again. Must never let two groups on the map serve a shard.

use super::bootstrap::{check_in_range, invalid_error};
use super::groups::reject_controller_group;
use super::state::{ClusterState, ShardRecord};
use crate::bounds::GROUPS_MAX;
use crate::given_up::GivenUpGroup;
use crate::membership::has_quorum;
use proto::{ControllerError, GroupId, GroupState, Revision, ShardId, ShardSet};

impl ClusterState {
    pub(super) fn give_up_group(
        &mut self,
        id: GroupId,
        revision_floor: Revision,
    ) -> Result<(), ControllerError> {
        reject_controller_group(id)?;
        if self.attributes.given_up.contains_key(&id) {
            return Ok(());
        }
        let weight = self.groups.get(&id).ok_or(ControllerError::UnknownGroup { group: id })?.weight;
        if self.has_live_quorum(id) {
            return Err(invalid_error(format!(
                "{id} has a quorum of live nodes, and is not given up; a node counts as dead after {} ms of silence",
                self.settings.dead_after_ms
            )));
        }
        if self.awaits_destinations(id)? {
            self.cancel_moves_from(id);
            return Ok(());
        }
        let successor = GroupId(self.group_last.0 + 1);
        self.groups.remove(&id);
        self.create_groups([successor].into_iter(), weight)?;
        if !self.has_live_quorum(successor) {
            return Err(invalid_error(format!(
                "too few nodes are up for a group that replaces {id}: add nodes first"
            )));
        }
        let reverted_shards =
            self.moves.iter().filter(|(_, moved)| moved.to == id).map(|(shard, _)| *shard).collect();
        self.moves.retain(|_, moved| moved.from != id && moved.to != id);
        let (epoch, shards) = (self.epoch, self.reassign_shards(id, successor));
        let given_up = &mut self.attributes.given_up;
        // What an earlier command has left undone in this group is now part of this one.
        given_up.values_mut().for_each(|earlier| earlier.is_finished |= earlier.successor == id);
        given_up.insert(
            id,
            GivenUpGroup { epoch, shards, successor, reverted_shards, revision_floor, is_finished: false },
        );
        check_in_range("groups that are given up and not forgotten", given_up.len() as u64, GROUPS_MAX as u64)
    }

    pub(super) fn finish_give_up(&mut self, id: GroupId) -> Result<(), ControllerError> {
        self.given_up_group(id)?.is_finished = true;
        self.end_pauses_of_finished_give_ups();
        Ok(())
    }

    pub(super) fn forget_given_up_group(&mut self, id: GroupId) -> Result<(), ControllerError> {
        if !self.given_up_group(id)?.is_finished {
            return Err(invalid_error(format!(
                "`flotilla group give-up {id}` is unfinished: run it again first"
            )));
        }
        self.attributes.given_up.remove(&id);
        Ok(())
    }

    fn given_up_group(&mut self, id: GroupId) -> Result<&mut GivenUpGroup, ControllerError> {
        self.attributes.given_up.get_mut(&id).ok_or_else(|| invalid_error(format!("{id} is not given up")))
    }

    fn has_live_quorum(&self, id: GroupId) -> bool {
        let voters = self.groups.get(&id).map(|group| group.voters_and_learners().0);
        voters.is_some_and(|voters| has_quorum(&voters, &self.node_disk_statuses()))
    }

    fn destinations_of(&self, id: GroupId) -> impl Iterator<Item = GroupId> {
        self.moves.values().filter(move |moved| moved.from == id).map(|moved| moved.to)
    }

    /// Whether a move out of the group must end first. Only its destination knows whether the shard has arrived.
    fn awaits_destinations(&self, id: GroupId) -> Result<bool, ControllerError> {
        let is_down = |group: &GroupId| !self.has_live_quorum(*group);
        // Lost groups may wait for each other, and then one of them has to go first.
        let can_go_first = |group: &GroupId| !self.destinations_of(*group).any(|next| is_down(&next));
        match self.destinations_of(id).filter(is_down).find(can_go_first) {
            Some(other) => Err(invalid_error(format!(
                "a shard of {id} may have arrived at {other}, which has no quorum either: start its nodes, or give it up first"
            ))),
            None => Ok(self.destinations_of(id).any(|other| !is_down(&other))),
        }
    }

    fn cancel_moves_from(&mut self, id: GroupId) {
        self.groups.entry(id).and_modify(|group| group.state = GroupState::Serving);
        self.shards.iter_mut().filter(|shard| shard.owner == id).for_each(|shard| shard.target = id);
    }

    /// Returns the shards that `lost` owned.
    fn reassign_shards(&mut self, lost: GroupId, successor: GroupId) -> ShardSet {
        let mut owned = ShardSet::default();
        for (shard, id) in self.shards.iter_mut().zip(0..) {
            if shard.owner == lost {
                *shard = ShardRecord::new_owned_by(successor);
                owned.insert(ShardId(id));
            } else if shard.target == lost {
                shard.target = successor;
            }
        }
        owned
    }
}
