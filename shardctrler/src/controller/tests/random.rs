//! Random command sequences. The fixture checks the invariants after each command.

use super::*;
use proptest::prelude::*;

/// What happens next; numbers are taken modulo what there is.
#[derive(Clone, Debug)]
enum RandomCommand {
    Join { node: u64, disk: u128, zone: u8, weight: u32 },
    Node { node: u64, what: u8 },
    Add { count: u32, weight: u32 },
    AddBack { group: u64 },
    Group { group: u64, what: u8 },
    Move { shard: u32, to: u64 },
    Rebalance,
    Cancel { which: prop::sample::Index },
    Done { which: prop::sample::Index },
    Aborted { which: prop::sample::Index },
    OldDone { which: prop::sample::Index },
    Pause(bool),
    Throttle { moves_max: u32 },
    Step { group: u64 },
    Own,
    Gone,
    Copied,
}

fn event() -> impl Strategy<Value = RandomCommand> {
    use prop::sample::Index;
    prop_oneof![
        3 => (1..8_u64, 0..3_u128, 0..3_u8, 1..4_u32)
            .prop_map(|(node, disk, zone, weight)| RandomCommand::Join { node, disk, zone, weight }),
        6 => (1..8_u64, 0..5_u8).prop_map(|(node, what)| RandomCommand::Node { node, what }),
        2 => (1..3_u32, 1..4_u32).prop_map(|(count, weight)| RandomCommand::Add { count, weight }),
        1 => (1..9_u64).prop_map(|group| RandomCommand::AddBack { group }),
        3 => (0..9_u64, 0..2_u8).prop_map(|(group, what)| RandomCommand::Group { group, what }),
        3 => (0..33_u32, 0..9_u64).prop_map(|(shard, to)| RandomCommand::Move { shard, to }),
        1 => Just(RandomCommand::Rebalance),
        2 => any::<Index>().prop_map(|which| RandomCommand::Cancel { which }),
        10 => any::<Index>().prop_map(|which| RandomCommand::Done { which }),
        3 => any::<Index>().prop_map(|which| RandomCommand::Aborted { which }),
        2 => any::<Index>().prop_map(|which| RandomCommand::OldDone { which }),
        1 => any::<bool>().prop_map(RandomCommand::Pause),
        1 => (1..6_u32).prop_map(|moves_max| RandomCommand::Throttle { moves_max }),
        8 => (0..9_u64).prop_map(|group| RandomCommand::Step { group }),
        1 => Just(RandomCommand::Own),
        2 => Just(RandomCommand::Gone),
        1 => Just(RandomCommand::Copied),
    ]
}

/// A rig with every move that was ever seen, and every owner that was ever announced.
struct ControllerSimulation {
    rig: ControllerFixture,
    seen: Vec<MoveView>,
    owners: Vec<GroupId>,
}

impl ControllerSimulation {
    fn new(nodes: u64, groups: u32) -> Self {
        let nodes = (1..=nodes).map(|node| (NodeId(node), spec(node, "", 1))).collect();
        let rig = ControllerFixture::from_config(BootstrapConfig { shards: 32, groups, replicas: 3, nodes });
        let owners = rig.controller.state.shards.iter().map(|shard| shard.owner).collect();
        Self { rig, seen: Vec::new(), owners }
    }

    fn pick<T: Clone>(all: &[T], which: &prop::sample::Index) -> Option<T> {
        (!all.is_empty()).then(|| which.get(all).clone())
    }

