//! The cluster as an ensemble: the replicas of the tree's group vote, and the other nodes are observers.

use client::TopologyGroup;
use proto::NodeId;
use serde::Deserialize;
use service_host::Host;

/// ZooKeeper's usual `syncLimit`, five ticks.
const SYNCED_LAG_MS_MAX: u64 = 10_000;

/// The part of `/v1/status` that tells whether a node keeps up.
#[derive(Deserialize)]
struct NodeReplicas {
    groups: Vec<ReplicaFreshness>,
}

#[derive(Deserialize)]
struct ReplicaFreshness {
    id: u64,
    serving: bool,
    lag_ms: Option<u64>,
}

pub(super) fn server_mode(group: &TopologyGroup, node: NodeId) -> &'static str {
    if group.leader == Some(node) {
        "leader"
    } else if group.replicas.contains(&node) {
        "follower"
    } else {
        "observer"
    }
}

/// It asks the nodes, because the log of a quiet group does not show that a follower has died.
pub(super) async fn leader_metrics(
    host: &Host,
    group: &TopologyGroup,
) -> Result<[(&'static str, u64); 4], client::Error> {
    let survey = host.survey_nodes::<NodeReplicas>("/v1/status").await?;
    let is_synced = |it: &ReplicaFreshness| {
        it.id == group.id.0 && it.serving && it.lag_ms.is_some_and(|lag_ms| lag_ms <= SYNCED_LAG_MS_MAX)
    };
    let (mut learners, mut followers, mut observers) = (0, 0, 0);
    for (node, status) in survey.replies.iter().filter(|(node, _)| node.id != host.node()) {
        learners += 1;
        if group.replicas.contains(&node.id) {
            followers += u64::from(status.groups.iter().any(is_synced));
        } else {
            observers += 1;
        }
    }
    // `followers` is the older name of `learners`. Solr compares it with the followers and observers that it finds.
    Ok([
        ("learners", learners),
        ("followers", learners),
        ("synced_followers", followers),
        ("synced_observers", observers),
    ])
}
