//! Checks that no group depends on a single zone.

use crate::finding::DoctorFinding;
use crate::repair_page::RepairPage;
use cluster_health::map::{ControllerMapJson, GroupJson};
use common::btree::CollectBTree;
use std::collections::{BTreeMap, BTreeSet};

/// The zones without which some groups lack a majority of their `members`, with those groups.
pub fn critical_zones(
    map: &ControllerMapJson,
    members: fn(&GroupJson) -> &[u64],
) -> BTreeMap<&str, Vec<u64>> {
    let groups = Vec::from_iter(needed_groups(map));
    let dependents = nodes_by_zone(map).into_iter().map(|(zone, nodes)| {
        let needs_zone =
            |members: &[u64]| 2 * members.iter().filter(|node| nodes.contains(node)).count() >= members.len();
        (zone, Vec::from_iter(groups.iter().filter(|group| needs_zone(members(group))).map(|group| group.id)))
    });
    dependents.filter(|(_, groups)| !groups.is_empty()).collect_map()
}

/// The controller's group, and those that own or are about to own a shard.
pub fn needed_groups(map: &ControllerMapJson) -> impl Iterator<Item = &GroupJson> {
    let owners =
        map.shard_map.shard_runs.iter().flat_map(|&(_, _, owner, target)| [owner, target]).collect_set();
    map.controller.iter().chain(map.groups.iter().filter(move |group| owners.contains(&group.id)))
}

/// The nodes that have a zone, by zone.
pub fn nodes_by_zone(map: &ControllerMapJson) -> BTreeMap<&str, BTreeSet<u64>> {
    let mut zones = BTreeMap::<_, BTreeSet<_>>::new();
    for node in map.nodes.iter().filter(|node| !node.zone.is_empty()) {
        zones.entry(node.zone.as_str()).or_default().insert(node.id);
    }
    zones
}

/// A warning for each zone whose loss would stop a group; nothing if no node has a zone.
pub(crate) fn check_zones(map: &ControllerMapJson) -> Vec<DoctorFinding> {
    let critical = critical_zones(map, |group| &group.voters);
    if critical.is_empty() && map.nodes.iter().any(|node| !node.zone.is_empty()) {
        return vec![DoctorFinding::ok(
            "zones",
            "every group has a majority of its voters outside any one zone",
        )];
    }
    let advice = match map.settings.replicas {
        1 | 2 => "to survive the loss of a zone, run nodes in three zones, and `flotilla replicas set 3`",
        4 => "four replicas need four zones; three zones are enough after `flotilla replicas set 3` or 5",
        _ => {
            "start or add nodes in other zones, at least three zones in all; the cluster then spreads the replicas"
        }
    };
    let warn = |(zone, groups): (&str, Vec<u64>)| {
        let groups = match groups[..] {
            [group] => format!("g{group}"),
            _ => format!("{} groups", groups.len()),
        };
        let saw = format!(
            "zone {zone} holds half or more of the voters of {groups}: no majority is left if it fails"
        );
        DoctorFinding::new_warning("zones", saw, advice, RepairPage::ZONES)
    };
    critical.into_iter().map(warn).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use cluster_health::map::NodeJson;

    /// The findings for a controller whose three voters are in these zones.
    fn findings(zones: [&str; 3]) -> Vec<DoctorFinding> {
        let node = |(id, zone): (u64, &str)| NodeJson { id, zone: zone.into(), ..NodeJson::default() };
        let controller = Some(GroupJson { voters: vec![1, 2, 3], ..GroupJson::default() });
        check_zones(&ControllerMapJson {
            nodes: (1..).zip(zones).map(node).collect(),
            controller,
            ..Default::default()
        })
    }

    /// A zone with a majority is named, and a cluster without zones hears nothing of them.
    #[test]
    fn a_zone_with_a_majority_is_named() {
        assert_eq!(findings([""; 3]), []);
        assert_eq!(findings(["a", "b", "c"])[0].advice, None);
        let uneven = findings(["east", "east", "west"]);
        assert!(uneven.len() == 1 && uneven[0].saw.starts_with("zone east holds"), "{uneven:?}");
    }
}
