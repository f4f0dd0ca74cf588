//! Tests of the controller's rules. The shared fixture checks after every command that the invariants hold and that a
//! rejection changed nothing.

mod balancing;
mod controller_group;
mod give_up;
mod groups;
mod leader_location;
mod members;
mod moves;
mod nodes;
mod random;
mod replication;
mod spaces;

use super::*;
use crate::cluster_change::{ClusterChange, ClusterCommand};
use crate::membership::{MembershipStep, ReportedGroupMembership, next_membership_step};
use common::btree::CollectBTree;
use proto::{
    AddGroupsSpec, BootstrapConfig, Incarnation, MembersReport, MoveCancellationState, MoveView, NodeId,
    NodeSpec, NodeState, ShardMap,
};
use std::collections::BTreeSet;

impl Controller {
    /// The next membership step for a group.
    pub(crate) fn next_step(&self, group: GroupId) -> Option<MembershipStep> {
        if self.state.is_group_drained(group) {
            return None;
        }
        let leader = self.hints.get(&group).and_then(|hint| hint.leader);
        let group = self.state.groups.get(&group)?;
        let (voters, learners) = group.voters_and_learners();
        let members = ReportedGroupMembership { voters: &voters, learners: &learners, leader };
        next_membership_step(&group.replicas, &members, &self.state.node_disk_statuses())
    }

    /// The groups of which a driver would drop the replicas.
    pub(crate) fn spent_groups(&self) -> Vec<GroupId> {
        let spent: Vec<GroupId> = crate::drained_groups(&self.cluster_map().unwrap()).collect();
        let own = self.state.groups.keys().copied().filter(|group| self.state.is_group_drained(*group));
        assert_eq!(own.collect::<Vec<_>>(), spent, "the map says what the state does");
        spent
    }
}

/// A controller with all maps that it ever had.
#[derive(Clone)]
pub(crate) struct ControllerFixture {
    pub(crate) controller: Controller,
    recorded: BTreeMap<Epoch, ShardMap>,
}

impl ControllerFixture {
    /// A cluster of so many nodes and groups, with three replicas each and 256 shards.
    pub(crate) fn bootstrapped(nodes: u64, groups: u32) -> Self {
        let nodes = (1..=nodes).map(|node| (NodeId(node), spec(node, "", 1))).collect();
        Self::from_config(BootstrapConfig { shards: 256, groups, replicas: 3, nodes })
    }

    pub(crate) fn from_config(birth: BootstrapConfig) -> Self {
        let mut rig = Self { controller: Controller::new(), recorded: BTreeMap::new() };
        rig.apply_change(ControllerChange::Birth(birth)).unwrap();
        assert_eq!(rig.controller.epoch(), Epoch(1));
        rig
    }

    pub(crate) fn apply_change(&mut self, change: ControllerChange) -> ControllerResult {
        self.command(&ControllerCommand { expect: None, change })
    }

    pub(crate) fn command(&mut self, command: &ControllerCommand) -> ControllerResult {
        self.execute_checked(command, Controller::execute)
    }

    /// Raises the cluster to the latest level, and applies the change.
    pub(crate) fn apply_cluster_change(&mut self, change: ClusterChange) -> ControllerResult {
        if self.controller.level() < FormatLevel::LATEST {
            self.apply_change(ControllerChange::Raise { level: FormatLevel::LATEST }).unwrap();
        }
        self.execute_checked(&ClusterCommand::new(None, change), Controller::execute_cluster_command)
    }

    fn execute_checked<C: std::fmt::Debug>(
        &mut self,
        command: &C,
        execute: fn(&mut Controller, &C) -> ControllerResult,
    ) -> ControllerResult {
        let before = self.controller.clone();
        let answer = execute(&mut self.controller, command);
        self.check();
        let (epoch, state) = (self.controller.epoch(), &self.controller.state);
        if epoch == before.epoch() {
            assert_eq!(*state, before.state, "a change raises the epoch: {command:?}");
            assert_eq!(self.controller.extension, before.extension, "a change raises the epoch: {command:?}");
        } else {
            assert_eq!(epoch.0, before.epoch().0 + 1, "the epoch rises by one: {command:?}");
            self.recorded.insert(epoch, self.controller.shard_map(None).unwrap());
        }
        match &answer {
            Ok(reply) => assert_eq!(reply.epoch(), epoch),
            Err(_) => assert_eq!(proto::encode(&self.controller), proto::encode(&before), "{command:?}"),
        }
        answer
    }

