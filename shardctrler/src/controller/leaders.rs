//! Chooses each data group's preferred leader. The controller's group has none.

use super::state::{ClusterState, GroupRecord, NodeRecord};
use crate::placement::{self, LeaderCandidates};
use common::btree::CollectBTree;
use proto::NodeId;
use std::collections::BTreeSet;

impl ClusterState {
    /// The balancer's choice holds while it is a candidate. The other groups even out the number of leaders on each node.
    pub(super) fn choose_preferred_leaders(&mut self) {
        let groups = self.data_groups().map(|(&id, group)| {
            let candidates = self.leader_candidates(group);
            let by_load = self.attributes.balancer.leaders.get(&id).filter(|node| candidates.contains(node));
            let nodes = by_load.map_or(candidates, |node| [*node].collect_set());
            (id, LeaderCandidates { current: group.preferred, nodes })
        });
        let leaders = placement::balance_leaders(&groups.collect_map());
        for (id, group) in &mut self.groups {
            group.preferred = leaders.get(id).copied();
        }
    }

    /// The best located of a group's live voters that will stay, else its desired replicas, else those on draining nodes.
    pub(super) fn leader_candidates(&self, group: &GroupRecord) -> BTreeSet<NodeId> {
        let (voters, _) = group.voters_and_learners();
        let replicas = || group.replicas.keys().copied();
        let votes =
            |node: &NodeId| voters.get(node).is_some_and(|disk| group.replicas.get(node) == Some(disk));
        let fit = |node: &NodeId| self.nodes.get(node).is_some_and(NodeRecord::accepts_replicas);
        let live = |node: &NodeId| self.nodes.get(node).is_some_and(|node| !node.dead);
        let choices: [BTreeSet<NodeId>; 3] = [
            replicas().filter(|node| fit(node) && votes(node)).collect_set(),
            replicas().filter(fit).collect_set(),
            replicas().filter(live).collect_set(),
        ];
        self.best_located_leaders(
            group,
            choices.into_iter().find(|nodes| !nodes.is_empty()).unwrap_or_default(),
        )
    }
}
