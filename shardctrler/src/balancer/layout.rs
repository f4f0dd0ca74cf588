//! A model of the bytes and requests on each node, on which the balancer tries its steps.

use super::shares::{data_groups, shares_by_zone};
use crate::load::{ClusterLoad, ShardLoad};
use common::btree::CollectBTree;
use proto::{ClusterMap, GroupId, GroupView, NodeId, NodeView, ShardId};
use std::collections::{BTreeMap, BTreeSet};

/// The assumed cost of a write at a follower, if an operation costs the leader 1.
const FOLLOWER_WRITE_COST: f64 = 1.0 / 3.0;

/// What is balanced.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Resource {
    Bytes,
    /// In operations per second.
    Requests,
}

/// The hysteresis for one resource.
pub(super) struct OverloadThresholds {
    /// A node is overloaded if it exceeds its share by this fraction, and by `excess_min`. Relief goes on to half that excess.
    tolerance: f64,
    excess_min: f64,
    /// A node that takes over must end this fraction below where the relieved node was, so that noise cannot reverse the step.
    pub(super) margin: f64,
}

impl Resource {
    pub(super) fn thresholds(self) -> OverloadThresholds {
        match self {
            Self::Bytes => {
                OverloadThresholds { tolerance: 0.1, excess_min: f64::from(1 << 20), margin: 0.02 }
            }
            Self::Requests => OverloadThresholds { tolerance: 0.3, excess_min: 500.0, margin: 0.1 },
        }
    }
}

/// What a shard or a group costs each node that holds it.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct ReplicaCost {
    bytes: f64,
    leader_requests: f64,
    follower_requests: f64,
}

impl ReplicaCost {
    fn of_shard(load: &ShardLoad) -> Self {
        let (reads, writes) = (load.reads_per_minute as f64 / 60.0, load.writes_per_minute as f64 / 60.0);
        Self {
            bytes: load.bytes as f64,
            leader_requests: reads + writes,
            follower_requests: writes * FOLLOWER_WRITE_COST,
        }
    }

    pub(super) fn amount(self, resource: Resource, is_leader: bool) -> f64 {
        match resource {
            Resource::Bytes => self.bytes,
            Resource::Requests if is_leader => self.leader_requests,
            Resource::Requests => self.follower_requests,
        }
    }

    fn add_times(&mut self, factor: f64, other: Self) {
        self.bytes += factor * other.bytes;
        self.leader_requests += factor * other.leader_requests;
        self.follower_requests += factor * other.follower_requests;
    }
}

/// One node's use of one resource.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct ResourceUsage {
    pub(super) used: f64,
    /// What the node would use in perfect balance; positive.
    pub(super) share: f64,
    /// Above this the node is overloaded.
    pub(super) high_watermark: f64,
    /// At this its relief ends.
    pub(super) low_watermark: f64,
}

impl ResourceUsage {
    pub(super) fn ratio(self) -> f64 {
        self.used / self.share
    }

    pub(super) fn is_overloaded(self) -> bool {
        self.used > self.high_watermark
    }

    /// Whether noise alone may overload the node. Noise does not bring a relieved one this far.
    pub(super) fn is_nearly_overloaded(self) -> bool {
        self.used > f64::midpoint(self.low_watermark, self.high_watermark)
    }
}

pub(super) struct LayoutNode<'a> {
    pub(super) view: &'a NodeView,
    pub(super) is_full: bool,
    usage: [ResourceUsage; 2],
}

impl LayoutNode<'_> {
    pub(super) fn usage(&self, resource: Resource) -> ResourceUsage {
        self.usage[resource as usize]
    }
}

pub(super) struct LayoutGroup<'a> {
    pub(super) view: &'a GroupView,
    pub(super) replicas: Vec<usize>,
    pub(super) leader: Option<usize>,
    pub(super) shards: BTreeSet<ShardId>,
    /// The sum over `shards`.
    pub(super) cost: ReplicaCost,
}

/// One change of a [`LoadLayout`].
#[derive(Clone, Copy, Debug)]
pub(super) enum BalanceStep {
    MoveShard {
        shard: ShardId,
        from: usize,
        to: usize,
    },
    /// Each side is a group and the node that it leaves.
    SwapReplicas([(usize, usize); 2]),
    TransferLeader {
        group: usize,
        to: usize,
    },
}

/// The cluster as it will be once all shards are at their targets. Nodes and groups refer to each other by index.
pub(super) struct LoadLayout<'a> {
    /// Only those with replicas: no step can give the others any.
    pub(super) nodes: Vec<LayoutNode<'a>>,
    pub(super) groups: Vec<LayoutGroup<'a>>,
    pub(super) shards: Vec<ReplicaCost>,
}

