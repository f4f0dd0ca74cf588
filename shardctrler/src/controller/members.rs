//! Applies the membership reports of group leaders.

use super::bootstrap::{check_in_range, invalid_error};
use super::nodes::stale_error;
use super::state::{
    CONTROLLER_GROUP_ID, ClusterState, GroupLeaderHint, GroupMembersReport, GroupRecord, NodeRecord, Replicas,
};
use crate::bounds::MEMBERS_MAX;
use crate::placement;
use common::btree::CollectBTree;
use proto::{ControllerError, GroupId, MembersReport, NodeId};
use std::collections::{BTreeMap, BTreeSet};

impl ClusterState {
    /// Whether a report names the members that are recorded already, so that it can change only the group's leader hint.
    pub(super) fn has_reported_members(&self, report: &MembersReport) -> bool {
        let known = self.groups.get(&report.group).and_then(|group| group.reported.as_ref());
        known.is_some_and(|known| known.voters == report.voters && known.learners == report.learners)
    }

    /// Records a group's reported members, unless a newer report exists. A repeated report changes nothing.
    pub(super) fn apply_members_report(
        &mut self,
        report: &MembersReport,
        hints: &mut BTreeMap<GroupId, GroupLeaderHint>,
    ) -> Result<(), ControllerError> {
        let MembersReport { group: id, term, index, ref voters, ref learners, leader } = *report;
        if id == CONTROLLER_GROUP_ID && !self.groups.contains_key(&CONTROLLER_GROUP_ID) {
            self.register_controller_group(voters, leader);
        }
        let group = self.groups.get_mut(&id).ok_or(ControllerError::UnknownGroup { group: id })?;
        check_in_range("voters", voters.len() as u64, MEMBERS_MAX as u64)?;
        check_in_range("members", (voters.len() + learners.len()) as u64, MEMBERS_MAX as u64)?;
        if let Some(both) = voters.keys().find(|node| learners.contains_key(node)) {
            return Err(invalid_error(format!("{both} is reported as voter and as learner")));
        }
        let hint = GroupLeaderHint { term, index, leader };
        let reported = GroupMembersReport { voters: voters.clone(), learners: learners.clone() };
        if let Some(known) = hints.get(&id) {
            if *known == hint && group.reported.as_ref() == Some(&reported) {
                return Ok(());
            }
            if (known.term, known.index) >= (term, index) {
                return stale_error(format!(
                    "{id} was seen at t{} i{} before t{term} i{index}",
                    known.term, known.index
                ));
            }
        }
        hints.insert(id, hint);
        group.reported = Some(reported);
        Ok(())
    }

    /// Registers the controller's own group. Its replicas stay on as many of its voters as the replication factor, the
    /// leader first. Bootstrap omits this group so that clusters that predate its placement behave the same.
    fn register_controller_group(&mut self, voters: &Replicas, leader: Option<NodeId>) {
        let is_here = |(node, disk): &(&NodeId, &_)| {
            self.nodes.get(*node).is_some_and(|node| node.spec.incarnation == **disk)
        };
        let here: BTreeSet<NodeId> = voters.iter().filter(is_here).map(|(node, _)| *node).collect_set();
        let Some(first) = leader.filter(|leader| here.contains(leader)).or(here.first().copied()) else {
            return;
        };
        let sites = self
            .placement_nodes(NodeRecord::accepts_replicas)
            .into_iter()
            .filter(|(node, _)| here.contains(node))
            .collect();
        let start = [(CONTROLLER_GROUP_ID, [first].collect_set())].collect_map();
        let placed = placement::place_group_replicas(&sites, &start, self.settings.replicas as usize);
        let chosen = placed.into_values().flatten();
        let replicas = chosen.filter_map(|node| Some((node, self.nodes.get(&node)?.spec.incarnation)));
        let group =
            GroupRecord { first: voters.clone(), replicas: replicas.collect_map(), ..GroupRecord::new(1) };
        self.groups.insert(CONTROLLER_GROUP_ID, group);
        self.place_controller_group();
    }
}