    /// What holds between commands.
    fn check(&self) {
        self.controller.check_invariants().unwrap();
        let state = &self.controller.state;
        assert_eq!(state.startable_moves(), [], "whatever can start has started");
        let judged = |moved: &&state::ActiveShardMove| moved.state == MoveCancellationState::Running;
        assert!(state.moves.values().filter(judged).all(|moved| moved.id <= state.epoch));
    }

    /// Every map that there ever was is answered as it was then.
    pub(crate) fn check_history(&self) {
        for (epoch, map) in &self.recorded {
            assert_eq!(self.controller.shard_map(Some(*epoch)).as_ref(), Ok(map));
        }
    }

    pub(crate) fn moves(&self) -> Vec<MoveView> {
        self.controller.cluster_map().unwrap().moves
    }

    /// How many shards each group should have.
    pub(crate) fn targets(&self) -> BTreeMap<GroupId, u32> {
        let mut targets = BTreeMap::new();
        for run in self.controller.shard_map(None).unwrap().runs {
            *targets.entry(run.target).or_default() += run.count;
        }
        targets
    }

    /// The target of each shard.
    pub(crate) fn target_of_each(&self) -> Vec<GroupId> {
        self.controller.state.shards.iter().map(|shard| shard.target).collect()
    }

    pub(crate) fn finish_move(&mut self, moved: &MoveView) -> ControllerResult {
        let MoveView { shard, from, to, id, .. } = *moved;
        self.apply_change(ControllerChange::MoveDone { shard, from, to, id })
    }

    /// Completes all moves.
    pub(crate) fn finish_all(&mut self) {
        while let Some(moved) = self.moves().first() {
            self.finish_move(moved).unwrap();
        }
    }

    pub(crate) fn add_groups(&mut self, count: u32) -> Vec<GroupId> {
        let change = ControllerChange::GroupAdd { groups: AddGroupsSpec::Count(count), weight: 1 };
        match self.apply_change(change).unwrap() {
            ControllerReply::GroupsAdded { groups, .. } => groups,
            other => panic!("groups are added: {other:?}"),
        }
    }

    /// The nodes that should hold a group's replicas.
    pub(crate) fn replicas(&self, group: u64) -> BTreeSet<u64> {
        self.controller.state.groups[&GroupId(group)].replicas.keys().map(|node| node.0).collect_set()
    }

    /// Reports members on the disks that their nodes have now.
    pub(crate) fn report(
        &mut self,
        group: u64,
        index: u64,
        voters: &[u64],
        learners: &[u64],
    ) -> ControllerResult {
        let mut report = report(group, 1, index, voters, learners);
        for (id, disk) in report.voters.iter_mut().chain(&mut report.learners) {
            *disk = self.controller.state.nodes.get(id).map_or(*disk, |node| node.spec.incarnation);
        }
        self.apply_change(ControllerChange::MembersReport(report))
    }

    /// The members of a group after a step, reported as a driver would.
    pub(crate) fn report_after_step(&self, id: GroupId, step: MembershipStep) -> MembersReport {
        let (mut voters, mut learners) = self.controller.state.groups[&id].voters_and_learners();
        match step {
            MembershipStep::AddLearner { node, incarnation } => {
                assert!(!voters.contains_key(&node) && learners.insert(node, incarnation).is_none());
            }
            MembershipStep::RemoveLearner { node } => assert!(learners.remove(&node).is_some()),
            MembershipStep::RemoveVoter { node } => assert!(voters.remove(&node).is_some()),
            MembershipStep::Promote { node, replacing } => {
                let disk = learners.remove(&node).expect("only learners are promoted");
                assert!(voters.insert(node, disk).is_none());
                assert!(replacing.is_none_or(|old| voters.remove(&old).is_some()));
            }
        }
        let index = 1 + self.controller.hints.get(&id).map_or(0, |hint| hint.index);
        let leader = voters.keys().next().copied();
        MembersReport { group: id, term: 1, index, voters, learners, leader }
    }

