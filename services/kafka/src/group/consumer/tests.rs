//! Scenarios of the consumer protocol. Members subscribe to the topic `t`, which has the id 1 and two partitions.

use super::*;
use crate::group::machine::tests::{SESSION_MS, SETTINGS, first_join};
use crate::group::protocols::GroupMachine;
use crate::group::record::{GroupRecord, PartitionId, TopicMetadata};
use ErrorCode::{
    FencedInstanceId, FencedMemberEpoch, GroupMaxSizeReached, IllegalGeneration, StaleMemberEpoch,
    UnknownMemberId, UnreleasedInstanceId,
};

const REVOCATION_MS: u32 = 5000;

pub(super) fn join(id: &str) -> ConsumerHeartbeat {
    ConsumerHeartbeat {
        rebalance_timeout_ms: Some(REVOCATION_MS),
        names: Some(["t".to_owned()].into()),
        ..report(id, 0, &[])
    }
}

pub(super) fn claim(id: &str, generation: i32) -> ClaimedMemberIdentity {
    ClaimedMemberIdentity { member_id: id.into(), instance_id: None, generation }
}

fn report(id: &str, epoch: i32, owned: &[u32]) -> ConsumerHeartbeat {
    let owned = owned.iter().map(|index| PartitionId { index: *index, topic_id: 1 }).collect();
    ConsumerHeartbeat { member_id: id.into(), epoch, owned: Some(owned), ..ConsumerHeartbeat::default() }
}

fn topics(partitions: u32) -> TopicSnapshot {
    TopicSnapshot {
        by_name: [("t".to_owned(), TopicMetadata { id: 1, partitions })].into(),
        matches: BTreeMap::new(),
    }
}

/// `t` has grown, and `u` has been created.
fn oversized_topics() -> TopicSnapshot {
    let mut grown = topics(41_000);
    grown.by_name.insert("u".into(), TopicMetadata { id: 2, partitions: 1 });
    grown
}

fn wide_join(id: &str) -> ConsumerHeartbeat {
    ConsumerHeartbeat { names: Some(["t".to_owned(), "u".to_owned()].into()), ..join(id) }
}

fn empty_group() -> ConsumerGroup {
    ConsumerGroup::restore(SETTINGS, GroupSummary::default(), ConsumerGroupRecord::default(), 0)
}

/// A round with one heartbeat. Returns the epoch, and the assignment if the reply has one.
fn send(group: &mut ConsumerGroup, request: ConsumerHeartbeat) -> Result<(i32, Option<Vec<u32>>), ErrorCode> {
    group.heartbeat(ReplyTicket(0), request, 0)?;
    group.set_topics(topics(2), true);
    let reply = group.reconcile(0).remove(0).1?;
    Ok((reply.epoch, reply.assignment.map(|assigned| assigned.iter().map(|each| each.index).collect())))
}

/// `a` has been told to release partition 1 to `b`. Both are at epoch 2.
fn revoking_group() -> ConsumerGroup {
    let mut group = empty_group();
    assert_eq!(send(&mut group, join("a")), Ok((1, Some(vec![0, 1]))));
    assert_eq!(send(&mut group, join("b")), Ok((2, Some(vec![]))));
    assert_eq!(send(&mut group, report("a", 1, &[0, 1])), Ok((2, Some(vec![0]))));
    group
}

/// A partition moves only when its owner confirms at the revocation's epoch. Lost replies are repeated.
#[test]
fn a_partition_moves_after_its_release() {
    let mut group = revoking_group();
    assert_eq!(send(&mut group, report("a", 1, &[])), Ok((2, Some(vec![0]))));
    assert_eq!(send(&mut group, report("a", 2, &[0, 1])), Ok((2, None)));
    assert_eq!(send(&mut group, report("b", 2, &[])), Ok((2, None)));
    for _ in 0..2 {
        assert_eq!(send(&mut group, report("a", 2, &[0])), Ok((3, Some(vec![0]))));
        assert_eq!(send(&mut group, report("b", 2, &[])), Ok((3, Some(vec![1]))));
    }
    for epoch in [1, 4] {
        assert_eq!(send(&mut group, report("a", epoch, &[0])), Err(FencedMemberEpoch));
    }
    group.effects = GroupEffects::default();
    assert_eq!(send(&mut group, ConsumerHeartbeat { epoch: 3, ..join("a") }), Ok((3, Some(vec![0]))));
    assert_eq!((group.summary.state, group.effects.must_store), (GroupState::Stable, false));
}

/// A member whose leave was lost joins without the partitions that it must release. A delayed copy of a join releases none.
#[test]
fn a_second_join_releases_partitions_unless_it_is_a_copy() {
    let quiet = |epoch| ConsumerHeartbeat { owned: None, ..report("a", epoch, &[]) };
    for is_copy in [false, true] {
        let mut group = revoking_group();
        assert_eq!(send(&mut group, join("a")), Ok((3, Some(vec![0]))));
        if is_copy {
            assert_eq!(send(&mut group, quiet(2)), Ok((3, Some(vec![0]))));
        }
        send(&mut group, quiet(3)).unwrap();
        assert_eq!(send(&mut group, report("b", 2, &[])).unwrap().1, (!is_copy).then(|| vec![1]));
    }
}

