//! Groups come and go.

use super::*;
use proto::GroupState;

fn add_ids(ids: &[u64], weight: u32) -> ControllerChange {
    let groups = AddGroupsSpec::Ids(ids.iter().map(|&id| GroupId(id)).collect());
    ControllerChange::GroupAdd { groups, weight }
}

fn remove(group: u64) -> ControllerChange {
    ControllerChange::GroupRemove { group: GroupId(group) }
}

/// A removed group hands off its shards, is drained once it has no shards or moves, and is deleted when the driver reports
/// so. Its id is not reused.
#[test]
fn a_group_leaves() {
    let mut rig = ControllerFixture::bootstrapped(3, 3);
    let gone =
        |rig: &mut ControllerFixture| rig.apply_change(ControllerChange::GroupGone { group: GroupId(2) });
    assert_eq!(gone(&mut rig), Err(ControllerError::GroupInUse { group: GroupId(2) }));
    rig.report(2, 1, &[1, 2, 3], &[]).unwrap();
    rig.apply_change(remove(2)).unwrap();
    let epoch = rig.controller.epoch();
    rig.apply_change(remove(2)).unwrap();
    assert_eq!(rig.controller.epoch(), epoch, "it is leaving already");
    assert_eq!(rig.targets().values().copied().collect::<Vec<_>>(), [128, 128]);
    assert_eq!(gone(&mut rig), Err(ControllerError::GroupInUse { group: GroupId(2) }));
    assert_eq!(rig.controller.spent_groups(), []);
    let weight = ControllerChange::GroupWeight { group: GroupId(2), weight: 3 };
    assert_eq!(rig.apply_change(weight), Err(ControllerError::GroupLeaving { group: GroupId(2) }));
    let to_it = ControllerChange::ShardMove { shard: ShardId(0), to: GroupId(2) };
    assert_eq!(rig.apply_change(to_it), Err(ControllerError::GroupLeaving { group: GroupId(2) }));

    rig.finish_all();
    assert_eq!(rig.controller.spent_groups(), [GroupId(2)]);
    assert_eq!(rig.controller.next_step(GroupId(2)), None);
    let taken_back = rig.apply_change(add_ids(&[2], 1));
    assert_eq!(
        taken_back,
        Err(ControllerError::GroupIdUsed { group: GroupId(2) }),
        "its replicas are dropped"
    );
    gone(&mut rig).unwrap();
    assert_eq!(gone(&mut rig), Err(ControllerError::UnknownGroup { group: GroupId(2) }));
    assert_eq!(rig.controller.spent_groups(), []);
    assert_eq!(rig.apply_change(add_ids(&[2], 1)), Err(ControllerError::GroupIdUsed { group: GroupId(2) }));
    assert_eq!(rig.add_groups(2), [GroupId(4), GroupId(5)]);
    rig.check_history();
}

/// Removing a group cancels the moves to it; it stays in use until they end.
#[test]
fn a_group_leaves_before_it_came() {
    let mut rig = ControllerFixture::bootstrapped(3, 3);
    rig.add_groups(1);
    let moves = rig.moves();
    assert_eq!(moves.len(), 2, "a group takes two at a time");
    rig.apply_change(remove(4)).unwrap();
    assert!(rig.moves().iter().all(|moved| moved.state == MoveCancellationState::Cancelling));
    let gone = ControllerChange::GroupGone { group: GroupId(4) };
    assert_eq!(rig.apply_change(gone.clone()), Err(ControllerError::GroupInUse { group: GroupId(4) }));
    let (shard, id, why) = (moves[0].shard, moves[0].id, String::new());
    rig.apply_change(ControllerChange::MoveAborted { shard, id, why }).unwrap();
    rig.finish_move(&moves[1]).unwrap();
    assert_eq!(rig.moves().len(), 1, "what arrived too late goes back");
    assert_eq!((rig.moves()[0].from, rig.moves()[0].to), (GroupId(4), moves[1].from));
    rig.finish_all();
    rig.apply_change(gone).unwrap();
    assert_eq!(rig.controller.shard_map(None).unwrap().runs, rig.recorded[&Epoch(1)].runs);
}

/// A leaving group can be added back; shards then only move back to it.
#[test]
fn a_group_stays_after_all() {
    let mut rig = ControllerFixture::bootstrapped(3, 3);
    let before = rig.target_of_each();
    rig.apply_change(remove(3)).unwrap();
    let moved = rig.moves()[0].clone();
    rig.finish_move(&moved).unwrap();
    rig.apply_change(add_ids(&[3], 1)).unwrap();
    assert_eq!(rig.target_of_each(), before);
    assert!(rig.moves().iter().any(|back| (back.shard, back.to) == (moved.shard, moved.from)));
    rig.finish_all();
    assert_eq!(rig.apply_change(add_ids(&[3], 1)), Err(ControllerError::GroupIdUsed { group: GroupId(3) }));
}

