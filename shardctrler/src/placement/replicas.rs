//! Assigns replicas to nodes.
//!
//! Each group's replicas are on distinct eligible nodes, spread over as many zones as possible, and nodes hold replicas in
//! proportion to their weights. A replica on an ineligible node is removed only with a replacement, so a group never shrinks. A
//! group moves at most one replica from an eligible node, so a change never costs it its quorum.

use common::btree::CollectBTree;
use common::sort::SortIndirect;
use proto::{GroupId, NodeId};
use std::cmp::{Ordering, Reverse};
use std::collections::{BTreeMap, BTreeSet};

/// A node as input to replica placement.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct PlacementNode<'a> {
    /// Its failure domain.
    pub zone: &'a str,
    /// Its relative capacity; at least 1.
    pub weight: u32,
    /// Whether it may be given replicas.
    pub fit: bool,
}

/// Replicas per weight, as a fraction; compares by value.
#[derive(Clone, Copy, Debug)]
struct WeightedReplicaLoad {
    replicas: u64,
    weight: u32,
}

impl Ord for WeightedReplicaLoad {
    fn cmp(&self, other: &Self) -> Ordering {
        let (left, right) = (
            u128::from(self.replicas) * u128::from(other.weight),
            u128::from(other.replicas) * u128::from(self.weight),
        );
        left.cmp(&right)
    }
}

impl PartialOrd for WeightedReplicaLoad {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl PartialEq for WeightedReplicaLoad {
    fn eq(&self, other: &Self) -> bool {
        self.cmp(other) == Ordering::Equal
    }
}

impl Eq for WeightedReplicaLoad {}

/// Chooses `wanted` nodes for each group's replicas, or fewer if nodes are lacking, starting from the current placement.
pub fn place_group_replicas(
    sites: &BTreeMap<NodeId, PlacementNode<'_>>,
    groups: &BTreeMap<GroupId, BTreeSet<NodeId>>,
    wanted: usize,
) -> BTreeMap<GroupId, BTreeSet<NodeId>> {
    let mut placed = groups.clone();
    let mut loads: BTreeMap<NodeId, u64> = sites.keys().map(|&node| (node, 0)).collect_map();
    for node in groups.values().flatten() {
        *loads.entry(*node).or_default() += 1;
    }
    let mut plan = ReplicaPlacementPlanner { sites, loads };
    for replicas in placed.values_mut() {
        plan.repair_group(replicas, wanted);
    }
    let mut untouched: BTreeSet<GroupId> =
        groups.keys().copied().filter(|id| placed.get(id) == groups.get(id)).collect_set();
    while let Some(CandidateReplicaMove { group, from, to, .. }) = plan.best_relocation(&placed, &untouched) {
        untouched.remove(&group);
        placed.entry(group).and_modify(|replicas| plan.relocate_replica(replicas, Some(from), to));
    }
    placed
}

/// A candidate replica move. The smallest is best: first by zone spread, then from the most loaded node to the least loaded.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct CandidateReplicaMove {
    /// The replicas in the destination's zone, minus those in the source's.
    crowding: i64,
    left: Reverse<WeightedReplicaLoad>,
    joined: WeightedReplicaLoad,
    group: GroupId,
    from: NodeId,
    to: NodeId,
}

impl CandidateReplicaMove {
    fn is_improvement(&self) -> bool {
        self.crowding < 0 || self.crowding == 0 && self.joined < self.left.0
    }
}

/// The nodes, and how many replicas each has so far.
struct ReplicaPlacementPlanner<'a> {
    sites: &'a BTreeMap<NodeId, PlacementNode<'a>>,
    loads: BTreeMap<NodeId, u64>,
}

