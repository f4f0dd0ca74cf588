//! Finds nodes of another cluster of the same name, such as one that was replaced after a disaster.

use crate::finding::DoctorFinding;
use crate::identity::{ClusterIdentity, ForeignNode};
use crate::repair_page::RepairPage;
use crate::survey::NodeStatusReport;
use std::collections::{BTreeMap, BTreeSet};

const ADVICE: &str = "find out which cluster has your data: a node that started on an empty directory may have founded the other. \
                      Stop the other's nodes, and keep their data directories: `flotilla recover DATA_DIR --to FOLDER` saves what \
                      they hold";

/// Compares the clusters of the nodes, which are keyed by address, and names the nodes that they refuse.
pub(crate) fn check_cluster_ids(identities: &BTreeMap<String, ClusterIdentity>) -> Option<DoctorFinding> {
    let (mut clusters, mut foreign) = (BTreeMap::<&str, Vec<&str>>::new(), BTreeSet::<&ForeignNode>::new());
    for (address, identity) in identities {
        foreign.extend(identity.foreign_nodes.iter());
        if let Some(id) = identity.cluster_id.as_deref() {
            clusters.entry(id).or_default().push(address);
        }
    }
    if clusters.len() > 1 {
        let clusters = Vec::from_iter(clusters.iter().map(|(id, at)| format!("{id} at {}", at.join(", "))));
        let saw = format!("the nodes belong to different clusters: {}", clusters.join("; "));
        return Some(DoctorFinding::new_bad("cluster", saw, ADVICE, RepairPage::OLD_NODE));
    }
    let names =
        Vec::from_iter(foreign.iter().map(|node| format!("n{} at {}", node.id, node.peer))).join(", ");
    let saw = format!("nodes of another cluster of the same name are refused: {names}");
    (!foreign.is_empty()).then(|| DoctorFinding::new_warning("cluster", saw, ADVICE, RepairPage::OLD_NODE))
}

/// Whether `reports` come from several clusters. Their terms, maps and links cannot be compared then: an old node's higher term
/// would make a healthy group look leaderless.
pub(crate) fn mixes_clusters(
    identities: &BTreeMap<String, ClusterIdentity>,
    reports: &[NodeStatusReport],
) -> bool {
    let mut ids = reports.iter().filter_map(|it| identities.get(&it.address)?.cluster_id.as_deref());
    let first = ids.next();
    ids.any(|id| Some(id) != first)
}
