//! Finds the nodes that hold no data, for `flotilla status` and `flotilla doctor`.

use kvserver::service::{GroupJson, MapJson};

/// The nodes that are up and neither hold nor await a replica of a data group.
pub(crate) fn find(map: &MapJson) -> Vec<u64> {
    let uses = |group: &GroupJson, node| group.replicas.contains(&node) || group.voters.contains(&node);
    let up = map.nodes.iter().filter(|node| node.state == "up").map(|node| node.id);
    up.filter(|node| !map.groups.iter().any(|group| uses(group, *node))).collect()
}

/// What is the case with an idle node.
pub(crate) fn describe(node: u64) -> String {
    format!("n{node} holds no data and only forwards requests")
}

/// How to give an idle node work.
pub(crate) const ADVICE: &str =
    "`flotilla group add` gives it a share, and `flotilla node drain` moves another node's replicas to it";