    pub(crate) fn set_liveness(&mut self, node: u64, dead: bool) -> ControllerResult {
        let (node, judged) = (NodeId(node), self.controller.epoch());
        let incarnation = self.controller.state.nodes[&node].spec.incarnation;
        self.apply_change(match dead {
            true => ControllerChange::NodeDead { node, incarnation, judged },
            false => ControllerChange::NodeAlive { node, incarnation, judged },
        })
    }
}

impl Controller {
    /// Breaks an invariant, to test its detection.
    pub(crate) fn leave_a_shard_to(&mut self, group: GroupId) {
        self.state.shards[0].owner = group;
    }
}

/// A node's spec, under an incarnation of its own.
pub(crate) fn spec(node: u64, zone: &str, weight: u32) -> NodeSpec {
    NodeSpec {
        peer: format!("n{node}:7201"),
        http: format!("n{node}:7101"),
        zone: zone.into(),
        weight,
        incarnation: Incarnation(u128::from(node)),
    }
}

/// The same node with another disk.
pub(crate) fn wiped_node_spec(node: u64, disk: u128) -> NodeSpec {
    NodeSpec { incarnation: Incarnation(disk << 64), ..spec(node, "", 1) }
}

/// Members on the first disks of their nodes.
pub(crate) fn report(group: u64, term: u64, index: u64, voters: &[u64], learners: &[u64]) -> MembersReport {
    let nodes = |ids: &[u64]| ids.iter().map(|&id| (NodeId(id), Incarnation(u128::from(id)))).collect();
    let (voters, learners): (BTreeMap<NodeId, Incarnation>, _) = (nodes(voters), nodes(learners));
    let leader = voters.keys().next().copied();
    MembersReport { group: GroupId(group), term, index, voters, learners, leader }
}

pub(crate) fn node(id: u64) -> NodeId {
    NodeId(id)
}

/// Bootstrap is idempotent; a different bootstrap is rejected, as is any command before the first.
#[test]
fn a_cluster_is_born_once() {
    let nodes = (1..=3).map(|id| (node(id), spec(id, "", 1))).collect_map();
    let birth = BootstrapConfig { shards: 16, groups: 2, replicas: 3, nodes };
    let mut unborn = Controller::new();
    let rebalance = ControllerCommand { expect: None, change: ControllerChange::ShardRebalance };
    assert_eq!(unborn.execute(&rebalance), Err(ControllerError::Unborn));
    assert_eq!(unborn.shard_map(None), Err(ControllerError::Unborn));
    assert_eq!(unborn, Controller::new());

    let mut rig = ControllerFixture::from_config(birth.clone());
    rig.apply_change(ControllerChange::ShardRebalance).unwrap();
    rig.apply_change(ControllerChange::Birth(birth.clone())).unwrap();
    assert_eq!(rig.controller.epoch(), Epoch(1));
    let other = BootstrapConfig { shards: 32, ..birth };
    assert_eq!(rig.apply_change(ControllerChange::Birth(other)), Err(ControllerError::Born));
}

/// The initial map has contiguous ranges, as in clusters that predate the controller.
#[test]
fn shards_are_born_in_ranges() {
    for groups in [1, 2, 3, 7, 256] {
        let rig = ControllerFixture::bootstrapped(3, groups);
        let runs = rig.controller.shard_map(None).unwrap().runs;
        assert_eq!(runs.len(), groups as usize);
        for run in runs {
            let group = |shard: u32| GroupId(1 + u64::from(shard) * u64::from(groups) / 256);
            assert_eq!((run.owner, run.target), (group(run.first.0), group(run.first.0)));
            assert_eq!(run.owner, group(run.first.0 + run.count - 1));
        }
    }
}