    /// Applies an event. Rejections are fine; only the invariants matter.
    fn apply_event(&mut self, event: &RandomCommand) {
        let moves = self.rig.moves();
        let shards: Vec<ShardId> = (0..33).map(ShardId).collect();
        let change = match event {
            RandomCommand::Join { node, disk, zone, weight } => {
                let zone = ["", "a", "b"][usize::from(*zone)];
                let incarnation = Incarnation(u128::from(*node) | *disk << 64);
                let spec = NodeSpec { incarnation, ..spec(*node, zone, *weight) };
                ControllerChange::NodeJoin { node: NodeId(*node), spec }
            }
            RandomCommand::Node { node, what } => {
                let node = NodeId(*node);
                let known = self.rig.controller.state.nodes.get(&node);
                let incarnation = known.map_or(Incarnation(0), |node| node.spec.incarnation);
                let judged = self.rig.controller.epoch();
                match what {
                    0 => ControllerChange::NodeDrain { node },
                    1 => ControllerChange::NodeUndrain { node },
                    2 => ControllerChange::NodeRemove { node },
                    3 => ControllerChange::NodeDead { node, incarnation, judged },
                    _ => ControllerChange::NodeAlive { node, incarnation, judged },
                }
            }
            RandomCommand::Add { count, weight } => {
                ControllerChange::GroupAdd { groups: AddGroupsSpec::Count(*count), weight: *weight }
            }
            RandomCommand::AddBack { group } => {
                let groups = AddGroupsSpec::Ids([GroupId(*group)].into());
                ControllerChange::GroupAdd { groups, weight: 1 }
            }
            RandomCommand::Group { group, what: 0 } => {
                ControllerChange::GroupRemove { group: GroupId(*group) }
            }
            RandomCommand::Group { group, .. } => {
                ControllerChange::GroupWeight { group: GroupId(*group), weight: 2 }
            }
            RandomCommand::Move { shard, to } => {
                ControllerChange::ShardMove { shard: ShardId(*shard), to: GroupId(*to) }
            }
            RandomCommand::Rebalance => ControllerChange::ShardRebalance,
            RandomCommand::Cancel { which } => {
                let moving = Self::pick(&moves, which).map(|moved| moved.shard);
                ControllerChange::MoveCancel { shard: moving.unwrap_or_else(|| *which.get(&shards)) }
            }
            RandomCommand::Done { which } | RandomCommand::OldDone { which } => {
                let of = if matches!(event, RandomCommand::Done { .. }) { &moves } else { &self.seen };
                let Some(MoveView { shard, from, to, id, .. }) = Self::pick(of, which) else { return };
                ControllerChange::MoveDone { shard, from, to, id }
            }
            RandomCommand::Aborted { which } => {
                let Some(MoveView { shard, id, .. }) = Self::pick(&moves, which) else { return };
                ControllerChange::MoveAborted { shard, id, why: "why not".into() }
            }
            RandomCommand::Pause(true) => ControllerChange::MovesPause,
            RandomCommand::Pause(false) => ControllerChange::MovesResume,
            RandomCommand::Throttle { moves_max } => {
                ControllerChange::MovesThrottle { copy_bytes_per_second: None, moves_max: *moves_max }
            }
            RandomCommand::Step { group } => match self.rig.controller.next_step(GroupId(*group)) {
                Some(step) => {
                    ControllerChange::MembersReport(self.rig.report_after_step(GroupId(*group), step))
                }
                None => return,
            },
            // The leader's first report: the initial nodes, on their initial disks.
            RandomCommand::Own => {
                let birth = self.rig.controller.state.birth.as_ref().expect("every rig is born");
                let voters: Vec<u64> = birth.nodes.keys().map(|node| node.0).collect();
                if self.rig.controller.state.groups.contains_key(&GroupId(0)) {
                    return;
                }
                ControllerChange::MembersReport(report(0, 1, 1, &voters, &[]))
            }
            RandomCommand::Gone => match self.rig.controller.spent_groups().first() {
                Some(&group) => ControllerChange::GroupGone { group },
                None => return,
            },
            RandomCommand::Copied => {
                let bytes = proto::encode(&self.rig.controller);
                let copy: Controller = proto::decode(&bytes).unwrap();
                assert_eq!(copy, self.rig.controller);
                self.rig.controller = copy;
                return;
            }
        };
        self.apply_and_check(change);
    }

    /// An owner changes by the end of a move that the controller knew, and by nothing else; a group gives up
    /// one replica at most on a node that is still fit.
    fn apply_and_check(&mut self, change: ControllerChange) {
        let before = self.rig.controller.state.clone();
        let answer = self.rig.apply_change(change.clone());
        let state = &self.rig.controller.state;
        for (shard, owner) in state.shards.iter().zip(&mut self.owners) {
            if shard.owner != *owner {
                let arrived = shard.arrived.expect("a shard with a new owner has arrived");
                assert!(answer.is_ok() && (arrived.from, arrived.to) == (*owner, shard.owner), "{change:?}");
                let moved =
                    |seen: &MoveView| (seen.from, seen.to, seen.id) == (arrived.from, arrived.to, arrived.id);
                assert!(self.seen.iter().any(moved), "it moved before it arrived");
                *owner = shard.owner;
            }
        }
        for (id, group) in &state.groups {
            let Some(before) = before.groups.get(id) else { continue };
            let lost = before.replicas.iter().filter(|(node, incarnation)| {
                let known = state.nodes.get(node);
                let fit = known
                    .is_some_and(|node| node.accepts_replicas() && node.spec.incarnation == **incarnation);
                fit && !group.replicas.contains_key(node)
            });
            assert!(lost.count() <= 1, "{change:?}");
            assert!(group.replicas.len() >= before.replicas.len(), "{change:?}");
        }
        self.seen.extend(self.rig.moves());
        self.check_controller_group(&before);
    }

    /// The controller's own group never goes away, and nothing of it is a shard's.
    fn check_controller_group(&self, before: &state::ClusterState) {
        let (own, state) = (GroupId(0), &self.rig.controller.state);
        assert!(state.groups.contains_key(&own) >= before.groups.contains_key(&own));
        assert!(state.shards.iter().all(|shard| shard.owner != own && shard.target != own));
        assert!(state.moves.values().all(|moved| moved.from != own && moved.to != own));
        let Some(group) = state.groups.get(&own) else { return };
        assert!(!self.rig.controller.spent_groups().contains(&own) && group.preferred.is_none());
        let wanted = state.settings.replicas as usize;
        assert!(group.replicas.len() <= wanted, "{} replicas of {wanted}", group.replicas.len());
    }
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 100, ..ProptestConfig::default() })]

    /// For any sequence, every shard has one owner, moves obey their limits, epochs only grow and the history is accurate.
    /// Once failures stop, every shard reaches its target.
    #[test]
    fn any_sequence_keeps_the_rules(
        (nodes, groups) in (1..5_u64, 1..5_u32),
        events in prop::collection::vec(event(), 1..120),
    ) {
        let mut world = ControllerSimulation::new(nodes, groups);
        events.iter().for_each(|event| world.apply_event(event));
        world.rig.check_history();
        world.apply_and_check(ControllerChange::MovesResume);
        let mut left = 32 * 8;
        while let Some(MoveView { shard, from, to, id, .. }) = world.rig.moves().first().cloned() {
            world.apply_and_check(ControllerChange::MoveDone { shard, from, to, id });
            left -= 1;
            prop_assert!(left > 0, "moves come to an end");
        }
        prop_assert!(world.rig.controller.state.shards.iter().all(|shard| !shard.needs_move()));
    }
}
