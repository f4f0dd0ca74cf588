//! Finds the groups that do not serve, and the replicas that lag or are away.

use crate::finding::DoctorFinding;
use crate::repair_page::RepairPage;
use cluster_health::status::Role;
use cluster_health::{ClusterHealth, GroupHealth, ReplicaHealth};

/// The name of the check that every group serves.
pub const GROUPS_CHECK: &str = "groups";

/// Checks that every group serves reads and writes and has all its replicas. `remedy` is for a group that does not serve.
pub(crate) fn check_groups(ClusterHealth { groups, .. }: &ClusterHealth, remedy: &str) -> DoctorFinding {
    let failing: Vec<String> =
        groups.iter().filter(|it| !it.is_serving()).map(|it| format!("g{}", it.id)).collect();
    if !failing.is_empty() {
        let advice =
            format!("{remedy}: a group needs a majority of its replicas; wipe no directory meanwhile");
        return DoctorFinding::new_bad(
            GROUPS_CHECK,
            format!("not served: {}", failing.join(", ")),
            advice,
            RepairPage::LOST_QUORUM,
        );
    }
    let behind: Vec<String> = groups
        .iter()
        .filter_map(|it| Some(format!("g{}: {}", it.id, describe_lagging_replicas(it)?)))
        .collect();
    if !behind.is_empty() {
        let advice =
            "a replica that catches up needs no help; one that is away leaves its group without a spare";
        return DoctorFinding::new_warning(
            GROUPS_CHECK,
            format!("behind: {}", behind.join("; ")),
            advice,
            RepairPage::NODE_DOWN,
        );
    }
    DoctorFinding::ok(GROUPS_CHECK, "all are served, and no replica is behind")
}

/// The lagging, closed or unreachable replicas of `group`, as `n2 by 7, n3 (unreachable)`; `None` if all are healthy.
pub fn describe_lagging_replicas(group: &GroupHealth) -> Option<String> {
    let complaints: Vec<String> = group.replicas.iter().filter_map(describe_replica_problem).collect();
    (!complaints.is_empty()).then(|| complaints.join(", "))
}

/// What is wrong with `replica`. An unreachable one is named even without lag: it may have lost its data since.
fn describe_replica_problem(replica: &ReplicaHealth) -> Option<String> {
    let behind =
        replica.lag_entries.filter(|lag| *lag > 0).map(|lag| format!(" by {lag}")).unwrap_or_default();
    let away = match replica.role {
        None if replica.is_damaged => " (damaged)",
        None if replica.is_reachable => " (not open)",
        None => " (unreachable)",
        Some(Role::Stopped) => " (stopped)",
        Some(_) => "",
    };
    let is_well = behind.is_empty() && away.is_empty();
    (!is_well).then(|| format!("n{}{behind}{away}", replica.node))
}
