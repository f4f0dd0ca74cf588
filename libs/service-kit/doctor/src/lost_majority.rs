//! Recognises a cluster that has lost most of its disks, whether their nodes are down or run again with empty ones.

use crate::finding::DoctorFinding;
use crate::repair_page::RepairPage;
use cluster_health::status::NodeStatus;
use cluster_health::{ClusterHealth, GroupHealth};
use common::btree::CollectBTree;
use std::collections::BTreeSet;

const CHECK: &str = "disks";

const RECOVERY: &str = "stop all nodes and keep every directory; `flotilla recover DIRECTORY... --to FOLDER` turns the remaining \
                        ones into a backup for a new cluster";

/// A finding if no group of data serves, for lack of replicas. While one does, the cluster can be repaired in place.
pub(crate) fn check_lost_majority(health: &ClusterHealth, statuses: &[NodeStatus]) -> Option<DoctorFinding> {
    let has_entries = |node: u64, group: u64| {
        let mut replicas =
            statuses.iter().filter(|status| status.id == node).flat_map(|status| &status.groups);
        replicas.any(|replica| replica.id == group && replica.last_index > 0)
    };
    let lacking = |group: &GroupHealth| {
        Vec::from_iter(group.replicas.iter().map(|it| it.node).filter(|node| !has_entries(*node, group.id)))
    };
    let is_lost =
        |group: &&GroupHealth| !group.is_serving() && 2 * lacking(group).len() >= group.replicas.len().max(1);
    let lost = Vec::from_iter(health.groups.iter().filter(is_lost));
    let serves_data = health.groups.iter().any(|group| !group.is_controller() && group.is_serving());
    if serves_data || lost.iter().all(|group| group.is_controller()) {
        return None;
    }
    let nodes: BTreeSet<u64> = lost.iter().flat_map(|group| lacking(group)).collect_set();
    let describe = |node: &u64| match statuses.iter().any(|status| status.id == *node) {
        true => format!("n{node} runs without its data"),
        false => format!("n{node} does not answer"),
    };
    let groups = Vec::from_iter(lost.iter().map(|group| format!("g{}", group.id))).join(", ");
    let saw = format!(
        "no majority of replicas is left in {groups}: {}",
        Vec::from_iter(nodes.iter().map(describe)).join(", ")
    );
    Some(DoctorFinding::new_bad(
        CHECK,
        saw,
        format!("start these nodes with the directories that they had. If those are lost, {RECOVERY}"),
        RepairPage::LOST_MAJORITY,
    ))
}

/// A finding if nodes run but none reports its status. With tokens that is all that a lost majority shows after a restart.
pub fn check_without_status(unready: &[(String, String)]) -> Option<DoctorFinding> {
    let reasons = Vec::from_iter(unready.iter().map(|(address, why)| format!("{address}: {why}"))).join("; ");
    let advice =
        format!("run every node with the directory that it last had. If most of those are lost, {RECOVERY}");
    (!unready.is_empty()).then(|| {
        DoctorFinding::new_bad(
            CHECK,
            format!("no node reports its status: {reasons}"),
            advice,
            RepairPage::LOST_QUORUM,
        )
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use cluster_health::status::GroupReplicaStatus;

    /// What is found without a leader if the nodes from n1 on answer, with logs of these lengths.
    fn saw(last_indexes: &[u64]) -> Option<String> {
        let statuses = Vec::from_iter((1..).zip(last_indexes).map(|(id, &last_index)| {
            let groups =
                [0, 1].map(|id| GroupReplicaStatus { id, last_index, ..GroupReplicaStatus::default() });
            NodeStatus { id, groups: groups.into(), ..NodeStatus::default() }
        }));
        let health = ClusterHealth::from_statuses(&statuses, [0, 1].map(|group| (group, &[1, 2, 3][..])));
        check_lost_majority(&health, &statuses).map(|finding| finding.saw)
    }

    /// Silent and empty nodes count alike, and an election among enough replicas is no disaster.
    #[test]
    fn silent_and_empty_nodes_are_named() {
        let expected =
            "no majority of replicas is left in g0, g1: n2 runs without its data, n3 does not answer";
        assert_eq!(saw(&[9, 0]).as_deref(), Some(expected));
        assert!(saw(&[9]).is_some() && saw(&[9, 0, 0]).is_some());
        assert_eq!((saw(&[9, 9]), saw(&[9, 9, 0])), (None, None));
    }
}
