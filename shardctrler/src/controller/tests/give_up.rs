//! Giving up a lost group.

use super::*;
use crate::{ClusterChange, PauseReason};
use proto::Revision;

const LOST: GroupId = GroupId(2);

impl ControllerFixture {
    fn lose_quorum(&mut self, group: GroupId) {
        for (node, incarnation) in self.controller.state.groups[&group].first.clone().into_iter().take(2) {
            let judged = self.controller.epoch();
            self.apply_change(ControllerChange::NodeDead { node, incarnation, judged }).unwrap();
        }
    }

    fn give_up(&mut self, group: GroupId) -> ControllerResult {
        self.apply_cluster_change(ClusterChange::GiveUpGroup { group, revision_floor: Revision(1 << 40) })
    }

    fn start_move(&mut self, from: GroupId, to: GroupId) -> ShardId {
        let shards = &self.controller.state.shards;
        let shard =
            ShardId(shards.iter().position(|it| (it.owner, it.target) == (from, from)).unwrap() as u32);
        self.apply_change(ControllerChange::ShardMove { shard, to }).unwrap();
        shard
    }
}

/// Only a group without a quorum is given up, once. Its shards get a new group, and its dead nodes can be removed.
#[test]
fn a_lost_group_is_replaced() {
    let mut rig = ControllerFixture::bootstrapped(6, 2);
    assert!(rig.give_up(LOST).unwrap_err().to_string().contains("has a quorum"));
    let node = NodeId(*rig.replicas(2).first().unwrap());
    rig.lose_quorum(LOST);
    assert!(rig.apply_change(ControllerChange::NodeRemove { node }).is_err());
    let epoch = rig.give_up(LOST).unwrap().epoch();
    assert_eq!(rig.give_up(LOST).unwrap().epoch(), epoch);
    assert_eq!(rig.targets(), [(GroupId(1), 128), (GroupId(3), 128)].into());
    assert_eq!(rig.moves(), []);
    rig.apply_change(ControllerChange::NodeRemove { node }).unwrap();
    assert!(rig.apply_cluster_change(ClusterChange::ForgetGroup { group: LOST }).is_err());
    rig.apply_cluster_change(ClusterChange::FinishGiveUp { group: LOST }).unwrap();
    rig.apply_cluster_change(ClusterChange::ForgetGroup { group: LOST }).unwrap();
    assert!(rig.controller.attributes().given_up.is_empty());
    rig.check_history();
}

/// A shard that has arrived elsewhere, or was only moving to the lost group, is not recreated.
#[test]
fn moves_end_before_shards_are_recreated() {
    let mut rig = ControllerFixture::bootstrapped(6, 2);
    let incoming = rig.start_move(GroupId(1), LOST);
    rig.lose_quorum(LOST);
    rig.apply_change(ControllerChange::GroupRemove { group: LOST }).unwrap();
    rig.give_up(LOST).unwrap();
    assert!(rig.controller.attributes().given_up.is_empty());
    let outgoing = Vec::from_iter(rig.moves().into_iter().filter(|moved| moved.from == LOST));
    for moved in &outgoing[1..] {
        assert_eq!(moved.state, MoveCancellationState::Cancelling);
        rig.apply_change(ControllerChange::MoveAborted {
            shard: moved.shard,
            id: moved.id,
            why: String::new(),
        })
        .unwrap();
    }
    rig.finish_move(&outgoing[0]).unwrap();
    rig.give_up(LOST).unwrap();
    let given_up = &rig.controller.attributes().given_up[&LOST];
    assert_eq!(
        [incoming, outgoing[0].shard, outgoing[1].shard].map(|it| given_up.shards.contains(it)),
        [false, false, true]
    );
    assert!(given_up.reverted_shards.contains(incoming));
}

/// Of two lost groups a move's destination goes first, unless they wait for each other.
#[test]
fn lost_groups_never_block_each_other() {
    let (mut rig, other) = (ControllerFixture::bootstrapped(9, 3), GroupId(3));
    rig.start_move(LOST, other);
    rig.lose_quorum(LOST);
    rig.lose_quorum(other);
    assert!(rig.give_up(LOST).unwrap_err().to_string().contains("give it up first"));
    rig.start_move(other, LOST);
    rig.give_up(LOST).unwrap();
    rig.give_up(other).unwrap();
    let MoveView { shard, id, .. } = rig.moves()[0];
    rig.apply_change(ControllerChange::MoveAborted { shard, id, why: String::new() }).unwrap();
    rig.give_up(other).unwrap();
    assert_eq!(rig.controller.attributes().given_up.len(), 2);
}

/// The end of a give-up ends its pauses, also one that arrives late, and no other.
#[test]
fn a_finished_give_up_pauses_nothing() {
    let mut rig = ControllerFixture::bootstrapped(6, 2);
    rig.lose_quorum(LOST);
    rig.give_up(LOST).unwrap();
    let add = vec![("a".to_owned(), PauseReason::GiveUp), ("a".to_owned(), PauseReason::Review)];
    let pause = ClusterChange::ChangePauses { add: add.clone(), remove: Vec::new() };
    for (change, first) in [(pause.clone(), 0), (ClusterChange::FinishGiveUp { group: LOST }, 1), (pause, 1)]
    {
        rig.apply_cluster_change(change).unwrap();
        assert!(rig.controller.attributes().pauses.iter().eq(&add[first..]));
    }
}
