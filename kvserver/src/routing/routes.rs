//! Where requests go: which group serves a shard, which node leads a group, where a node is reached.
//!
//! Owns the hints that this node has learned beyond the controller's map: a shard's former group names its new one before
//! the map does, and a follower names its leader. Hints may be wrong: a machine answers only for the shards that it serves,
//! and redirects other requests.

use super::stalls::StalledForwards;
use common::btree::CollectBTree;
use proto::{ClusterMap, Code, Epoch, Error, GroupId, NodeId, ShardId};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use tokio::sync::{Semaphore, SemaphorePermit, watch};
use tokio::time::Instant;

/// The most requests that wait at this node for shards to arrive; further ones fail at once.
const WAITING_MAX: usize = 4_096;

/// See the [module](self).
pub(crate) struct RoutingTable {
    map: watch::Receiver<Option<Arc<ClusterMap>>>,
    hints: Mutex<RouteHints>,
    /// One permit for each message that may wait for a shard to arrive.
    waiting: Semaphore,
    pub(crate) stalls: StalledForwards,
}

#[derive(Default)]
struct RouteHints {
    /// Each moved shard's destination, as reported by its former group.
    moved: BTreeMap<ShardId, (Epoch, GroupId)>,
    leaders: BTreeMap<GroupId, NodeId>,
    /// The member that last answered a request that any member can; removed when it fails.
    answering: BTreeMap<GroupId, NodeId>,
    /// The last node that was tried as a group's leader and did not confirm it; cleared when another node names
    /// it again.
    suspected: BTreeMap<GroupId, NodeId>,
    /// The leader that the last successful search found, and when that search began.
    successors: BTreeMap<GroupId, (NodeId, Instant)>,
    /// When any leader last confirmed a forwarded request.
    confirmed_at: Option<Instant>,
}

impl RouteHints {
    fn set_leader(&mut self, group: GroupId, leader: NodeId) {
        self.leaders.insert(group, leader);
        if self.suspected.get(&group) == Some(&leader) {
            self.suspected.remove(&group);
        }
    }
}

impl RoutingTable {
    pub(crate) fn new(map: watch::Receiver<Option<Arc<ClusterMap>>>) -> Self {
        Self {
            map,
            hints: Mutex::default(),
            waiting: Semaphore::new(WAITING_MAX),
            stalls: StalledForwards::default(),
        }
    }

    fn lock_hints(&self) -> MutexGuard<'_, RouteHints> {
        self.hints.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// This node's copy of the map.
    ///
    /// # Errors
    /// [`Code::Unavailable`] until this node has a map.
    pub(crate) fn cluster_map(&self) -> Result<Arc<ClusterMap>, Error> {
        let unknown = || {
            let why = "the node has not received the shard map yet: the cluster has not formed, or the node has not reached it";
            Error::new(Code::Unavailable, why)
        };
        self.map.borrow().clone().ok_or_else(unknown)
    }

    /// The epoch of this node's copy of the map.
    pub(crate) fn map_epoch(&self) -> Option<Epoch> {
        self.map.borrow().as_ref().map(|map| map.shard_map.epoch)
    }

    /// The group that serves a shard, as far as this node knows.
    pub(crate) fn group_of_shard(&self, map: &ClusterMap, shard: ShardId) -> Option<GroupId> {
        let mut learnt = self.lock_hints();
        if let Some(&(epoch, to)) = learnt.moved.get(&shard) {
            if is_hint_newer_than_map(map, shard, epoch) {
                return Some(to);
            }
            learnt.moved.remove(&shard);
        }
        map.shard_map.owner_of(shard)
    }

    /// All groups that may serve shards, each with whether the map says so. The others are destinations of current or recent
    /// moves.
    pub(crate) fn possible_serving_groups(&self, map: &ClusterMap) -> BTreeMap<GroupId, bool> {
        let mut learnt = self.lock_hints();
        learnt.moved.retain(|&shard, &mut (epoch, _)| is_hint_newer_than_map(map, shard, epoch));
        let moved = learnt.moved.values().map(|&(_, to)| (to, false));
        let moving = map.moves.iter().map(|moving| (moving.to, false));
        let owners = map.shard_map.runs.iter().map(|run| (run.owner, true));
        moved.chain(moving).chain(owners).collect_map()
    }

    /// Whether any shard may be moving, as far as this node knows.
    pub(crate) fn any_shard_moving(&self, map: &ClusterMap) -> bool {
        !map.moves.is_empty() || !self.lock_hints().moved.is_empty()
    }

