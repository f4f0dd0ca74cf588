//! Golden bytes of every [`ClusterChange`] and of the [`ClusterAttributes`], in logs, snapshots and messages.

use super::{ControllerRpcRequest, ControllerRpcResponse};
use crate::attributes::{AttributedMap, ClusterAttributes};
use crate::automation_pause::PauseReason;
use crate::backups::{BackupChange, BackupRun, BackupState};
use crate::balance_plan::{BalancePlan, BalancerState};
use crate::cluster_change::{ClusterChange, ClusterCommand};
use crate::controller::Controller;
use crate::controller::tests::ControllerFixture;
use crate::founding::FoundingVerdict;
use crate::given_up::GivenUpGroup;
use crate::leader_preferences::LeaderPreferences;
use crate::restore_points::{RecorderReport, RestorePointChange, RestorePointSchedule};
use crate::schedule::{BackupRecord, BackupSchedule, BackupScheduleKind};
use proto::{Epoch, GroupId, NodeId, RateLimitSubject, Revision, ShardId, ShardSet};

const GROUP: GroupId = GroupId(2);
const NODE: NodeId = NodeId(3);
const SHARD: ShardId = ShardId(4);

fn schedule() -> BackupSchedule {
    BackupSchedule {
        destination: "d".into(),
        interval_ms: 5,
        offset_ms: 6,
        keep: Some("7".into()),
        without_files: true,
    }
}

fn record() -> BackupRecord {
    BackupRecord { taken_ms: 8, location: "l".into() }
}

/// A schedule and what may follow it, with their bytes.
fn restore_point_changes() -> [(RestorePointChange, Vec<u8>); 5] {
    use RestorePointChange::{Claim, Fail, Record, Report, Schedule};
    let schedule = RestorePointSchedule {
        destination: "/".into(),
        interval_ms: 1_024,
        keep: Some("k".into()),
        without_files: false,
    };
    let report = RecorderReport { points: 1, new_point: Some(record()), failures: 4, error: None };
    [
        (Schedule { schedule: Some(schedule), now_ms: 9 }, vec![0, 1, 1, b'/', 251, 0, 4, 1, 1, b'k', 0, 9]),
        (Claim { term: 1, node: NODE }, vec![1, 1, 3]),
        (Report { term: 2, report }, vec![2, 2, 1, 1, 8, 1, b'l', 4, 0]),
        (Fail { term: 2, node: NODE, error: "e".into() }, vec![3, 2, 3, 1, b'e']),
        (
            Record { outcome: Ok(record()), interval_ms: Some(5), without_files: true },
            vec![4, 0, 8, 1, b'l', 1, 5, 1],
        ),
    ]
}

/// Without the version byte.
fn bytes_of(part: &impl bincode::Encode) -> Vec<u8> {
    proto::encode(part).split_off(1)
}

/// Each kind of change, with its bytes.
pub(super) fn sample_changes() -> Vec<(ClusterChange, Vec<u8>)> {
    use ClusterChange as Change;
    let plan = BalancePlan {
        new_groups: 9,
        targets: [(SHARD, GROUP)].into(),
        swaps: vec![[(GROUP, NODE); 2]],
        leaders: [(GROUP, NODE)].into(),
    };
    let scheduled = BackupChange::Schedule { schedule: Some(schedule()), now_ms: 9 };
    let finished = BackupChange::Finish { version: 9, is_written: true, good: None, error: Some("e".into()) };
    let limit = Change::SetRateLimit { subject: RateLimitSubject::token("t"), per_second: Some(8) };
    let rebuild = Change::Rebuild { group_last: GROUP, rebuilt: sample_map().into() };
    vec![
        (Change::SetReplicas { replicas: 5 }, vec![0, 5]),
        (Change::Balance(plan), vec![1, 9, 1, 4, 2, 1, 2, 3, 2, 3, 1, 2, 3]),
        (Change::SetBalancing { is_on: true }, vec![2, 1]),
        (Change::GiveUpGroup { group: GROUP, revision_floor: Revision(9) }, vec![3, 2, 9]),
        (Change::FinishGiveUp { group: GROUP }, vec![4, 2]),
        (Change::ForgetGroup { group: GROUP }, vec![5, 2]),
        (Change::Backup(scheduled), vec![6, 0, 1, 1, b'd', 5, 6, 7, 1, 9]),
        (Change::Backup(BackupChange::Begin { version: 9, node: NODE, now_ms: 8 }), vec![6, 1, 9, 3, 8]),
        (Change::Backup(finished), vec![6, 2, 9, 1, 0, 1, 1, b'e']),
        (Change::Backup(BackupChange::Record(record())), vec![6, 3, 8, 1, b'l']),
        (Change::SetLeaderZone { zone: Some("z".into()) }, vec![7, 1, 1, b'z']),
        (Change::SetRoundTrips { node: NODE, round_trips_ms: [(NodeId(4), 9)].into() }, vec![8, 3, 1, 4, 9]),
        (limit, vec![9, 1, 1, b't', 1, 8]),
        (rebuild, [vec![10, 2], bytes_of(&sample_map())].concat()),
        (
            Change::ChangePauses {
                add: vec![("a".into(), PauseReason::Restore)],
                remove: vec![("b".into(), PauseReason::GiveUp)],
            },
            vec![11, 1, 1, b'a', 0, 1, 1, b'b', 1],
        ),
        (Change::JudgeFounding(FoundingVerdict::Confirmed), vec![12, 1]),
    ]
}

