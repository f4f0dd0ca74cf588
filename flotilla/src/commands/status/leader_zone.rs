//! The zone that leaders prefer, and the groups that are led from outside it.

use cluster_health::ClusterHealth;
use kvserver::service::ControllerMapJson;
use serde::Serialize;
use std::fmt;

#[derive(Debug, Serialize)]
pub(super) struct LeaderZoneStatus {
    zone: String,
    groups_led_elsewhere: Vec<u64>,
}

impl LeaderZoneStatus {
    pub(super) fn new(zone: String, map: &ControllerMapJson, health: &ClusterHealth) -> Self {
        let is_elsewhere = |leader: u64| map.nodes.iter().any(|node| node.id == leader && node.zone != zone);
        let groups =
            health.groups.iter().filter(|group| group.id != 0 && group.leader.is_some_and(is_elsewhere));
        Self { groups_led_elsewhere: groups.map(|group| group.id).collect(), zone }
    }
}

impl fmt::Display for LeaderZoneStatus {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "leaders prefer the zone {}", self.zone)?;
        if !self.groups_led_elsewhere.is_empty() {
            f.write_str("; led from elsewhere:")?;
        }
        self.groups_led_elsewhere.iter().try_for_each(|group| write!(f, " g{group}"))
    }
}