impl<'a> LoadLayout<'a> {
    pub(super) fn new(map: &'a ClusterMap, load: &ClusterLoad) -> Self {
        let holders: BTreeSet<&NodeId> = data_groups(map).flat_map(|view| view.replicas.keys()).collect_set();
        let node = |view: &'a NodeView| LayoutNode {
            view,
            is_full: load.full_nodes.contains(&view.node),
            usage: Default::default(),
        };
        let nodes: Vec<LayoutNode<'a>> =
            map.nodes.iter().filter(|view| holders.contains(&view.node)).map(node).collect();
        let indexes: BTreeMap<NodeId, usize> = nodes.iter().map(|node| node.view.node).zip(0..).collect_map();
        let group = |view: &'a GroupView| LayoutGroup {
            view,
            replicas: view.replicas.keys().filter_map(|node| indexes.get(node).copied()).collect(),
            leader: view.leader.or(view.preferred).and_then(|node| indexes.get(&node).copied()),
            shards: BTreeSet::new(),
            cost: ReplicaCost::default(),
        };
        let mut groups: BTreeMap<GroupId, LayoutGroup<'a>> =
            data_groups(map).map(|view| (view.group, group(view))).collect_map();
        let shards: Vec<ReplicaCost> = load.shards.iter().map(ReplicaCost::of_shard).collect();
        for (shard, cost) in (0..).map(ShardId).zip(&shards) {
            if let Some(group) = map.shard_map.run_of(shard).and_then(|run| groups.get_mut(&run.target)) {
                group.shards.insert(shard);
                group.cost.add_times(1.0, *cost);
            }
        }
        let mut layout = Self { nodes, groups: groups.into_values().collect(), shards };
        (0..layout.groups.len()).for_each(|group| layout.charge_group(group, 1.0));
        let views = || layout.nodes.iter().map(|node| node.view);
        let shares = shares_by_zone(views(), map.settings.replicas).into_iter().flatten().collect_map();
        let weights = views().map(|view| (view.node, f64::from(view.spec.weight))).collect_map();
        layout.set_shares(Resource::Bytes, &shares);
        layout.set_shares(Resource::Requests, &weights);
        layout
    }

    /// Divides what all nodes use in proportion to `weights`.
    fn set_shares(&mut self, resource: Resource, weights: &BTreeMap<NodeId, f64>) {
        let total: f64 = self.nodes.iter().map(|node| node.usage(resource).used).sum();
        let per_weight = total / weights.values().sum::<f64>();
        let OverloadThresholds { tolerance, excess_min, .. } = resource.thresholds();
        for node in &mut self.nodes {
            let usage = &mut node.usage[resource as usize];
            usage.share = (per_weight * weights[&node.view.node]).max(f64::EPSILON);
            let excess = (tolerance * usage.share).max(excess_min);
            (usage.high_watermark, usage.low_watermark) = (usage.share + excess, usage.share + excess / 2.0);
        }
    }

    /// Adds `factor` times a group's cost to its nodes.
    fn charge_group(&mut self, group: usize, factor: f64) {
        let LayoutGroup { replicas, leader, cost, .. } = &self.groups[group];
        for &node in replicas {
            for resource in [Resource::Bytes, Resource::Requests] {
                self.nodes[node].usage[resource as usize].used +=
                    factor * cost.amount(resource, *leader == Some(node));
            }
        }
    }

    pub(super) fn nodes_where(
        &self,
        resource: Resource,
        matches: fn(ResourceUsage) -> bool,
    ) -> impl Iterator<Item = NodeId> {
        self.nodes.iter().filter(move |node| matches(node.usage(resource))).map(|node| node.view.node)
    }

    /// Whether a move between these groups would give a full node more data, or could not be committed without one.
    pub(super) fn is_blocked_by_full_nodes(&self, from: usize, to: usize) -> bool {
        let receivers = &self.groups[to].replicas;
        let mut full = receivers.iter().filter(|node| self.nodes[**node].is_full);
        2 * full.clone().count() >= receivers.len()
            || full.any(|node| !self.groups[from].replicas.contains(node))
    }

    /// By how much `step` would change the usage of each node that it concerns.
    pub(super) fn usage_changes(&self, step: BalanceStep, resource: Resource) -> Vec<(usize, f64)> {
        let mut changes: Vec<(usize, f64)> = Vec::new();
        let mut add = |node: usize, amount: f64| match changes.iter_mut().find(|(known, _)| *known == node) {
            Some((_, sum)) => *sum += amount,
            None => changes.push((node, amount)),
        };
        match step {
            BalanceStep::MoveShard { shard, from, to } => {
                for (group, sign) in [(&self.groups[from], -1.0), (&self.groups[to], 1.0)] {
                    for &node in &group.replicas {
                        add(
                            node,
                            sign * self.shards[shard.0 as usize].amount(resource, group.leader == Some(node)),
                        );
                    }
                }
            }
            BalanceStep::SwapReplicas([(one, here), (other, there)]) => {
                let [leaves, arrives] =
                    [one, other].map(|group| self.groups[group].cost.amount(resource, false));
                add(here, arrives - leaves);
                add(there, leaves - arrives);
            }
            BalanceStep::TransferLeader { group, to } => {
                let LayoutGroup { leader, cost, .. } = &self.groups[group];
                let amount = cost.amount(resource, true) - cost.amount(resource, false);
                leader.iter().for_each(|from| add(*from, -amount));
                add(to, amount);
            }
        }
        changes
    }

    pub(super) fn apply(&mut self, step: BalanceStep) {
        match step {
            BalanceStep::MoveShard { shard, from, to } => {
                let cost = self.shards[shard.0 as usize];
                self.groups[from].shards.remove(&shard);
                self.groups[to].shards.insert(shard);
                self.change_group(from, |group| group.cost.add_times(-1.0, cost));
                self.change_group(to, |group| group.cost.add_times(1.0, cost));
            }
            BalanceStep::SwapReplicas([(one, here), (other, there)]) => {
                for (group, from, to) in [(one, here, there), (other, there, here)] {
                    self.change_group(group, |group| {
                        group.replicas.retain(|node| *node != from);
                        group.replicas.push(to);
                    });
                }
            }
            BalanceStep::TransferLeader { group, to } => {
                self.change_group(group, |group| group.leader = Some(to))
            }
        }
    }

    fn change_group(&mut self, group: usize, change: impl FnOnce(&mut LayoutGroup<'a>)) {
        self.charge_group(group, -1.0);
        change(&mut self.groups[group]);
        self.charge_group(group, 1.0);
    }
}
