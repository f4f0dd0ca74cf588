//! Changes of the replication factor.

use super::*;

fn set_replicas(rig: &mut ControllerFixture, replicas: u32) -> ControllerResult {
    rig.apply_cluster_change(ClusterChange::SetReplicas { replicas })
}

/// Takes all membership steps, and returns each group's voters.
fn settle(rig: &mut ControllerFixture) -> Vec<Vec<u64>> {
    for group in Vec::from_iter(rig.controller.state.groups.keys().copied()) {
        while let Some(step) = rig.controller.next_step(group) {
            rig.apply_change(ControllerChange::MembersReport(rig.report_after_step(group, step))).unwrap();
        }
    }
    let groups = rig.controller.cluster_map().unwrap().groups;
    groups.iter().map(|group| group.voters.keys().map(|node| node.0).collect()).collect()
}

/// All groups, the controller's too, reach each factor with their voters spread evenly over the zones.
#[test]
fn groups_follow_the_factor() {
    let nodes = (1..=9).map(|node| (NodeId(node), spec(node, &format!("z{}", node % 3), 1))).collect();
    let mut rig =
        ControllerFixture::from_config(BootstrapConfig { shards: 8, groups: 4, replicas: 3, nodes });
    rig.report(0, 1, &[1, 2, 3], &[]).unwrap();
    for replicas in [7, 3, 1, 5, 2, 6, 4] {
        set_replicas(&mut rig, replicas).unwrap();
        for voters in settle(&mut rig) {
            let in_one_zone = (0..3).map(|zone| voters.iter().filter(|node| *node % 3 == zone).count()).max();
            assert_eq!((voters.len(), in_one_zone), (replicas as usize, Some(replicas.div_ceil(3) as usize)));
        }
    }
}

/// Shrinking drops dead nodes first, and lets a cluster of three become one node.
#[test]
fn three_nodes_shrink_to_one() {
    let mut rig = ControllerFixture::bootstrapped(3, 2);
    rig.report(0, 1, &[1, 2, 3], &[]).unwrap();
    rig.set_liveness(1, true).unwrap();
    set_replicas(&mut rig, 1).unwrap();
    rig.apply_change(ControllerChange::NodeDrain { node: NodeId(2) }).unwrap();
    assert_eq!(settle(&mut rig), [[3]; 3]);
    for node in [1, 2].map(NodeId) {
        rig.apply_change(ControllerChange::NodeRemove { node }).unwrap();
    }
}

/// The command needs level 4 and a factor from 1 to 7, and repeating it changes nothing.
#[test]
fn the_factor_is_checked() {
    let mut rig = ControllerFixture::bootstrapped(3, 1);
    let early = rig
        .controller
        .execute_cluster_command(&ClusterCommand::new(None, ClusterChange::SetReplicas { replicas: 5 }));
    assert!(matches!(early, Err(ControllerError::LevelTooLow { .. })));
    for replicas in [0, 8] {
        assert!(matches!(set_replicas(&mut rig, replicas), Err(ControllerError::Invalid { .. })));
    }
    let first = set_replicas(&mut rig, 5).unwrap();
    assert_eq!(set_replicas(&mut rig, 5), Ok(first));
}
