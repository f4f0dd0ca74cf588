//! Chooses the lane of a unit, so that units share a transaction only with others that need the same groups or keys.
//!
//! There is a lane for each set of groups, and it runs while it has work. Scripts have lanes of their own, because they may
//! use keys that they do not name. Two lanes that change one key would conflict, so a unit of several groups, or a script,
//! *claims* its keys until it is answered: other units with one of these keys follow it into its lane.

use crate::read_cache::StoreKey;
use crate::unit::{AtomicCommandBatch, AtomicWriteRequest};
use client::ClusterTopology;
use common::btree::CollectBTree;
use parking_lot::Mutex;
use proto::GroupId;
use std::collections::btree_map::Entry;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use tokio::sync::mpsc;

/// The capacity of a lane's queue; further writers wait to enter it.
const QUEUED_UNITS_MAX: usize = 4_096;

/// The most keys that one unit claims, or looks up among the claims.
const CLAIMED_HEADS_MAX: usize = 1_024;

/// Identifies a lane. In a cluster of one group, all units share the default.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct LaneId {
    groups: Arc<[GroupId]>,
    has_scripts: bool,
}

/// A lane that has to be started, with its queue.
pub(crate) type NewLane = (LaneId, mpsc::Receiver<AtomicWriteRequest>);

/// See the [module](self).
#[derive(Debug)]
pub(crate) struct LaneRouter {
    queues: Mutex<BTreeMap<LaneId, mpsc::Sender<AtomicWriteRequest>>>,
    /// The lane of each claimed head, and how many units claim it.
    claims: Mutex<BTreeMap<StoreKey, (LaneId, usize)>>,
    /// Each new lane has a waiting caller, which bounds this.
    new_lanes: mpsc::UnboundedSender<NewLane>,
}

/// A unit's lane. Dropping it releases the unit's claims.
pub(crate) struct Route<'a> {
    router: &'a LaneRouter,
    lane: LaneId,
    claimed: Vec<StoreKey>,
}

impl LaneId {
    /// The group to which the lane's transactions are confined, if any.
    pub(crate) fn only_group(&self) -> Option<GroupId> {
        match (&*self.groups, self.has_scripts) {
            ([group], false) => Some(*group),
            _ => None,
        }
    }
}

impl LaneRouter {
    pub(crate) fn new(new_lanes: mpsc::UnboundedSender<NewLane>) -> Self {
        Self { queues: Mutex::default(), claims: Mutex::default(), new_lanes }
    }

    pub(crate) fn route(&self, cluster: &ClusterTopology, unit: &mut AtomicCommandBatch) -> Route<'_> {
        if cluster.groups.len() <= 1 {
            return Route { router: self, lane: LaneId::default(), claimed: Vec::new() };
        }
        unit.add_named_keys_to_footprint();
        let groups: BTreeSet<GroupId> = unit.footprint.groups(cluster).collect_set();
        let own = LaneId { groups: groups.into_iter().collect(), has_scripts: unit.has_script() };
        let heads = unit.footprint.heads.iter().take(CLAIMED_HEADS_MAX);
        let claimed: Vec<StoreKey> = heads.clone().filter(|_| own.only_group().is_none()).cloned().collect();
        let mut claims = self.claims.lock();
        let lane = heads.filter_map(|head| claims.get(head)).next().map_or(own, |(lane, _)| lane.clone());
        for head in &claimed {
            claims.entry(head.clone()).or_insert_with(|| (lane.clone(), 0)).1 += 1;
        }
        Route { router: self, lane, claimed }
    }

    /// Forgets a lane that has ended, unless a new one has taken its place.
    pub(crate) fn remove_if_closed(&self, lane: &LaneId) {
        let mut queues = self.queues.lock();
        if queues.get(lane).is_some_and(mpsc::Sender::is_closed) {
            queues.remove(lane);
        }
    }

    /// The queue of a lane, which is started if need be; `None` if the service has stopped.
    fn open_queue(&self, lane: &LaneId) -> Option<mpsc::Sender<AtomicWriteRequest>> {
        let mut queues = self.queues.lock();
        if let Some(queue) = queues.get(lane).filter(|queue| !queue.is_closed()) {
            return Some(queue.clone());
        }
        let (queue, waiting) = mpsc::channel(QUEUED_UNITS_MAX);
        self.new_lanes.send((lane.clone(), waiting)).ok()?;
        queues.insert(lane.clone(), queue.clone());
        Some(queue)
    }
}

impl Route<'_> {
    /// Whether the lane's transactions need only one group.
    pub(crate) fn is_confined(&self) -> bool {
        self.lane.groups.len() <= 1 && !self.lane.has_scripts
    }

    /// Queues the unit. One that meets a lane as it closes is returned to its caller, like those in the lane's queue.
    pub(crate) async fn enqueue(&self, unit: AtomicWriteRequest) {
        if let Some(queue) = self.router.open_queue(&self.lane)
            && let Err(refused) = queue.send(unit).await
        {
            refused.0.return_to_caller(None);
        }
    }
}

impl Drop for Route<'_> {
    fn drop(&mut self) {
        if self.claimed.is_empty() {
            return;
        }
        let mut claims = self.router.claims.lock();
        for head in self.claimed.drain(..) {
            if let Entry::Occupied(mut claim) = claims.entry(head) {
                claim.get_mut().1 -= 1;
                if claim.get().1 == 0 {
                    claim.remove();
                }
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::command_table::find_command;
    use crate::footprint::group_of_key;
    use crate::unit::ValidatedCommand;
    use bytes::Bytes;
    use proto::request::TopologyGroup;

    /// Units of different groups never share a lane, unless they share a key with a unit of several groups that is in flight.
    #[test]
    fn lanes_follow_groups_and_claims() {
        let cluster = ClusterTopology {
            name: String::new(),
            epoch: 1,
            shards: 2,
            limits: proto::Limits::default(),
            nodes: Vec::new(),
            groups: [1, 2].map(|id| TopologyGroup::new(id, None, 0, &[])).into(),
            shard_groups: vec![GroupId(1), GroupId(2)],
        };
        let key_in = |group| {
            (0..99)
                .map(|n| n.to_string())
                .find(|key| group_of_key(&cluster, key.as_bytes()) == GroupId(group))
        };
        let (a, b) = (key_in(1).unwrap(), key_in(2).unwrap());
        let router = LaneRouter::new(mpsc::unbounded_channel().0);
        let route = |line: String| {
            let words: Vec<Bytes> = line.split(' ').map(|word| word.to_owned().into()).collect();
            let command = ValidatedCommand {
                db: 0,
                spec: find_command(&words[0]).unwrap(),
                words,
                channels: Default::default(),
                layout: Default::default(),
            };
            router.route(&cluster, &mut AtomicCommandBatch::new(vec![command], Vec::new()))
        };
        let group_of = |line| route(line).lane.only_group().map(|group| group.0);
        assert_eq!((group_of(format!("incr {a}")), group_of(format!("incr {b}"))), (Some(1), Some(2)));
        assert_eq!(group_of(format!("eval script 1 {a}")), None);
        let across = route(format!("rename {a} {b}"));
        assert_eq!(route(format!("incr {a}")).lane, across.lane);
        assert_eq!(group_of(format!("incr {{{a}}}other")), Some(1));
        drop(across);
        assert_eq!(group_of(format!("incr {a}")), Some(1));
        assert!(router.claims.lock().is_empty());
    }
}