/// The last group that serves stays, and so does the id of the controller's own.
#[test]
fn refused_groups() {
    let mut rig = ControllerFixture::bootstrapped(3, 2);
    assert_eq!(rig.apply_change(remove(9)), Err(ControllerError::UnknownGroup { group: GroupId(9) }));
    rig.apply_change(remove(1)).unwrap();
    assert_eq!(rig.apply_change(remove(2)), Err(ControllerError::LastGroup { group: GroupId(2) }));
    assert_eq!(rig.apply_change(add_ids(&[0], 1)), Err(ControllerError::GroupIdUsed { group: GroupId(0) }));
    let many = ControllerChange::GroupAdd { groups: AddGroupsSpec::Count(u32::MAX), weight: 1 };
    let bad = [add_ids(&[], 1), add_ids(&[7], 0), add_ids(&[u64::MAX], 1), many];
    for change in bad {
        assert!(matches!(rig.apply_change(change), Err(ControllerError::Invalid { .. })));
    }
    let weight = |group, weight| ControllerChange::GroupWeight { group: GroupId(group), weight };
    assert!(matches!(rig.apply_change(weight(2, 0)), Err(ControllerError::Invalid { .. })));
    assert_eq!(rig.apply_change(weight(9, 1)), Err(ControllerError::UnknownGroup { group: GroupId(9) }));
}

/// Weights share out shards, and a group may be given an id above the next.
#[test]
fn weights_share_out_shards() {
    let mut rig = ControllerFixture::bootstrapped(3, 2);
    rig.apply_change(add_ids(&[7], 2)).unwrap();
    assert_eq!(rig.targets(), [(1, 64), (2, 64), (7, 128)].map(|(id, count)| (GroupId(id), count)).into());
    rig.apply_change(ControllerChange::GroupWeight { group: GroupId(1), weight: 5 }).unwrap();
    assert_eq!(rig.targets(), [(1, 160), (2, 32), (7, 64)].map(|(id, count)| (GroupId(id), count)).into());
    assert_eq!(rig.add_groups(1), [GroupId(8)]);
}

/// New groups have replicas on distinct live nodes and begin with them; without a live node there are none.
#[test]
fn new_groups_have_places() {
    let mut rig = ControllerFixture::bootstrapped(4, 1);
    rig.set_liveness(2, true).unwrap();
    rig.add_groups(1);
    assert_eq!(rig.replicas(2), BTreeSet::from([1, 3, 4]));
    let group = rig.controller.cluster_map().unwrap().groups[1].clone();
    assert_eq!(group.first, group.replicas);
    assert_eq!(group.voters, group.first);
    assert_eq!(group.state, GroupState::Serving);
    for node in [1, 3, 4] {
        rig.set_liveness(node, true).unwrap();
    }
    let add = ControllerChange::GroupAdd { groups: AddGroupsSpec::Count(1), weight: 1 };
    assert_eq!(rig.apply_change(add), Err(ControllerError::NoPlace { needed: 1, live: 0 }));
}

/// A plan names the shards that a change would move, as the change then does, and changes nothing itself.
#[test]
fn a_plan_is_what_happens() {
    let mut rig = ControllerFixture::bootstrapped(3, 3);
    let change = ControllerChange::GroupAdd { groups: AddGroupsSpec::Count(1), weight: 1 };
    let before = rig.controller.clone();
    let plan = rig.controller.plan(&ControllerCommand { expect: None, change: change.clone() }).unwrap();
    assert_eq!(rig.controller, before);
    rig.apply_change(change).unwrap();
    let due = rig.controller.state.shards.iter().zip(0..).filter(|(shard, _)| shard.needs_move());
    let due: Vec<PlannedMove> = due
        .map(|(shard, id)| PlannedMove { shard: ShardId(id), from: shard.owner, to: shard.target })
        .collect();
    assert_eq!(plan, due);
    assert_eq!(plan.len(), 64);
    let command = ControllerCommand { expect: None, change: remove(4) };
    assert_eq!(rig.controller.plan(&command), Ok(vec![]), "nothing has moved yet, so nothing has to move");
}

/// An id that would exhaust the id space is rejected with the allowed range, whose upper bound is accepted.
#[test]
fn ids_are_not_used_up() {
    let mut rig = ControllerFixture::bootstrapped(3, 3);
    let refused = |rig: &ControllerFixture, id: u64| rig.controller.check_group_ids(&add_ids(&[id], 1)).err();
    let why = |id: u64| {
        Some(ControllerError::Invalid { why: format!("ids of new groups must be from 4 to 1027: {id}") })
    };
    assert_eq!(refused(&rig, 1 << 48), why(1 << 48));
    assert_eq!((refused(&rig, 1028), refused(&rig, 1027)), (why(1028), None));
    rig.apply_change(add_ids(&[1027], 1)).unwrap();
    assert_eq!(refused(&rig, 1028), None);
    assert_eq!(rig.add_groups(1), [GroupId(1028)]);
    assert_eq!(Controller::new().check_group_ids(&add_ids(&[1 << 48], 1)), Ok(()), "it is not born yet");
}
