//! Reads which cluster and which disk each node has, and finds the nodes that run, or would run, with the wrong ones.

use crate::fetcher::TimedFetcher;
use crate::finding::DoctorFinding;
use crate::repair_page::RepairPage;
use crate::survey::NodeStatusReport;
use cluster_health::NodeHttpFetcher;
use common::btree::CollectBTree;
use futures_util::future::join_all;
use serde::Deserialize;
use std::collections::{BTreeMap, BTreeSet};

const SEEDS_ADVICE: &str = "set `join` to the peer addresses of other nodes, in place of `members`: on an empty directory, such a \
                            node finds its cluster only when the others call it";

/// From `/v1/cluster/identity`.
#[derive(Default, Deserialize)]
#[serde(default)]
pub(crate) struct ClusterIdentity {
    pub(crate) cluster_id: Option<String>,
    pub(crate) foreign_nodes: Vec<ForeignNode>,
    disk_conflict: Option<DiskConflict>,
    lacks_seeds: bool,
}

#[derive(PartialEq, Eq, PartialOrd, Ord, Deserialize)]
pub(crate) struct ForeignNode {
    pub(crate) id: u64,
    pub(crate) peer: String,
}

#[derive(Deserialize)]
struct DiskConflict {
    problem: String,
    advice: String,
}

/// The answers of the nodes at `addresses`, by address.
pub(crate) async fn fetch_identities(
    reader: &TimedFetcher,
    addresses: &BTreeSet<String>,
) -> BTreeMap<String, ClusterIdentity> {
    let requests = addresses.iter().map(|at| async move {
        Some((at.clone(), reader.get_json::<ClusterIdentity>(at, "/v1/cluster/identity").await.ok()?))
    });
    join_all(requests).await.into_iter().flatten().collect_map()
}

/// The findings, and the nodes that stay out of their groups because of their directories. While `all_groups_serve`, such a node
/// rejoins by itself, unless it has another cluster.
pub(crate) fn check_directories(
    identities: &BTreeMap<String, ClusterIdentity>,
    reports: &[NodeStatusReport],
    all_groups_serve: bool,
) -> (Vec<DoctorFinding>, BTreeSet<u64>) {
    let (mut findings, mut excluded) = (Vec::new(), BTreeSet::new());
    for (node, identity) in reports.iter().filter_map(|it| it.id.zip(identities.get(&it.address))) {
        if let Some(DiskConflict { problem, advice }) = &identity.disk_conflict {
            let saw = format!("n{node}: {problem}");
            let has_other_cluster = !identity.foreign_nodes.is_empty();
            let page = if has_other_cluster { RepairPage::OLD_NODE } else { RepairPage::ROLLED_BACK_DISK };
            findings.push(match all_groups_serve && !has_other_cluster {
                true => DoctorFinding::new_warning("disks", saw, advice, page),
                false => DoctorFinding::new_bad("disks", saw, advice, page),
            });
            excluded.insert(node);
        }
        if identity.lacks_seeds {
            let saw = format!("neither `members` nor `join` of n{node} names another node");
            findings.push(DoctorFinding::new_warning(
                "settings",
                saw,
                SEEDS_ADVICE,
                RepairPage::MISSING_JOIN,
            ));
        }
    }
    (findings, excluded)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::finding::FindingSeverity::{Bad, Warning};

    /// A wrong directory is bad once a group does not serve, and a node without seeds is named before its disk is replaced.
    #[test]
    fn wrong_directories_and_missing_seeds_are_named() {
        let conflict = DiskConflict { problem: "it is new".into(), advice: "mount it".into() };
        let identities = BTreeMap::from([
            ("h1".to_owned(), ClusterIdentity { lacks_seeds: true, ..ClusterIdentity::default() }),
            (
                "h2".to_owned(),
                ClusterIdentity { disk_conflict: Some(conflict), ..ClusterIdentity::default() },
            ),
            ("h3".to_owned(), ClusterIdentity::default()),
        ]);
        let reports = [1, 2, 3].map(|id| NodeStatusReport {
            id: Some(id),
            address: format!("h{id}"),
            status: None,
            error: None,
        });
        for (all_groups_serve, level) in [(true, Warning), (false, Bad)] {
            let (findings, excluded) = check_directories(&identities, &reports, all_groups_serve);
            let found = Vec::from_iter(findings.iter().map(|it| (it.level, it.saw.as_str())));
            assert_eq!(
                found,
                [
                    (Warning, "neither `members` nor `join` of n1 names another node"),
                    (level, "n2: it is new")
                ]
            );
            assert_eq!(excluded, BTreeSet::from([2]));
        }
    }
}