/// A map whose attributes have something of everything.
pub(super) fn sample_map() -> AttributedMap {
    let given_up = GivenUpGroup {
        epoch: Epoch(7),
        shards: [SHARD].into_iter().collect(),
        successor: GroupId(5),
        reverted_shards: ShardSet::default(),
        revision_floor: Revision(9),
        is_finished: true,
    };
    let attributes = ClusterAttributes {
        balancer: BalancerState {
            is_off: true,
            has_removed_group: false,
            has_moved_shards: true,
            pinned: [SHARD].into(),
            leaders: [(GROUP, NODE)].into(),
        },
        given_up: [(GROUP, given_up)].into(),
        backups: BackupState {
            version: 9,
            schedule: Some(schedule()),
            scheduled_since_ms: 8,
            running: Some(BackupRun { node: NODE, started_ms: 7 }),
            completed: None,
            failures: 6,
            last_failure: Some((NODE, "e".into())),
            last_good: Some(record()),
        },
        leaders: LeaderPreferences {
            zone: Some("z".into()),
            round_trips_ms: [(NODE, [(NodeId(4), 9)].into())].into(),
        },
        rate_limits: [(RateLimitSubject::space("s"), 8)].into(),
        ..ClusterAttributes::default()
    };
    AttributedMap { attributes, ..ControllerFixture::bootstrapped(1, 1).controller.attributed_map().unwrap() }
}

/// The commands' bytes are stable, and the decoder of earlier builds refuses them.
#[test]
fn golden_commands() {
    for (change, bytes) in sample_changes() {
        let (command, entry) =
            (ClusterCommand::new(Some(Epoch(7)), change), [vec![1, 2, 1, 7], bytes].concat());
        assert_eq!(proto::encode(&command), entry, "{command:?}");
        assert_eq!(proto::decode(&entry), Ok(command.clone()));
        assert!(proto::decode::<proto::ControllerCommand>(&entry).is_err());
        assert_eq!(bytes_of(&ControllerRpcRequest::ExecuteCluster(command.clone()))[0], 8);
        assert_eq!(bytes_of(&ControllerRpcRequest::PlanCluster(command))[0], 9);
    }
}

/// The attributes' bytes are stable, and follow the map in a response.
#[test]
fn golden_attributes() {
    let view = sample_map();
    let parts = [
        vec![1, 13],
        bytes_of(&view.map),
        vec![1, 0, 1, 1, 4, 1, 2, 3],
        vec![1, 2, 7, 1, 16, 5, 0, 9, 1],
        vec![9, 1, 1, b'd', 5, 6, 7, 1, 8, 1, 3, 7, 0, 6, 1, 3, 1, b'e', 1, 8, 1, b'l'],
        vec![1, 1, b'z', 1, 3, 1, 4, 9],
        vec![1, 0, 1, b's', 8],
    ];
    assert_eq!(proto::encode(&ControllerRpcResponse::from_map(view.clone())), parts.concat());
    assert_eq!(proto::decode::<ControllerRpcResponse>(&parts.concat()).unwrap().into_map(), Some(view));
}

