//! The balancer's plans beside the commands of operators.

use super::*;
use crate::balance_plan::BalancePlan;

/// Four nodes and groups; the balancer has moved half of g1's 64 shards to g2.
fn unevenly_counted() -> ControllerFixture {
    let mut rig = ControllerFixture::bootstrapped(4, 4);
    let targets = (0..32).map(|shard| (ShardId(shard), GroupId(2))).collect();
    rig.apply_cluster_change(ClusterChange::Balance(BalancePlan { targets, ..BalancePlan::default() }))
        .unwrap();
    rig.finish_all();
    rig
}

/// An operator's command moves shards only to or from the group that it names, unless the balancer is off.
#[test]
fn placement_by_count_keeps_the_balancers_moves() {
    let mut rig = unevenly_counted();
    let balanced = rig.target_of_each();
    rig.apply_change(ControllerChange::ShardRebalance).unwrap();
    assert_eq!(rig.target_of_each(), balanced);
    let added = rig.add_groups(1)[0];
    assert!(rig.target_of_each().iter().zip(&balanced).all(|(now, before)| now == before || *now == added));
    assert_eq!(rig.targets()[&added], 51);
    rig.apply_change(ControllerChange::GroupRemove { group: added }).unwrap();
    rig.apply_cluster_change(ClusterChange::SetBalancing { is_on: false }).unwrap();
    rig.apply_change(ControllerChange::ShardRebalance).unwrap();
    assert!(rig.targets().values().all(|count| *count == 64));
}

/// Below level 4 nothing is recorded, and the upgrade still notices a removed group.
#[test]
fn a_removal_from_before_the_upgrade_counts() {
    let mut rig = ControllerFixture::bootstrapped(4, 3);
    rig.apply_change(ControllerChange::ShardMove { shard: ShardId(0), to: GroupId(2) }).unwrap();
    rig.apply_change(ControllerChange::GroupRemove { group: GroupId(3) }).unwrap();
    assert_eq!(*rig.controller.attributes(), Default::default());
    rig.apply_change(ControllerChange::Raise { level: FormatLevel::LATEST }).unwrap();
    assert!(rig.controller.attributes().balancer.has_removed_group);
    rig.apply_cluster_change(ClusterChange::SetBalancing { is_on: true }).unwrap();
    rig.apply_change(ControllerChange::Raise { level: FormatLevel::LATEST }).unwrap();
    assert!(!rig.controller.attributes().balancer.has_removed_group);
}

/// A plan that does not fit the map is rejected as a whole.
#[test]
fn an_invalid_plan_changes_nothing() {
    let (mut rig, valid) = (unevenly_counted(), BalancePlan { new_groups: 1, ..BalancePlan::default() });
    for plan in [
        BalancePlan { new_groups: u32::MAX, ..valid.clone() },
        BalancePlan { targets: [(ShardId(256), GroupId(1))].into(), ..valid.clone() },
        BalancePlan { targets: [(ShardId(0), GroupId(0))].into(), ..valid.clone() },
        BalancePlan { swaps: vec![[(GroupId(1), NodeId(1)), (GroupId(2), NodeId(2))]], ..valid.clone() },
        BalancePlan { swaps: vec![[(GroupId(1), NodeId(1)), (GroupId(2), NodeId(9))]], ..valid.clone() },
        BalancePlan { leaders: [(GroupId(9), NodeId(1))].into(), ..valid.clone() },
    ] {
        assert!(rig.apply_cluster_change(ClusterChange::Balance(plan.clone())).is_err(), "{plan:?}");
    }
}