    /// A permit to wait for a shard, if one is available.
    pub(crate) fn try_acquire_wait_permit(&self) -> Option<SemaphorePermit<'_>> {
        self.waiting.try_acquire().ok()
    }

    /// Updates the hints from an error of `group`.
    pub(crate) fn learn_from_error(&self, group: GroupId, code: &Code) {
        let mut learnt = self.lock_hints();
        let known = |shard: &ShardId| learnt.moved.get(shard).copied();
        match *code {
            Code::WrongGroup { shard, to: Some(to), epoch }
                if known(&shard).is_none_or(|(known, _)| known <= epoch) =>
            {
                learnt.moved.insert(shard, (epoch, to));
            }
            // The hinted group does not serve the shard, so fall back to the map.
            Code::WrongGroup { shard, to: None, epoch }
                if known(&shard).is_some_and(|(known, at)| at == group && known <= epoch) =>
            {
                learnt.moved.remove(&shard);
            }
            Code::NotLeader { group, leader: Some(leader) } => learnt.set_leader(group, leader),
            Code::NotLeader { group, leader: None } => drop(learnt.leaders.remove(&group)),
            Code::NoLeader => drop(learnt.leaders.remove(&group)),
            _ => {}
        }
    }

    /// The next node to try for a group that this node does not lead, excluding `asked`: the last known leader, then the
    /// member that answered last, then the other members. A suspect node comes last.
    pub(crate) fn next_node_to_try(
        &self,
        map: &ClusterMap,
        group: GroupId,
        tried: &BTreeSet<NodeId>,
    ) -> Option<NodeId> {
        let (known, answering, doubted) = {
            let learnt = self.lock_hints();
            let of_group = |nodes: &BTreeMap<GroupId, NodeId>| nodes.get(&group).copied();
            (of_group(&learnt.leaders), of_group(&learnt.answering), of_group(&learnt.suspected))
        };
        let view = map.groups.iter().find(|view| view.group == group);
        let leader = view.and_then(|view| view.leader);
        let members =
            view.into_iter().flat_map(|view| view.voters.keys().chain(view.replicas.keys())).copied();
        let all = known.into_iter().chain(leader).chain(answering).chain(members);
        let all = all.filter(|node| !tried.contains(node));
        all.clone().find(|node| Some(*node) != doubted).or_else(|| all.clone().next())
    }

    /// The voters of `group` on this node's copy of the map.
    pub(crate) fn voters_of(&self, group: GroupId) -> Vec<NodeId> {
        let map = self.map.borrow();
        let view = map.as_ref().and_then(|map| map.groups.iter().find(|view| view.group == group));
        view.map(|view| view.voters.keys().copied().collect()).unwrap_or_default()
    }

    /// Whether the map wants or knows a replica of `group` on `node`.
    pub(crate) fn is_group_member(map: &ClusterMap, group: GroupId, node: NodeId) -> bool {
        let view = map.groups.iter().find(|view| view.group == group);
        view.is_some_and(|view| {
            [&view.replicas, &view.voters, &view.learners].iter().any(|members| members.contains_key(&node))
        })
    }

    /// Records a reply that only a leader confirmed by a quorum can give.
    pub(crate) fn record_leader(&self, group: GroupId, leader: NodeId) {
        let mut hints = self.lock_hints();
        hints.set_leader(group, leader);
        hints.confirmed_at = Some(Instant::now());
    }

    /// When the last such reply arrived, from any group.
    pub(crate) fn last_confirmed_forward(&self) -> Option<Instant> {
        self.lock_hints().confirmed_at
    }

    /// Records that `successor` has led `group` at some time after `searched_at`, while requests waited for `former`.
    pub(crate) fn record_successor(
        &self,
        group: GroupId,
        former: NodeId,
        successor: NodeId,
        searched_at: Instant,
    ) {
        let mut hints = self.lock_hints();
        hints.leaders.insert(group, successor);
        // A local replica that is out of touch still names it.
        hints.suspected.insert(group, former);
        hints.successors.insert(group, (successor, searched_at));
    }

    /// The node that a search has found to lead `group` after `since`.
    pub(crate) fn successor_since(&self, group: GroupId, since: Instant) -> Option<NodeId> {
        let (successor, searched_at) = *self.lock_hints().successors.get(&group)?;
        (searched_at >= since).then_some(successor)
    }

    /// Records a reply that any member can give.
    pub(crate) fn record_responsive_member(&self, group: GroupId, member: NodeId) {
        self.lock_hints().answering.insert(group, member);
    }

    /// Marks a supposed leader as suspect: it was unreachable or did not confirm its leadership in time. It may be
    /// partitioned and still believe that it leads, so the other members are tried first, whatever the map says, until one
    /// of them names it again.
    pub(crate) fn suspect_leader(&self, group: GroupId, leader: NodeId) {
        let mut learnt = self.lock_hints();
        if learnt.answering.get(&group) == Some(&leader) {
            learnt.answering.remove(&group);
        }
        if learnt.leaders.get(&group).is_none_or(|known| *known == leader) {
            learnt.leaders.remove(&group);
            learnt.suspected.insert(group, leader);
        }
    }

    /// Whether this node tries `node` for a group only after all other members.
    pub(crate) fn is_suspected(&self, group: GroupId, node: NodeId) -> bool {
        self.lock_hints().suspected.get(&group) == Some(&node)
    }

    /// Whether a group's leader is suspect, and no other is known.
    pub(crate) fn is_unresponsive(&self, group: GroupId) -> bool {
        let learnt = self.lock_hints();
        learnt.suspected.contains_key(&group) && !learnt.leaders.contains_key(&group)
    }

    /// A node's peer address.
    pub(crate) fn peer_address(map: &ClusterMap, node: NodeId) -> Option<String> {
        map.nodes.iter().find(|view| view.node == node).map(|view| view.spec.peer.clone())
    }
}

