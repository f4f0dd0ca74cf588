//! Recognises a controller without a quorum beside a data group that has one.

use crate::finding::DoctorFinding;
use crate::repair_page::RepairPage;
use cluster_health::{ClusterHealth, GroupHealth};

const ADVICE: &str = "start its nodes; if most of their disks are lost for good, take a backup and run `flotilla controller rebuild`";

pub(crate) fn check_lost_controller(health: &ClusterHealth) -> Option<DoctorFinding> {
    let mut serving = health.groups.iter().filter(|group| group.is_serving()).peekable();
    let is_lost = serving.peek().is_some() && !serving.any(GroupHealth::is_controller);
    is_lost.then(|| {
        DoctorFinding::new_bad(
            "controller",
            "the controller has no quorum, and data groups have",
            ADVICE,
            RepairPage::LOST_CONTROLLER,
        )
    })
}
