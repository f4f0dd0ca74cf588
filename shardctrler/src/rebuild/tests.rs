//! Tests of the plan for a new controller.

use super::*;
use crate::cluster_change::ClusterChange;
use crate::controller::tests::ControllerFixture;
use proto::ShardState::{Aborted, Absent, Dropped, Frozen, Importing, Serving};
use proto::{ControllerChange, GroupKnownSpaces, MembersReport, ShardCopyId, ShardId, ShardState};

const FOUNDER: NodeId = NodeId(4);
const SHARD: ShardId = ShardId(0);

/// Six nodes and three groups, with the controller on the first three nodes and `SHARD` in g1.
fn cluster() -> ControllerFixture {
    let mut rig = ControllerFixture::bootstrapped(6, 3);
    let voters = rig.controller.cluster_map().unwrap().nodes[..3]
        .iter()
        .map(|view| (view.node, view.spec.incarnation))
        .collect();
    let report = MembersReport {
        group: GroupId::CONTROLLER,
        term: 1,
        index: 1,
        voters,
        learners: BTreeMap::new(),
        leader: None,
    };
    rig.apply_change(ControllerChange::MembersReport(report)).unwrap();
    rig.apply_cluster_change(ClusterChange::SetBalancing { is_on: false }).unwrap();
    rig
}

/// All nodes but n1 answer, and the founder leads groups from g1 on, with these states of `SHARD`.
fn survey(rig: &ControllerFixture, states: &[ShardState]) -> ClusterSurvey {
    let latest = rig.controller.attributed_map().unwrap();
    let reports = latest.map.nodes[1..].iter().map(|view| {
        let replicas =
            (1..).zip(states).filter(|_| view.node == FOUNDER).map(|(group, state)| ReplicaSurveyReport {
                is_confirmed_leader: true,
                ..ReplicaSurveyReport::new(GroupId(group), vec![(SHARD, *state)], GroupKnownSpaces::default())
            });
        (
            view.node,
            NodeSurveyReport {
                disk: view.spec.incarnation,
                replicas: replicas.collect(),
                ..NodeSurveyReport::default()
            },
        )
    });
    ClusterSurvey::new(latest.clone(), reports.collect())
}

fn report(survey: &mut ClusterSurvey, node: u64) -> &mut NodeSurveyReport {
    survey.reports.get_mut(&NodeId(node)).unwrap()
}

fn rebuild(survey: &ClusterSurvey) -> Controller {
    let RebuildPlan { rebuilt, group_last, .. } =
        survey.plan(FOUNDER, survey.next_lineage(FOUNDER).unwrap()).unwrap();
    let entry = proto::encode(&ClusterCommand::new(
        None,
        ClusterChange::Rebuild { group_last, rebuilt: Box::new(rebuilt) },
    ));
    let (mut controller, command) = (Controller::new(), proto::decode(&entry).unwrap());
    controller.execute_cluster_command(&command).unwrap();
    assert_eq!(controller.execute_cluster_command(&command), Err(ControllerError::Born));
    controller.check_invariants().unwrap();
    assert_eq!(proto::decode(&proto::encode(&controller)).as_ref(), Ok(&controller));
    controller
}