/// Whether the map does not yet show how a shard's move ended, so that its former group's hint is newer.
fn is_hint_newer_than_map(map: &ClusterMap, shard: ShardId, epoch: Epoch) -> bool {
    let in_progress = map.moves.iter().any(|moving| moving.shard == shard && moving.id == epoch);
    in_progress || map.shard_map.epoch < epoch
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::test_map::{SHARD, map};
    use proto::{GroupState, GroupView, Incarnation};

    fn wrong(to: Option<u64>, epoch: u64) -> Code {
        Code::WrongGroup { shard: SHARD, to: to.map(GroupId), epoch: Epoch(epoch) }
    }

    /// A former group's hint holds until the map shows how the move ended.
    #[test]
    fn moves_are_followed_before_the_map_knows() {
        let routes = RoutingTable::new(watch::Sender::new(None).subscribe());
        let group = |map: ClusterMap| routes.group_of_shard(&map, SHARD).map(|group| group.0);
        assert_eq!(group(map(4, 1, None)), Some(1));
        routes.learn_from_error(GroupId(1), &wrong(Some(2), 5));
        assert_eq!(group(map(4, 1, None)), Some(2), "the map is older than the move");
        assert_eq!(group(map(6, 1, Some(5))), Some(2), "the move goes on, the shard is frozen");
        assert_eq!(group(map(7, 1, None)), Some(1), "it was given up");
        routes.learn_from_error(GroupId(1), &wrong(Some(2), 8));
        routes.learn_from_error(GroupId(1), &wrong(Some(3), 7));
        assert_eq!(group(map(8, 1, Some(8))), Some(2), "an older move is no news");
        routes.learn_from_error(GroupId(2), &wrong(None, 8));
        assert_eq!(group(map(8, 1, Some(8))), Some(1), "it is not there yet");
    }

    /// Every group that may serve a shard is listed, but not the destination of a past move: that group may have ended, and
    /// no node would answer for it.
    #[test]
    fn groups_of_past_moves_are_not_asked() {
        let routes = RoutingTable::new(watch::Sender::new(None).subscribe());
        let groups = |map: ClusterMap| routes.possible_serving_groups(&map);
        assert_eq!(groups(map(4, 1, None)), [(GroupId(1), true)].into());
        assert_eq!(groups(map(4, 1, Some(4))), [(GroupId(1), true), (GroupId(2), false)].into());
        routes.learn_from_error(GroupId(1), &wrong(Some(3), 5));
        assert_eq!(groups(map(4, 1, None)), [(GroupId(1), true), (GroupId(3), false)].into());
        assert_eq!(groups(map(6, 1, None)), [(GroupId(1), true)].into());
        assert_eq!(groups(map(4, 1, None)), [(GroupId(1), true)].into(), "it was forgotten");
    }

    /// The supposed leader comes first, then the members, each of them once.
    #[test]
    fn leaders_are_learnt() {
        let routes = RoutingTable::new(watch::Sender::new(None).subscribe());
        let (mut map, group) = (map(1, 1, None), GroupId(1));
        let ask = |map: &ClusterMap, tried: &[u64]| {
            let tried = tried.iter().map(|&node| NodeId(node)).collect();
            routes.next_node_to_try(map, group, &tried).map(|node| node.0)
        };
        assert_eq!(ask(&map, &[]), None);
        let members = |nodes: &[u64]| nodes.iter().map(|&node| (NodeId(node), Incarnation(1))).collect();
        map.groups.push(GroupView {
            group,
            state: GroupState::Serving,
            weight: 1,
            first: members(&[1, 2]),
            replicas: members(&[2, 4]),
            voters: members(&[1, 2]),
            learners: members(&[]),
            leader: Some(NodeId(2)),
            preferred: None,
        });
        assert_eq!((ask(&map, &[]), ask(&map, &[2]), ask(&map, &[1, 2])), (Some(2), Some(1), Some(4)));
        assert_eq!(ask(&map, &[1, 2, 4]), None);
        routes.learn_from_error(group, &Code::NotLeader { group, leader: Some(NodeId(3)) });
        assert_eq!((ask(&map, &[]), ask(&map, &[3])), (Some(3), Some(2)));
        routes.learn_from_error(group, &Code::NoLeader);
        assert_eq!(ask(&map, &[]), Some(2), "it does not know");
        routes.record_leader(group, NodeId(3));
        assert_eq!(ask(&map, &[]), Some(3));
        routes.suspect_leader(group, NodeId(3));
        assert_eq!(ask(&map, &[]), Some(2));
        assert!(
            RoutingTable::is_group_member(&map, group, NodeId(4))
                && !RoutingTable::is_group_member(&map, group, NodeId(3))
        );
        assert!(routes.cluster_map().is_err());
    }

    /// The order in which the router tries a group's three members, when the map names the first as leader.
    fn order(routes: &RoutingTable, group: GroupId) -> Vec<u64> {
        let mut map = map(1, 1, None);
        let members: BTreeMap<_, _> = [1, 2, 3].map(|node| (NodeId(node), Incarnation(1))).into();
        map.groups.push(GroupView {
            group,
            state: GroupState::Serving,
            weight: 1,
            first: members.clone(),
            replicas: members.clone(),
            voters: members,
            learners: BTreeMap::new(),
            leader: Some(NodeId(1)),
            preferred: None,
        });
        let mut tried = BTreeSet::new();
        std::iter::from_fn(|| {
            let next = routes.next_node_to_try(&map, group, &tried)?;
            tried.insert(next).then_some(next.0)
        })
        .collect()
    }

    /// A node that did not confirm that it leads comes after all others, also where the map names it, until
    /// another node names it or it answers.
    #[test]
    fn suspected_leaders_are_tried_last() {
        let (routes, group) = (RoutingTable::new(watch::Sender::new(None).subscribe()), GroupId(1));
        let order = || order(&routes, group);
        assert_eq!(order(), [1, 2, 3]);
        routes.record_leader(group, NodeId(1));
        routes.suspect_leader(group, NodeId(1));
        assert_eq!(order(), [2, 3, 1]);
        assert!(routes.is_suspected(group, NodeId(1)) && !routes.is_suspected(GroupId(2), NodeId(1)));
        routes.learn_from_error(group, &Code::NotLeader { group, leader: Some(NodeId(3)) });
        assert_eq!(order(), [3, 2, 1]);
        routes.suspect_leader(group, NodeId(1));
        assert_eq!(order(), [3, 2, 1], "a leader named since is not forgotten");
        routes.learn_from_error(group, &Code::NotLeader { group, leader: Some(NodeId(1)) });
        assert_eq!(order(), [1, 2, 3]);
    }

    /// The member that answered last comes before any number of unresponsive ones, until it fails too.
    #[test]
    fn the_last_responsive_member_is_preferred() {
        let (routes, group) = (RoutingTable::new(watch::Sender::new(None).subscribe()), GroupId(1));
        let order = || order(&routes, group);
        routes.suspect_leader(group, NodeId(1));
        routes.suspect_leader(group, NodeId(2));
        routes.record_responsive_member(group, NodeId(3));
        assert_eq!(order(), [1, 3, 2], "the map's leader has another chance");
        routes.suspect_leader(group, NodeId(1));
        assert_eq!(order(), [3, 2, 1]);
        routes.suspect_leader(group, NodeId(3));
        assert_eq!(order(), [1, 2, 3]);
        routes.record_responsive_member(group, NodeId(3));
        routes.record_leader(group, NodeId(2));
        assert_eq!(order(), [2, 1, 3], "a leader comes first");
    }

    /// The number of waiting requests is bounded.
    #[test]
    fn waiting_requests_are_bounded() {
        let routes = RoutingTable::new(watch::Sender::new(None).subscribe());
        let mut places: Vec<_> =
            (0..WAITING_MAX).map(|_| routes.try_acquire_wait_permit().unwrap()).collect();
        assert!(routes.try_acquire_wait_permit().is_none());
        places.pop();
        assert!(routes.try_acquire_wait_permit().is_some());
    }
}