/// An epoch commits until its member releases a partition.
#[test]
fn commits_are_fenced_by_the_member_epoch() {
    let mut group = revoking_group();
    assert_eq!(group.admit_commit(&claim("a", 1), BTreeSet::new(), false), Ok(()));
    send(&mut group, report("a", 2, &[0])).unwrap();
    for (id, epoch, plain, transactional) in [
        ("a", 2, Err(StaleMemberEpoch), Err(IllegalGeneration)),
        ("a", 3, Ok(()), Ok(())),
        ("a", 4, Err(StaleMemberEpoch), Err(IllegalGeneration)),
        ("c", 3, Err(UnknownMemberId), Err(UnknownMemberId)),
        ("", -1, Err(UnknownMemberId), Ok(())),
    ] {
        let results = [false, true].map(|each| group.admit_commit(&claim(id, epoch), BTreeSet::new(), each));
        assert_eq!(results, [plain, transactional], "{id} at {epoch}");
    }
}

/// A member is evicted when it does not release in time, or falls silent. The empty group keeps its topics.
#[test]
fn members_time_out() {
    let mut group = revoking_group();
    group.expire(REVOCATION_MS.into());
    assert_eq!(group.effects.evicted, ["a"]);
    assert_eq!(send(&mut group, report("b", 2, &[])), Ok((3, Some(vec![0, 1]))));
    group.expire(SESSION_MS);
    group.reconcile(SESSION_MS);
    assert_eq!(
        (group.summary.state, group.summary.topics.len(), group.next_deadline_ms()),
        (GroupState::Empty, 1, None)
    );
}

/// A static member's partitions wait for its successor, which may join only once it has left.
#[test]
fn a_static_member_keeps_its_partitions() {
    let instance =
        |request: ConsumerHeartbeat| ConsumerHeartbeat { instance_id: Some("i".into()), ..request };
    let mut group = empty_group();
    send(&mut group, instance(join("old"))).unwrap();
    assert_eq!(send(&mut group, instance(join("new"))), Err(UnreleasedInstanceId));
    group.leave_by_heartbeat(&instance(report("old", STATIC_LEAVE_EPOCH, &[])), 0).unwrap();
    assert_eq!(group.check_epoch(&claim("old", 1)), Err(StaleMemberEpoch));
    assert_eq!(send(&mut group, join("b")), Ok((2, Some(vec![1]))));
    assert_eq!(send(&mut group, instance(join("new"))), Ok((2, Some(vec![0]))));
    assert_eq!(send(&mut group, instance(report("old", 1, &[]))), Err(FencedInstanceId));
    assert_eq!(group.leave("", Some("i")), Ok(()));
}

/// Members and partitions are bounded, and a refusal leaves the others alone.
#[test]
fn a_full_group_refuses_new_members() {
    let mut group = revoking_group();
    assert!(group.has_room_for(&topics(40_000)) && !group.has_room_for(&topics(41_000)));
    for request in [wide_join("refused"), ConsumerHeartbeat { pattern: Some(".*".into()), ..join("refused") }]
    {
        group.heartbeat(ReplyTicket(0), request, 0).unwrap();
        group.set_topics_without_growth(oversized_topics());
        assert_eq!(group.reconcile(0), [(ReplyTicket(0), Err(GroupMaxSizeReached))]);
    }
    assert_eq!(
        ["c", "d", "e"].map(|id| send(&mut group, join(id)).err()),
        [None, None, Some(GroupMaxSizeReached)]
    );
}

/// A group whose topics have outgrown it still replaces its members and notices deletions.
#[test]
fn an_outgrown_group_survives_a_rolling_restart() {
    let mut group = empty_group();
    for id in ["a", "b"] {
        send(&mut group, wide_join(id)).unwrap();
    }
    for (old, new) in [("a", "c"), ("b", "d")] {
        group.leave(old, None).unwrap();
        group.reconcile(0);
        group.heartbeat(ReplyTicket(0), wide_join(new), 0).unwrap();
        group.set_topics_without_growth(oversized_topics());
        assert_eq!(group.reconcile(0).remove(0).1.err(), None);
        assert_eq!(group.topics(), &topics(2));
        assert_eq!(group.members[new].state.target.len(), 1);
    }
    let mut remaining = oversized_topics();
    remaining.by_name.remove("t");
    group.set_topics_without_growth(remaining);
    assert_eq!(group.topics(), &TopicSnapshot::default());
}

/// An outgrown group that has emptied gives its next member the partitions that it had, also at another coordinator.
#[test]
fn an_outgrown_group_survives_a_full_restart() {
    let mut group = empty_group();
    send(&mut group, wide_join("a")).unwrap();
    group.leave("a", None).unwrap();
    group.reconcile(0);
    let mut group = ConsumerGroup::restore(SETTINGS, group.summary.clone(), group.stored_form(), 0);
    let stranger = ConsumerHeartbeat { names: Some(["u".to_owned()].into()), ..join("stranger") };
    for (request, expected) in [(stranger, Err(GroupMaxSizeReached)), (wide_join("b"), Ok(2))] {
        group.heartbeat(ReplyTicket(0), request, 0).unwrap();
        group.set_topics_without_growth(oversized_topics());
        assert_eq!(group.reconcile(0).remove(0).1.map(|reply| reply.assignment.unwrap().len()), expected);
    }
}

/// A group such as Connect's is never converted.
#[test]
fn other_protocols_stay_classic() {
    let record = GroupRecord {
        summary: GroupSummary {
            state: GroupState::Stable,
            protocol_type: "connect".into(),
            ..GroupSummary::default()
        },
        members: vec![first_join("worker").into_record(&SETTINGS).unwrap()],
        ..GroupRecord::default()
    };
    let mut group = GroupMachine::restore(SETTINGS, record.clone(), 0);
    assert_eq!(group.consumer_heartbeat(ReplyTicket(0), join("a"), 0), Err(ErrorCode::GroupIdNotFound));
    assert_eq!(group.stored_form(), record);
}
