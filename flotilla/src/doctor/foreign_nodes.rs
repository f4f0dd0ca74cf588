//! Finds nodes of another cluster of the same name, such as one that was replaced after a disaster.

use super::finding::DoctorFinding;
use crate::status::survey::ReqwestNodeFetcher;
use cluster_health::NodeHttpFetcher;
use futures_util::future::join_all;
use kvserver::service::ClusterIdentityJson;
use std::collections::{BTreeMap, BTreeSet};

const ADVICE: &str = "stop the nodes of the old cluster, and keep their data directories: `flotilla recover DATA_DIR --to FOLDER` \
                      saves what they hold; see \"An old node returns\" on the page Disasters";

/// Asks the nodes at `addresses` for their cluster, and for the nodes that they refuse.
pub(super) async fn check_cluster_ids(
    reader: &ReqwestNodeFetcher,
    addresses: &BTreeSet<String>,
) -> Option<DoctorFinding> {
    let requests = addresses.iter().map(|at| async move {
        Some((at.as_str(), reader.get_json::<ClusterIdentityJson>(at, ClusterIdentityJson::PATH).await.ok()?))
    });
    let (mut clusters, mut foreign) = (BTreeMap::<String, Vec<&str>>::new(), BTreeSet::new());
    for (address, identity) in join_all(requests).await.into_iter().flatten() {
        foreign.extend(identity.foreign_nodes);
        if let Some(id) = identity.cluster_id {
            clusters.entry(id).or_default().push(address);
        }
    }
    if clusters.len() > 1 {
        let clusters = Vec::from_iter(clusters.iter().map(|(id, at)| format!("{id} at {}", at.join(", "))));
        let saw = format!("the nodes belong to different clusters: {}", clusters.join("; "));
        return Some(DoctorFinding::bad("cluster", saw, ADVICE));
    }
    let names = Vec::from_iter(foreign.iter().map(ToString::to_string)).join(", ");
    let saw = format!("nodes of another cluster of the same name are refused: {names}");
    (!foreign.is_empty()).then(|| DoctorFinding::warning("cluster", saw, ADVICE))
}
