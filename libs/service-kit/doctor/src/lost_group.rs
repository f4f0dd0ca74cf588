//! Recognises a data group without a quorum beside a controller that has one, and what is left to do after giving it up.

use crate::finding::DoctorFinding;
use crate::repair_page::RepairPage;
use cluster_health::ClusterHealth;
use cluster_health::map::ControllerMapJson;
use serde::Deserialize;

/// From `/v1/cluster/given-up`.
#[derive(Default, Deserialize)]
pub(crate) struct GivenUpGroups {
    groups: Vec<GivenUpGroup>,
}

#[derive(Deserialize)]
struct GivenUpGroup {
    id: u64,
    finished: bool,
}

/// Without the controller, no group can be given up.
pub(crate) fn check_lost_groups(
    health: &ClusterHealth,
    map: Option<&ControllerMapJson>,
    given_up: &GivenUpGroups,
) -> Vec<DoctorFinding> {
    let is_served = |id| health.groups.iter().any(|group| group.id == id && group.is_serving());
    let groups = map.into_iter().flat_map(|map| &map.groups).map(|group| group.id);
    let lost = Vec::from_iter(groups.filter(|id| is_served(0) && !is_served(*id)));
    // No give-up can finish while another group does not serve, so one command must name them all.
    let unfinished = given_up.groups.iter().filter(|group| !group.finished).map(|group| &group.id);
    let all = Vec::from_iter(unfinished.chain(&lost).map(|id| format!("g{id}"))).join(" ");
    let lost = lost.into_iter().map(|id| {
        let advice = format!(
            "if most of its disks are lost for good, `flotilla group give-up {all}` shows what replacing it would cost; \
             --allow-partial lists and backs up the other groups"
        );
        DoctorFinding::new_bad("lost group", format!("g{id} has no quorum, and the controller has"), advice, RepairPage::LOST_GROUP)
    });
    lost.chain(given_up.groups.iter().map(|group| check_given_up(group, &all))).collect()
}

fn check_given_up(GivenUpGroup { id, finished }: &GivenUpGroup, all: &str) -> DoctorFinding {
    if *finished {
        let advice = format!("once you need nothing from them, `flotilla group forget g{id}` deletes them");
        return DoctorFinding::new_warning(
            "lost group",
            format!("g{id} is given up, and nodes keep any replicas of it"),
            advice,
            RepairPage::LOST_GROUP,
        );
    }
    let advice =
        format!("if the command has ended, run `flotilla group give-up {all}` again, with the same --from");
    DoctorFinding::new_bad(
        "lost group",
        format!("g{id} is given up, but its shards or their chunks are not recreated yet"),
        advice,
        RepairPage::LOST_GROUP,
    )
}