/// A snapshot ends with the level and spaces, as in earlier releases, unless it has attributes.
#[test]
fn snapshots_end_with_the_attributes() {
    let mut rig = ControllerFixture::bootstrapped(3, 1);
    for is_on in [true, false] {
        rig.apply_cluster_change(ClusterChange::SetBalancing { is_on }).unwrap();
        let attributes = if is_on { Vec::new() } else { bytes_of(&(1_u8, rig.controller.attributes())) };
        let snapshot = proto::encode(&rig.controller);
        assert!(snapshot.ends_with(&[bytes_of(rig.controller.extension()), attributes].concat()));
        assert_eq!(proto::decode::<Controller>(&snapshot).as_ref(), Ok(&rig.controller));
    }
}

/// Pauses precede the attributes of level 4, and no cluster of that level takes one.
#[test]
fn golden_pauses() {
    let (mut attributes, pause) = (sample_map().attributes, ("a".to_owned(), PauseReason::Review));
    let golden = [vec![1, 2, 1, 1, b'a', 2], bytes_of(&attributes)].concat();
    attributes.pauses.insert(pause.clone());
    assert_eq!(proto::encode(&attributes), golden);
    assert_eq!(proto::decode(&golden), Ok(attributes));
    let change = ClusterChange::ChangePauses { add: vec![pause], remove: Vec::new() };
    assert!(change.check_level(proto::FormatLevel::CLUSTER_SETTINGS).is_err());
}

/// Removed disks and the verdict on the founding precede the attributes of level 4, and no cluster of that level takes a verdict.
#[test]
fn golden_disks_and_founding() {
    let mut attributes = sample_map().attributes;
    let golden = [vec![1, 3, 1, 9, 4, 0, 3, 1, b'a', 5, 1, 3], bytes_of(&attributes)].concat();
    attributes.removed_disks.push(proto::Incarnation(9));
    attributes.replaced_nodes.insert(NODE);
    attributes.founding = Some(FoundingVerdict::Contested { by: NODE, address: "a".into() });
    assert_eq!(proto::encode(&attributes), golden);
    assert_eq!(proto::decode(&golden), Ok(attributes));
    let change = ClusterChange::JudgeFounding(FoundingVerdict::Confirmed);
    assert!(change.check_level(proto::FormatLevel::CLUSTER_SETTINGS).is_err());
}

/// The bytes of restore points are stable and need level 5. Only the schedule raises the epoch, yet snapshots hold all changes.
#[test]
fn golden_restore_points() {
    let mut rig = ControllerFixture::bootstrapped(3, 1);
    rig.apply_change(proto::ControllerChange::Raise { level: proto::FormatLevel::LATEST }).unwrap();
    let next = Epoch(rig.controller.epoch().0 + 1);
    for (change, bytes) in restore_point_changes() {
        let change = ClusterChange::RestorePoints(change);
        assert_eq!(bytes_of(&change), [vec![13], bytes].concat());
        assert!(change.check_level(proto::FormatLevel::CLUSTER_SETTINGS).is_err());
        rig.controller.execute_cluster_command(&ClusterCommand::new(None, change)).unwrap();
        assert_eq!(rig.controller.epoch(), next);
        assert_eq!(
            proto::decode::<Controller>(&proto::encode(&rig.controller)).as_ref(),
            Ok(&rig.controller)
        );
    }
    let schedule = vec![6, 3, 1, 1, b'/', 251, 0, 4, 1, 1, b'k', 0, 9];
    let progress = vec![0, 1, 1, 1, 0, 1, 1, 3, 1, b'e', 1, 8, 1, b'l', 0];
    assert!(bytes_of(rig.controller.attributes()).starts_with(&[schedule, progress].concat()));
    assert_eq!(bytes_of(&ControllerRpcRequest::RestorePoints), [12]);
}

/// Tiers follow a schedule of backups. They, and a count of restore points, wait for level 6.
#[test]
fn golden_shared_retention() {
    let tiered = BackupSchedule { keep: Some("k".into()), ..schedule() };
    assert_eq!(bytes_of(&tiered), [1, b'd', 5, 6, 0, 3, 1, b'k']);
    assert_eq!(proto::decode(&proto::encode(&tiered)), Ok(tiered.clone()));
    for (kind, schedule) in
        [(BackupScheduleKind::Backups, tiered), (BackupScheduleKind::RestorePoints, schedule())]
    {
        let change = kind.set_schedule(Some(schedule), 0);
        assert!(change.check_level(proto::FormatLevel::RESTORE_POINTS).is_err());
        change.check_level(proto::FormatLevel::SHARED_RETENTION).unwrap();
    }
}
