//! Finds nodes of another cluster of the same name, such as one that was replaced after a disaster.

use crate::fetcher::TimedFetcher;
use crate::finding::DoctorFinding;
use cluster_health::NodeHttpFetcher;
use futures_util::future::join_all;
use serde::Deserialize;
use std::collections::{BTreeMap, BTreeSet};

const ADVICE: &str = "stop the nodes of the old cluster, and keep their data directories: `flotilla recover DATA_DIR --to FOLDER` \
                      saves what they hold; see \"An old node returns\" on the page Disasters";

#[derive(Deserialize)]
struct ClusterIdentity {
    cluster_id: Option<String>,
    foreign_nodes: Vec<ForeignNode>,
}

#[derive(PartialEq, Eq, PartialOrd, Ord, Deserialize)]
struct ForeignNode {
    id: u64,
    peer: String,
}

/// Asks the nodes at `addresses` for their cluster, and for the nodes that they refuse.
pub(crate) async fn check_cluster_ids(
    reader: &TimedFetcher,
    addresses: &BTreeSet<String>,
) -> Option<DoctorFinding> {
    let requests = addresses.iter().map(|at| async move {
        Some((at.as_str(), reader.get_json::<ClusterIdentity>(at, "/v1/cluster/identity").await.ok()?))
    });
    let (mut clusters, mut foreign) = (BTreeMap::<String, Vec<&str>>::new(), BTreeSet::<ForeignNode>::new());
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
    let names =
        Vec::from_iter(foreign.iter().map(|node| format!("n{} at {}", node.id, node.peer))).join(", ");
    let saw = format!("nodes of another cluster of the same name are refused: {names}");
    (!foreign.is_empty()).then(|| DoctorFinding::warning("cluster", saw, ADVICE))
}
