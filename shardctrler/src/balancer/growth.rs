//! How many groups a cluster needs so that whole replicas can give each node its share.

use super::shares::{data_groups, shares_by_zone};
use crate::bounds::GROUPS_MAX;
use crate::load::ClusterLoad;
use proto::{BootstrapConfig, ClusterMap, NodeId};
use std::collections::BTreeMap;

/// The fraction by which a node's number of replicas may differ from its share.
const TOLERANCE: f64 = 0.1;

/// Of a share, relative to it.
const ROUNDING_ERROR_MAX: f64 = 1e-6;

/// Every group costs memory and heartbeats, and moves of shards make up for the remaining difference.
const GROUPS_PER_NODE_MAX: usize = 4;

/// Below this size, a cluster keeps the groups that it was founded with until a node joins or the replication factor falls.
const SMALL_CLUSTER_BYTES: u64 = 16 << 20;

/// How many groups to add.
pub(super) fn missing_groups(map: &ClusterMap, birth: &BootstrapConfig, load: &ClusterLoad) -> u32 {
    let has_outgrown_founding = load.spreading_nodes.iter().any(|node| !birth.nodes.contains_key(node))
        || map.settings.replicas < birth.replicas
        || load.shards.iter().map(|shard| shard.bytes).fold(0, u64::saturating_add) >= SMALL_CLUSTER_BYTES;
    let (groups, zones) = (data_groups(map).count(), shares_by_zone(map.nodes.iter(), map.settings.replicas));
    // How far each node's number of replicas is above its share, as a fraction of it.
    let deviations = zones.iter().flatten().map(|(node, share)| {
        let held = data_groups(map).filter(|view| view.replicas.contains_key(node)).count();
        (node, held as f64 / (share * groups as f64) - 1.0)
    });
    let is_uneven = deviations.clone().any(|(_, deviation)| deviation.abs() > TOLERANCE);
    let mut underfilled = deviations.filter(|(_, deviation)| *deviation < -ROUNDING_ERROR_MAX);
    if !has_outgrown_founding
        || !is_uneven
        || !underfilled
            .any(|(node, _)| load.spreading_nodes.contains(node) && !load.full_nodes.contains(node))
    {
        return 0;
    }
    let most = (GROUPS_PER_NODE_MAX * map.nodes.len()).min(GROUPS_MAX).min(map.shard_map.shards as usize);
    // With a group for each node, every node can lead one.
    let needed = (groups.max(map.nodes.len())..most).find(|count| divides_evenly(*count, &zones));
    needed.unwrap_or(most).saturating_sub(groups) as u32
}

/// Whether the replicas of so many groups fit on the nodes, with none far above its share.
fn divides_evenly(groups: usize, zones: &[BTreeMap<NodeId, f64>]) -> bool {
    let groups = groups as f64;
    let room = |zone: &BTreeMap<NodeId, f64>| -> f64 {
        zone.values().map(|share| ((1.0 + TOLERANCE) * share * groups).min(groups).floor()).sum()
    };
    let replicas = |zone: &BTreeMap<NodeId, f64>| zone.values().sum::<f64>() * groups;
    zones.iter().all(|zone| room(zone) >= replicas(zone).floor())
        && zones.iter().map(room).sum::<f64>() >= zones.iter().map(replicas).sum::<f64>().round()
}
