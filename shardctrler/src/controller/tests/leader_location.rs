//! Preferred leaders by zone and by round trips.

use super::*;
use common::btree::CollectBTree;

/// Six groups with a replica on each node; node N is in the zone zN.
fn cluster(nodes: u64) -> ControllerFixture {
    let (replicas, nodes) =
        (nodes as u32, (1..=nodes).map(|id| (node(id), spec(id, &format!("z{id}"), 1))).collect());
    ControllerFixture::from_config(BootstrapConfig { shards: 12, groups: 6, replicas, nodes })
}

fn leaders(rig: &ControllerFixture) -> Vec<u64> {
    rig.controller.state.groups.values().filter_map(|group| Some(group.preferred?.0)).collect()
}

fn leading_nodes(rig: &ControllerFixture) -> Vec<u64> {
    leaders(rig).collect_set().into_iter().collect()
}

/// Reports the round trips of node `id` to n1, n2 and so on.
fn measure(rig: &mut ControllerFixture, id: u64, times: &[u16]) {
    let round_trips_ms =
        (1..).map(node).zip(times.iter().copied()).filter(|(peer, _)| peer.0 != id).collect();
    rig.apply_cluster_change(ClusterChange::SetRoundTrips { node: node(id), round_trips_ms }).unwrap();
}

/// Leaders leave a distant node once its distance is known, and a node at the edge keeps what it has.
#[test]
fn leaders_stay_near_their_quorum() {
    let mut rig = cluster(3);
    let at_first = leaders(&rig);
    measure(&mut rig, 1, &[0, 20, 80]);
    measure(&mut rig, 2, &[20, 0, 80]);
    assert_eq!(leaders(&rig), at_first);
    for (time, expected) in [(80, &[1, 2][..]), (35, &[1, 2]), (25, &[1, 2, 3]), (35, &[1, 2, 3])] {
        measure(&mut rig, 3, &[time, time, 0]);
        assert_eq!(leading_nodes(&rig), expected, "{time} ms");
    }
}

/// With five replicas, one close neighbour is no quorum.
#[test]
fn a_pair_is_not_near_a_quorum_of_five() {
    let mut rig = cluster(5);
    (1..=2).for_each(|id| measure(&mut rig, id, &[1, 1, 80, 80, 80]));
    (3..=5).for_each(|id| measure(&mut rig, id, &[80, 80, 9, 9, 9]));
    assert_eq!(leading_nodes(&rig), [3, 4, 5]);
}

/// The preferred zone leads however distant it is, unless it is down. A zone without nodes is refused.
#[test]
fn the_zone_comes_before_distance() {
    let mut rig = cluster(3);
    (1..=2).for_each(|id| measure(&mut rig, id, &[20, 20, 80]));
    measure(&mut rig, 3, &[80, 80, 0]);
    let prefer = |zone: &str| ClusterChange::SetLeaderZone { zone: Some(zone.to_owned()) };
    assert!(rig.apply_cluster_change(prefer("z4")).is_err() && rig.apply_cluster_change(prefer("")).is_err());
    rig.apply_cluster_change(prefer("z3")).unwrap();
    assert_eq!(leading_nodes(&rig), [3]);
    rig.set_liveness(3, true).unwrap();
    assert_eq!(leading_nodes(&rig), [1, 2]);
}