/// Bootstrap rejects invalid layouts and names the field.
#[test]
fn impossible_births_are_refused() {
    let nodes = (1..=3).map(|id| (node(id), spec(id, "", 1))).collect_map();
    let good = BootstrapConfig { shards: 16, groups: 2, replicas: 3, nodes: nodes.clone() };
    let with = |id: u64, changed: NodeSpec| {
        let mut nodes = nodes.clone();
        nodes.insert(node(id), changed);
        BootstrapConfig { nodes, ..good.clone() }
    };
    let bad = [
        BootstrapConfig { shards: 0, ..good.clone() },
        BootstrapConfig { shards: crate::bounds::SHARDS_MAX + 1, ..good.clone() },
        BootstrapConfig { groups: 0, ..good.clone() },
        BootstrapConfig { groups: 17, ..good.clone() },
        BootstrapConfig { replicas: 0, ..good.clone() },
        BootstrapConfig { replicas: crate::bounds::REPLICAS_MAX + 1, ..good.clone() },
        BootstrapConfig { nodes: BTreeMap::new(), ..good.clone() },
        with(0, spec(9, "", 1)),
        with(4, spec(1, "", 1)),
        with(1, spec(1, "", 0)),
        with(1, spec(1, &"z".repeat(65), 1)),
        with(1, NodeSpec { peer: String::new(), ..spec(1, "", 1) }),
        with(1, NodeSpec { http: "h".repeat(257), ..spec(1, "", 1) }),
    ];
    for birth in bad {
        let mut controller = Controller::new();
        let command = ControllerCommand { expect: None, change: ControllerChange::Birth(birth) };
        let answer = controller.execute(&command);
        assert!(matches!(answer, Err(ControllerError::Invalid { .. })), "{answer:?} to {command:?}");
        assert_eq!(controller, Controller::new());
    }
}

/// A command that names an epoch is refused where the map has changed since, a retry of itself included.
#[test]
fn commands_are_fenced_by_epoch() {
    let mut rig = ControllerFixture::bootstrapped(3, 2);
    let change = ControllerChange::GroupAdd { groups: AddGroupsSpec::Count(1), weight: 1 };
    let add = ControllerCommand { expect: Some(Epoch(1)), change };
    assert_eq!(rig.command(&add).map(|reply| reply.epoch()), Ok(Epoch(2)));
    let mismatch = Err(ControllerError::EpochMismatch { current: Epoch(2) });
    assert_eq!(rig.command(&add), mismatch);
    assert_eq!(rig.controller.plan(&add), Err(ControllerError::EpochMismatch { current: Epoch(2) }));
    let pause = ControllerCommand { expect: Some(Epoch(3)), change: ControllerChange::MovesPause };
    assert_eq!(rig.command(&pause), mismatch);
}

/// Out-of-range settings are rejected; valid ones appear on the map.
#[test]
fn settings_keep_to_their_bounds() {
    let mut rig = ControllerFixture::bootstrapped(3, 2);
    let throttle = |copy_bytes_per_second, moves_max| ControllerChange::MovesThrottle {
        copy_bytes_per_second,
        moves_max,
    };
    let dead_after = |ms| ControllerChange::DeadAfter { ms };
    let throttles = [throttle(None, 0), throttle(Some(0), 1), throttle(None, 257)];
    for bad in throttles.into_iter().chain([0, 1, 4_999].map(dead_after)) {
        assert!(matches!(rig.apply_change(bad.clone()), Err(ControllerError::Invalid { .. })), "{bad:?}");
    }
    rig.apply_change(throttle(Some(9), 7)).unwrap();
    rig.apply_change(dead_after(5_000)).unwrap();
    rig.apply_change(ControllerChange::MovesPause).unwrap();
    let settings = rig.controller.cluster_map().unwrap().settings;
    let set =
        (settings.copy_bytes_per_second, settings.moves_max, settings.dead_after_ms, settings.moves_paused);
    assert_eq!(set, (Some(9), 7, 5_000, true));
    assert_eq!(settings.replicas, 3);
}
