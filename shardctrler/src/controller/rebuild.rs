//! The first state of a rebuilt controller.

use super::Controller;
use super::bootstrap::invalid_error;
use super::state::{
    ActiveShardMove, ClusterState, GroupLeaderHint, GroupMembersReport, GroupRecord, NodeRecord, ShardRecord,
};
use crate::attributes::AttributedMap;
use crate::bounds::SHARDS_MAX;
use crate::cluster_change::ClusterCommand;
use common::btree::CollectBTree;
use proto::{BootstrapConfig, ControllerError, GroupId, GroupView, MoveView, NodeState, NodeView};
use std::collections::BTreeMap;

impl Controller {
    /// The controller that continues from `rebuilt`, without a history.
    pub(crate) fn from_rebuilt_map(
        rebuilt: &AttributedMap,
        group_last: GroupId,
    ) -> Result<Self, ControllerError> {
        ClusterCommand::check_level(rebuilt.extension.level)?;
        let hint =
            |view: &GroupView| (view.group, GroupLeaderHint { term: 0, index: 0, leader: view.leader });
        let (hints, extension) =
            (rebuilt.map.groups.iter().map(hint).collect_map(), rebuilt.extension.clone());
        let mut controller =
            Self { state: ClusterState::from_map(rebuilt, group_last), hints, extension, ..Self::default() };
        controller.history.record_map_change(controller.state.epoch, &[], &controller.state.shards);
        controller
            .check_invariants()
            .map_err(|why| invalid_error(format!("the nodes' reports give no valid map: {why}")))?;
        controller.state.place_replicas();
        controller.state.reconcile_moves_and_leaders();
        Ok(controller)
    }
}

impl ClusterState {
    fn from_map(AttributedMap { map, attributes, .. }: &AttributedMap, group_last: GroupId) -> Self {
        let (epoch, settings) = (map.shard_map.epoch, map.settings);
        let node = |NodeView { node, spec, state }| {
            let (draining, dead) = (state == NodeState::Draining, state == NodeState::Dead);
            (node, NodeRecord { draining, dead, ..NodeRecord::new(spec, epoch) })
        };
        let group =
            |GroupView { group, state, weight, first, replicas, voters, learners, preferred, .. }| {
                let reported = Some(GroupMembersReport { voters, learners });
                (group, GroupRecord { state, weight, first, replicas, reported, preferred })
            };
        let shards = map.shard_map.runs.iter().flat_map(|run| {
            std::iter::repeat_n(
                ShardRecord { target: run.target, ..ShardRecord::new_owned_by(run.owner) },
                run.count as usize,
            )
        });
        let moves = map
            .moves
            .iter()
            .map(|&MoveView { shard, from, to, id, state }| (shard, ActiveShardMove { from, to, id, state }));
        let birth = BootstrapConfig {
            shards: map.shard_map.shards,
            groups: map.groups_at_birth,
            replicas: settings.replicas,
            nodes: BTreeMap::new(),
        };
        Self {
            epoch,
            birth: Some(birth),
            settings,
            nodes: map.nodes.iter().cloned().map(node).collect_map(),
            groups: map.groups.iter().cloned().map(group).collect_map(),
            group_last,
            shards: shards.take(SHARDS_MAX as usize).collect(),
            moves: moves.collect(),
            setbacks: BTreeMap::new(),
            attributes: attributes.clone(),
        }
    }
}
