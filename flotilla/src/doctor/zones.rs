//! Checks that no group depends on a single zone.

use super::finding::DoctorFinding;
use crate::status::tolerance::critical_zones;
use kvserver::service::ControllerMapJson;

/// A warning for each zone whose loss would stop a group; nothing if no node has a zone.
pub(super) fn check_zones(map: &ControllerMapJson) -> Vec<DoctorFinding> {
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
        DoctorFinding::warning("zones", saw, advice)
    };
    critical.into_iter().map(warn).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::status::tolerance::tests::zoned_map;

    /// A zone with a majority is named, and a cluster without zones hears nothing of them.
    #[test]
    fn a_zone_with_a_majority_is_named() {
        let findings = |zones: [&str; 3]| check_zones(&zoned_map(&zones, &[1, 2, 3]));
        assert_eq!(findings([""; 3]), []);
        assert_eq!(findings(["a", "b", "c"])[0].advice, None);
        let uneven = findings(["east", "east", "west"]);
        assert!(uneven.len() == 1 && uneven[0].saw.starts_with("zone east holds"), "{uneven:?}");
    }
}