/// At every step of a move, known to the map or not, the shard belongs to the group that has it, and the move stays open until
/// its destination has decided.
#[test]
fn the_logs_decide_who_owns_a_shard() {
    let (before, mut moving, from, to) = (cluster(), cluster(), GroupId(1), GroupId(2));
    let epoch = moving.apply_change(ControllerChange::ShardMove { shard: SHARD, to }).unwrap().epoch();
    let (serving, later) = (|epoch| Serving { epoch, fence: epoch }, Epoch(epoch.0 + 5));
    let (frozen, importing) = (
        Frozen { to, epoch, since: Epoch(1) },
        Importing { from, epoch, copy: ShardCopyId(1), next: 3, complete: false },
    );
    for (states, owner, is_open) in [
        (vec![serving(Epoch(1)), importing], 1, true),
        (vec![frozen, importing], 1, true),
        (vec![frozen], 1, true),
        (vec![Absent, importing], 1, true),
        (vec![frozen, Aborted { epoch }], 1, false),
        (vec![serving(Epoch(1)), Aborted { epoch: later }], 1, false),
        (vec![frozen, serving(epoch)], 2, false),
        (vec![Dropped { to, epoch }], 2, false),
        (vec![frozen, Absent, serving(later)], 3, false),
        (vec![Dropped { to: GroupId(9), epoch: later }], 9, false),
    ] {
        for rig in [&before, &moving] {
            let map = rebuild(&survey(rig, &states)).cluster_map().unwrap();
            let found = (map.shard_map.owner_of(SHARD), map.moves.iter().any(|it| it.id == epoch));
            assert_eq!(found, (Some(GroupId(owner)), is_open), "{states:?}");
        }
    }
    moving.apply_change(ControllerChange::MoveDone { shard: SHARD, from, to, id: epoch }).unwrap();
    let map = rebuild(&survey(&moving, &[frozen])).cluster_map().unwrap();
    assert_eq!((map.shard_map.owner_of(SHARD), map.moves), (Some(to), vec![]), "a replica that lags");
}

/// Settings, attributes and the id stay, the spaces follow the groups, and new ids and epochs are far above the old.
#[test]
fn the_cluster_stays_the_same() {
    let mut rig = cluster();
    rig.apply_change(ControllerChange::DeadAfter { ms: 7_000 }).unwrap();
    for name in ["kept", "dropped"] {
        rig.apply_change(ControllerChange::SpaceAdd(Space { name: name.into(), ..Space::default() }))
            .unwrap();
    }
    let mut survey = survey(&rig, &[Absent]);
    report(&mut survey, 4).replicas[0].spaces = GroupKnownSpaces::new(SpaceId(3), [1, 3].map(SpaceId));
    let (old, new) = (&survey.latest, &rebuild(&survey).attributed_map().unwrap());
    let lasting = |it: &AttributedMap| {
        (it.map.cluster_id().unwrap(), it.map.settings, it.attributes.clone(), it.extension.level)
    };
    assert_eq!(lasting(new), lasting(old));
    assert!(new.extension.spaces.live.values().map(|space| &space.name).eq(["kept", "recovered-3"]));
    assert!(new.extension.spaces.last.0 > SKIPPED_IDS && new.map.shard_map.epoch.0 > u32::MAX.into());
    assert!(survey.plan(FOUNDER, ControllerLineage(1)).unwrap().group_last.0 > SKIPPED_IDS.into());
    let replicas = &new.map.groups[0].replicas;
    assert!(replicas.len() == 3 && !replicas.contains_key(&NodeId(1)), "{replicas:?}");
}

/// A controller that answers or can elect a leader is not rebuilt, unless a rebuild has begun; nor is one from an isolated node.
#[test]
fn a_quorum_is_not_replaced() {
    assert!(survey(&cluster(), &[]).next_lineage(FOUNDER).is_err());
    let mut electing = survey(&cluster(), &[Absent]);
    let mut answering = electing.clone();
    report(&mut answering, 6).answering_controller = Some(ControllerLineage(0));
    for node in [2, 3] {
        assert_ne!(electing.next_lineage(FOUNDER).unwrap(), electing.next_lineage(NodeId(5)).unwrap());
        let voters = [1, 2, 3].map(NodeId).into();
        report(&mut electing, node).controller =
            Some(ControllerReplicaReport { membership_index: Some(1), voters });
    }
    for mut survey in [electing, answering] {
        assert!(survey.next_lineage(FOUNDER).unwrap_err().to_string().contains("has a quorum"));
        report(&mut survey, 5).lineage = ControllerLineage(7);
        assert!(survey.next_lineage(FOUNDER).unwrap() > ControllerLineage(7));
    }
}
