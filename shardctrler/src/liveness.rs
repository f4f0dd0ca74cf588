//! The failure detector of the controller's leader, as pure logic.
//!
//! Tracks each node's last heartbeat since this node became leader, per incarnation, so another process with the same node
//! id does not count. Must never count time under an earlier leader, before a node was on the map, or while this node was
//! stalled: after an election or a join, a node gets the full timeout.

use crate::api::NodeHeartbeat;
use proto::{ClusterMap, ControllerChange, GroupId, GroupState, GroupView, Incarnation, NodeId, NodeState};
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;
use tokio::time::Instant;

/// See the [module](self).
#[derive(Debug)]
pub(crate) struct NodeFailureDetector {
    /// When this node became leader; cleared by the first check.
    since: Option<Instant>,
    /// The time of the last check, or of becoming leader.
    judged: Instant,
    known: BTreeMap<(NodeId, Incarnation), LastHeartbeat>,
}

/// The last heartbeat of one node incarnation.
#[derive(Debug)]
struct LastHeartbeat {
    /// When the last heartbeat arrived or, before the first, when tracking began.
    at: Instant,
    heartbeat: Option<NodeHeartbeat>,
}

impl NodeFailureDetector {
    /// A detector that has received no heartbeats.
    pub(crate) fn new(now: Instant) -> Self {
        Self { since: Some(now), judged: now, known: BTreeMap::new() }
    }

    /// Records a node's heartbeat.
    pub(crate) fn record_heartbeat(&mut self, now: Instant, sign: NodeHeartbeat) {
        self.known.insert((sign.node, sign.incarnation), LastHeartbeat { at: now, heartbeat: Some(sign) });
    }

    /// The time since a node's last heartbeat; `None` if there was none.
    pub(crate) fn time_since_heartbeat(
        &self,
        now: Instant,
        node: NodeId,
        disk: Incarnation,
    ) -> Option<Duration> {
        let known = self.known.get(&(node, disk)).filter(|known| known.heartbeat.is_some())?;
        Some(now.saturating_duration_since(known.at))
    }

    /// The changes that the leader must submit, given its map. Call it several times per failure timeout. A long gap between
    /// calls means that this node was stalled (stopped, swapped out, starved) and heartbeats may be queued, so that time
    /// counts against no node.
    pub(crate) fn changes_to_submit(&mut self, now: Instant, map: &ClusterMap) -> Vec<ControllerChange> {
        let dead_after = Duration::from_millis(map.settings.dead_after_ms);
        if now.saturating_duration_since(self.judged) >= dead_after / 2 {
            *self = Self::new(now);
        }
        self.judged = now;
        let is_on_map = |&(node, disk): &(NodeId, Incarnation)| {
            map.nodes.iter().any(|view| view.node == node && view.spec.incarnation == disk)
        };
        self.known.retain(|known, _| is_on_map(known));
        let since = self.since.take().unwrap_or(now);
        let judged = map.shard_map.epoch;
        let mut changes = Vec::new();
        for view in &map.nodes {
            let (node, incarnation) = (view.node, view.spec.incarnation);
            let known =
                self.known.entry((node, incarnation)).or_insert(LastHeartbeat { at: since, heartbeat: None });
            let silent = now.saturating_duration_since(known.at) >= dead_after;
            match view.state {
                NodeState::Up | NodeState::Draining if silent => {
                    changes.push(ControllerChange::NodeDead { node, incarnation, judged });
                }
                NodeState::Dead if known.heartbeat.is_some() && !silent => {
                    changes.push(ControllerChange::NodeAlive { node, incarnation, judged });
                }
                _ => {}
            }
        }
        changes.extend(
            self.deletable_groups(map).into_iter().map(|group| ControllerChange::GroupGone { group }),
        );
        changes
    }

    /// The drained groups of which no live node reports a replica.
    fn deletable_groups(&self, map: &ClusterMap) -> Vec<GroupId> {
        let living = map.nodes.iter().filter(|view| view.state != NodeState::Dead);
        let mut held: BTreeSet<GroupId> = BTreeSet::new();
        for view in living {
            match self
                .known
                .get(&(view.node, view.spec.incarnation))
                .and_then(|known| known.heartbeat.as_ref())
            {
                Some(sign) => held.extend(&sign.groups),
                None => return Vec::new(),
            }
        }
        drained_groups(map).filter(|group| !held.contains(group)).collect()
    }
}