impl ReplicaPlacementPlanner<'_> {
    /// Adds missing replicas, then replaces those on ineligible nodes: a node that lost its disk may regain its own replica, and
    /// must not count as the replacement for another.
    fn repair_group(&mut self, replicas: &mut BTreeSet<NodeId>, wanted: usize) {
        let unfit: Vec<NodeId> = replicas.iter().filter(|node| !self.is_eligible(node)).copied().collect();
        let missing = wanted.saturating_sub(replicas.len());
        for lost in std::iter::repeat_n(None, missing).chain(unfit.into_iter().map(Some)) {
            let Some(node) = self.best_node_to_add(replicas) else { return };
            self.relocate_replica(replicas, lost, node);
        }
    }

    /// The best move that improves the placement of one of `groups`.
    fn best_relocation(
        &self,
        placed: &BTreeMap<GroupId, BTreeSet<NodeId>>,
        groups: &BTreeSet<GroupId>,
    ) -> Option<CandidateReplicaMove> {
        let zones = self.ranked_nodes_by_zone();
        let exchanges = groups.iter().filter_map(|group| {
            let replicas =
                placed.get(group).filter(|replicas| replicas.iter().all(|node| self.is_eligible(node)))?;
            let free = |ranked: &Vec<NodeId>| ranked.iter().copied().find(|node| !replicas.contains(node));
            let additions: Vec<NodeId> = zones.iter().filter_map(free).collect();
            let pairs = replicas.iter().flat_map(|&from| additions.iter().map(move |&to| (from, to)));
            let exchange = |(from, to)| {
                let crowd =
                    |node| self.replicas_in_zone(replicas.iter().filter(|other| **other != from), node);
                let (left, joined) =
                    (Reverse(self.projected_node_load(from, 0)), self.projected_node_load(to, 1));
                CandidateReplicaMove {
                    crowding: crowd(to) - crowd(from),
                    left,
                    joined,
                    group: *group,
                    from,
                    to,
                }
            };
            pairs.map(exchange).filter(CandidateReplicaMove::is_improvement).min()
        });
        exchanges.min()
    }

    /// The eligible nodes of each zone, the least loaded first.
    fn ranked_nodes_by_zone(&self) -> Vec<Vec<NodeId>> {
        let mut zones: BTreeMap<&str, Vec<NodeId>> = BTreeMap::new();
        for (&node, site) in self.sites.iter().filter(|(_, site)| site.fit) {
            zones.entry(site.zone).or_default().push(node);
        }
        zones
            .values_mut()
            .for_each(|nodes| nodes.sort_indirect_by_key(|&node| (self.projected_node_load(node, 1), node)));
        zones.into_values().collect()
    }

    fn is_eligible(&self, node: &NodeId) -> bool {
        self.sites.get(node).is_some_and(|site| site.fit)
    }

    /// The best node for another replica of a group: in the zone with the fewest of its eligible replicas, then the least loaded.
    fn best_node_to_add(&self, replicas: &BTreeSet<NodeId>) -> Option<NodeId> {
        let free = self.sites.iter().filter(|(node, site)| site.fit && !replicas.contains(node));
        let crowd =
            |node| self.replicas_in_zone(replicas.iter().filter(|other| self.is_eligible(other)), node);
        free.map(|(&node, _)| node).min_by_key(|&node| (crowd(node), self.projected_node_load(node, 1), node))
    }

    /// How many of `replicas` share their zone with `node`.
    fn replicas_in_zone<'r>(&self, replicas: impl Iterator<Item = &'r NodeId>, node: NodeId) -> i64 {
        let zone = |node: &NodeId| self.sites.get(node).map(|site| site.zone);
        replicas.filter(|other| zone(other) == zone(&node)).count() as i64
    }

    /// The load that `node` would have with this many more replicas.
    fn projected_node_load(&self, node: NodeId, more: u64) -> WeightedReplicaLoad {
        let replicas = self.loads.get(&node).copied().unwrap_or(0) + more;
        WeightedReplicaLoad { replicas, weight: self.sites.get(&node).map_or(1, |site| site.weight) }
    }

    fn relocate_replica(&mut self, replicas: &mut BTreeSet<NodeId>, lost: Option<NodeId>, gained: NodeId) {
        if let Some(lost) = lost {
            replicas.remove(&lost);
            self.loads.entry(lost).and_modify(|load| *load -= 1);
        }
        replicas.insert(gained);
        *self.loads.entry(gained).or_default() += 1;
    }
}