/// The groups that are leaving, own no shard and take part in no move: their replicas can be dropped, then they are
/// [deleted](ControllerChange::GroupGone). A drained group stays drained.
pub fn drained_groups(map: &ClusterMap) -> impl Iterator<Item = GroupId> + '_ {
    let is_spent = |view: &&GroupView| {
        let shards = map.shard_map.runs.iter().map(|run| (run.owner, run.target));
        let moves = map.moves.iter().map(|moving| (moving.from, moving.to));
        is_drained_group(view.group, Some(view.state), shards, moves)
    };
    map.groups.iter().filter(is_spent).map(|view| view.group)
}

/// Whether a group in this state is drained, given each shard's owner and target, and each move's source and destination.
pub(crate) fn is_drained_group(
    group: GroupId,
    state: Option<GroupState>,
    mut shards: impl Iterator<Item = (GroupId, GroupId)>,
    mut moves: impl Iterator<Item = (GroupId, GroupId)>,
) -> bool {
    let is_apart = |(one, other): (GroupId, GroupId)| one != group && other != group;
    state == Some(GroupState::Leaving) && shards.all(is_apart) && moves.all(is_apart)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Controller;
    use proto::{AddGroupsSpec, BootstrapConfig, ControllerCommand, Epoch, Incarnation, NodeSpec};
    use std::ops::RangeInclusive;

    fn execute_change(controller: &mut Controller, change: ControllerChange) {
        controller.execute(&ControllerCommand { expect: None, change }).unwrap();
    }

    fn controller() -> Controller {
        let mut controller = Controller::new();
        let node = |id: u64| {
            let (peer, http) = (format!("n{id}:1"), format!("n{id}:2"));
            let incarnation = Incarnation(id.into());
            (NodeId(id), NodeSpec { peer, http, zone: String::new(), weight: 1, incarnation })
        };
        let nodes = (1..=3).map(node).collect();
        execute_change(
            &mut controller,
            ControllerChange::Birth(BootstrapConfig { shards: 8, groups: 2, replicas: 3, nodes }),
        );
        execute_change(&mut controller, ControllerChange::DeadAfter { ms: 10_000 });
        controller
    }

    /// Runs the detector each second from `begin` to `end`, and expects no change.
    fn assert_no_changes(
        liveness: &mut NodeFailureDetector,
        begin: Instant,
        seconds: RangeInclusive<u64>,
        map: &ClusterMap,
    ) {
        for second in seconds {
            assert_eq!(
                liveness.changes_to_submit(begin + Duration::from_secs(second), map),
                [],
                "at {second}"
            );
        }
    }

    fn heartbeat_from(node: u64, disk: u128, groups: &[u64]) -> NodeHeartbeat {
        let groups = groups.iter().copied().map(GroupId).collect();
        NodeHeartbeat { node: NodeId(node), incarnation: Incarnation(disk), groups }
    }

    /// A node is marked dead after the timeout and alive on its next heartbeat. Time before this leader does not count, nor
    /// do heartbeats from another disk.
    #[test]
    fn silence_is_judged() {
        let mut controller = controller();
        let start = Instant::now();
        let at = |seconds: u64| start + Duration::from_secs(seconds);
        let mut liveness = NodeFailureDetector::new(start);
        let map = controller.cluster_map().unwrap();
        assert_no_changes(&mut liveness, start, 1..=9, &map);
        for node in [1, 2] {
            liveness.record_heartbeat(at(9), heartbeat_from(node, node.into(), &[]));
        }
        liveness.record_heartbeat(at(9), heartbeat_from(3, 99, &[]));
        let judged = map.shard_map.epoch;
        let (node, incarnation) = (NodeId(3), Incarnation(3));
        let dead = ControllerChange::NodeDead { node, incarnation, judged };
        assert_eq!(liveness.changes_to_submit(at(10), &map), std::slice::from_ref(&dead));
        execute_change(&mut controller, dead);
        let map = controller.cluster_map().unwrap();
        assert_eq!(liveness.changes_to_submit(at(11), &map), []);
        liveness.record_heartbeat(at(12), heartbeat_from(3, 3, &[]));
        let judged = map.shard_map.epoch;
        assert_eq!(
            liveness.changes_to_submit(at(12), &map),
            [ControllerChange::NodeAlive { node, incarnation, judged }]
        );
    }

    /// A joining node gets the full timeout, and heartbeats from another disk under its id neither kill it nor keep it
    /// alive.
    #[test]
    fn heartbeats_are_per_incarnation() {
        let mut controller = controller();
        let begin = Instant::now();
        let at = |seconds| begin + Duration::from_secs(seconds);
        let mut liveness = NodeFailureDetector::new(begin);
        let hear_all = |liveness: &mut NodeFailureDetector, seconds| {
            (1..=3).for_each(|node| {
                liveness.record_heartbeat(at(seconds), heartbeat_from(node, node.into(), &[]))
            });
        };
        let map = controller.cluster_map().unwrap();
        for second in 1..=100 {
            hear_all(&mut liveness, second);
            assert_eq!(liveness.changes_to_submit(at(second), &map), []);
        }
        let (peer, http) = ("n4:1".to_owned(), "n4:2".to_owned());
        let spec = NodeSpec { peer, http, zone: String::new(), weight: 1, incarnation: Incarnation(4) };
        execute_change(&mut controller, ControllerChange::NodeJoin { node: NodeId(4), spec });
        let map = controller.cluster_map().unwrap();
        assert_no_changes(&mut liveness, begin, 101..=105, &map);
        hear_all(&mut liveness, 105);
        liveness.record_heartbeat(at(105), heartbeat_from(4, 4, &[]));
        liveness.record_heartbeat(at(106), heartbeat_from(4, 99, &[]));
        assert_eq!(
            liveness.time_since_heartbeat(at(107), NodeId(4), Incarnation(4)),
            Some(Duration::from_secs(2))
        );
        assert_eq!(liveness.time_since_heartbeat(at(107), NodeId(5), Incarnation(5)), None);
        assert_eq!(
            liveness.changes_to_submit(at(107), &map),
            [],
            "a stranger that speaks in its name is not its death"
        );
        assert_no_changes(&mut liveness, begin, 108..=114, &map);
        hear_all(&mut liveness, 114);
        liveness.record_heartbeat(at(114), heartbeat_from(4, 99, &[]));
        let (node, incarnation, judged) = (NodeId(4), Incarnation(4), map.shard_map.epoch);
        assert_eq!(
            liveness.changes_to_submit(at(115), &map),
            [ControllerChange::NodeDead { node, incarnation, judged }],
            "nor its life"
        );
    }

    /// A leader that stalls for much of the timeout marks no node dead for that time. A node that stays silent afterwards is
    /// eventually marked dead.
    #[test]
    fn a_stalled_leader_marks_no_node_dead() {
        let map = controller().cluster_map().unwrap();
        let begin = Instant::now();
        let at = |seconds| begin + Duration::from_secs(seconds);
        let mut liveness = NodeFailureDetector::new(begin);
        for node in 1..=3 {
            liveness.record_heartbeat(at(0), heartbeat_from(node, node.into(), &[]));
        }
        assert_no_changes(&mut liveness, begin, 1..=2, &map);
        for woken in [14, 26, 31] {
            assert_eq!(liveness.changes_to_submit(at(woken), &map), [], "it wakes at {woken}");
        }
        assert_no_changes(&mut liveness, begin, 32..=40, &map);
        assert_eq!(liveness.changes_to_submit(at(41), &map).len(), 3);
    }

    /// A group is deleted once it is drained and every live node has reported that it holds no replica of it.
    #[test]
    fn groups_are_gone_when_nobody_holds_them() {
        let mut controller = controller();
        execute_change(
            &mut controller,
            ControllerChange::GroupAdd { groups: AddGroupsSpec::Count(1), weight: 1 },
        );
        execute_change(&mut controller, ControllerChange::GroupRemove { group: GroupId(3) });
        while let Some(moving) = controller.cluster_map().unwrap().moves.first().cloned() {
            let proto::MoveView { shard, from, to, id, .. } = moving;
            execute_change(&mut controller, ControllerChange::MoveDone { shard, from, to, id });
        }
        let map = controller.cluster_map().unwrap();
        assert_eq!(drained_groups(&map).collect::<Vec<_>>(), [GroupId(3)]);
        let now = Instant::now();
        let mut liveness = NodeFailureDetector::new(now);
        for (node, groups) in [(1, &[1, 2][..]), (2, &[1, 2, 3]), (3, &[])] {
            assert_eq!(liveness.changes_to_submit(now, &map), []);
            liveness.record_heartbeat(now, heartbeat_from(node, node.into(), groups));
        }
        assert_eq!(liveness.changes_to_submit(now, &map), []);
        liveness.record_heartbeat(now, heartbeat_from(2, 2, &[1, 2]));
        assert_eq!(
            liveness.changes_to_submit(now, &map),
            [ControllerChange::GroupGone { group: GroupId(3) }]
        );
        assert!(map.shard_map.epoch > Epoch(2));
    }
}
