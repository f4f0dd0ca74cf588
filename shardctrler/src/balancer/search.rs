//! A greedy search for the steps that relieve overloaded nodes.
//!
//! A resource's *penalty* is the sum over all nodes of (usage above the low watermark)² / share. Every step lowers the penalty of
//! its resource, and a step for requests never raises that of bytes. With steady statistics no layout can therefore recur, and the
//! balancer comes to rest.

use super::layout::{BalanceStep, LayoutGroup, LoadLayout, Resource, ResourceUsage};
use crate::balance_plan::BalancePlan;
use common::btree::CollectBTree;
use common::sort::SortIndirect;
use proto::{GroupId, NodeId, ShardId, ShardMap};
use std::collections::{BTreeMap, BTreeSet};

/// The most steps in one plan. It bounds the time to plan, and how far a plan runs ahead of its statistics.
const STEPS_MAX: usize = 128;

/// The most swaps in one plan. They run at once, and the throttle of shard moves does not apply to them.
const SWAPS_MAX: usize = 4;

/// How many of the least loaded groups or nodes are tried as a step's destination.
const DESTINATIONS_MAX: usize = 16;

/// A step must relieve its node by this fraction of the excess that is tolerated there.
const RELIEF_FRACTION_MIN: f64 = 1.0 / 512.0;

/// The smaller replica of a swap has at most this fraction of the larger one's bytes, or the copies are not worth it.
const SWAP_SIZE_RATIO_MAX: f64 = 0.9;

/// See the [module](self).
pub(super) struct ReliefSearch<'a> {
    pub(super) layout: LoadLayout<'a>,
    /// The shards that must stay.
    pub(super) fixed_shards: BTreeSet<ShardId>,
    /// Added to the margin of the plan's first step.
    pub(super) start_margin: f64,
    plan: BalancePlan,
}

impl<'a> ReliefSearch<'a> {
    pub(super) fn new(layout: LoadLayout<'a>, fixed_shards: BTreeSet<ShardId>) -> Self {
        Self { layout, fixed_shards, start_margin: 0.0, plan: BalancePlan::default() }
    }

    /// Returns to their owners on `before` the shards whose moves full nodes block. `None` if they block every move.
    pub(super) fn without_blocked_moves(mut self, before: &ShardMap) -> Option<Self> {
        let groups = &self.layout.groups;
        let indexes: BTreeMap<GroupId, usize> =
            groups.iter().map(|group| group.view.group).zip(0..).collect_map();
        let (mut returns, mut has_open_move) = (Vec::new(), false);
        for (target, group) in groups.iter().enumerate() {
            for &shard in &group.shards {
                let owner = *indexes.get(&before.owner_of(shard)?)?;
                if owner != target && self.layout.is_blocked_by_full_nodes(owner, target) {
                    returns.push(BalanceStep::MoveShard { shard, from: target, to: owner });
                } else {
                    has_open_move |= owner != target;
                }
            }
        }
        returns.iter().for_each(|step| self.take_step(*step));
        (has_open_move || returns.is_empty()).then_some(self)
    }

    /// Moves shards off the nodes with too many bytes, and swaps replicas where no group is placed well enough for that.
    pub(super) fn relieve_bytes(mut self, may_swap: bool) -> Option<BalancePlan> {
        let resource = Resource::Bytes;
        let sources = self.layout.nodes_where(resource, ResourceUsage::is_overloaded).collect_set();
        self.relieve(resource, &sources, |search, node| {
            let swap = || search.best_step(resource, node, search.replica_swaps(node));
            search
                .best_step(resource, node, search.shard_moves(resource, node))
                .or_else(|| may_swap.then(swap)?)
        });
        (self.plan != BalancePlan::default()).then_some(self.plan)
    }

    /// Moves leaders off `sources`, each to one of its group's `candidates`, and shards where that does not help.
    pub(super) fn relieve_requests(
        mut self,
        sources: &BTreeSet<NodeId>,
        mut candidates: BTreeMap<GroupId, BTreeSet<NodeId>>,
    ) -> Option<BalancePlan> {
        let resource = Resource::Requests;
        // Such a group has an operator's leader, or its preferred node is slow and would not take another group either.
        let views = self.layout.groups.iter().map(|group| group.view);
        let mut declining = BTreeSet::new();
        for view in views.filter(|view| view.leader.is_some() && view.leader != view.preferred) {
            candidates.remove(&view.group);
            declining.extend(view.preferred);
        }
        candidates.values_mut().for_each(|nodes| nodes.retain(|node| !declining.contains(node)));
        self.relieve(resource, sources, |search, node| {
            let transfer = search.best_step(resource, node, search.leader_transfers(node, &candidates));
            transfer.or_else(|| search.best_step(resource, node, search.shard_moves(resource, node)))
        });
        if self.plan == BalancePlan::default() {
            return None;
        }
        // Otherwise the controller would even out the numbers of leaders by sending a busy group to the relieved node.
        for group in self.layout.groups.iter().filter(|group| group.cost.amount(resource, true) >= 1.0) {
            if let Some(preferred) = group.view.preferred {
                self.plan.leaders.entry(group.view.group).or_insert(preferred);
            }
        }
        Some(self.plan)
    }

    /// Takes steps for the most loaded of `sources`, until each is at its low watermark or has no step left. If that moved
    /// anything, the other nodes follow; otherwise those just below the high watermark would cross it one by one.
    fn relieve(
        &mut self,
        resource: Resource,
        sources: &BTreeSet<NodeId>,
        find_step: impl Fn(&Self, usize) -> Option<BalanceStep>,
    ) {
        let nodes = &self.layout.nodes;
        let all: BTreeSet<usize> = (0..nodes.len()).collect_set();
        let overloaded =
            all.iter().copied().filter(|node| sources.contains(&nodes[*node].view.node)).collect();
        let mut steps = 0;
        for mut pending in [overloaded, all] {
            while steps < STEPS_MAX
                && let Some(node) = self.most_loaded(resource, &pending)
            {
                if let Some(step) = find_step(self, node) {
                    self.take_step(step);
                    steps += 1;
                } else {
                    pending.remove(&node);
                }
            }
            if steps == 0 {
                return;
            }
        }
    }

    /// The most loaded of those `nodes` that are above their low watermark.
    fn most_loaded(&self, resource: Resource, nodes: &BTreeSet<usize>) -> Option<usize> {
        let usages = nodes.iter().map(|&node| (node, self.layout.nodes[node].usage(resource)));
        let above = usages.filter(|(_, usage)| usage.used > usage.low_watermark);
        above.max_by(|(_, one), (_, other)| one.ratio().total_cmp(&other.ratio())).map(|(node, _)| node)
    }

    fn take_step(&mut self, step: BalanceStep) {
        self.start_margin = 0.0;
        self.layout.apply(step);
        let LoadLayout { nodes, groups, .. } = &self.layout;
        match step {
            BalanceStep::MoveShard { shard, to, .. } => {
                self.plan.targets.insert(shard, groups[to].view.group);
            }
            BalanceStep::SwapReplicas(sides) => {
                self.plan
                    .swaps
                    .push(sides.map(|(group, node)| (groups[group].view.group, nodes[node].view.node)));
            }
            BalanceStep::TransferLeader { group, to } => {
                self.plan.leaders.insert(groups[group].view.group, nodes[to].view.node);
            }
        }
    }

    /// The permitted step with the highest gain; of equal ones, the first.
    fn best_step(&self, resource: Resource, source: usize, steps: Vec<BalanceStep>) -> Option<BalanceStep> {
        let scored = steps.into_iter().filter_map(|step| Some((self.gain(resource, source, step)?, step)));
        scored.min_by(|(one, _), (other, _)| other.total_cmp(one)).map(|(_, step)| step)
    }

    /// By how much a step lowers the penalty; `None` if it is not permitted or does not help `source`.
    fn gain(&self, resource: Resource, source: usize, step: BalanceStep) -> Option<f64> {
        let relieved = self.layout.nodes[source].usage(resource);
        let relief_min = RELIEF_FRACTION_MIN * (relieved.high_watermark - relieved.share);
        let ratio_max = (1.0 - resource.thresholds().margin - self.start_margin) * relieved.ratio();
        let mut gain = 0.0;
        for (index, change) in self.layout.usage_changes(step, resource) {
            let node = &self.layout.nodes[index];
            let usage = node.usage(resource);
            let is_burdened = change > 0.0 && (node.is_full || usage.used + change > ratio_max * usage.share);
            if is_burdened || index == source && -change < relief_min {
                return None;
            }
            let penalty = |used: f64| (used - usage.low_watermark).max(0.0).powi(2) / usage.share;
            gain += penalty(usage.used) - penalty(usage.used + change);
        }
        (gain > 0.0 && (resource == Resource::Bytes || self.has_room_for(step))).then_some(gain)
    }

    fn has_room_for(&self, step: BalanceStep) -> bool {
        self.layout.usage_changes(step, Resource::Bytes).into_iter().all(|(node, change)| {
            let node = &self.layout.nodes[node];
            let usage = node.usage(Resource::Bytes);
            change <= 0.0 || !node.is_full && usage.used + change <= usage.low_watermark
        })
    }

    fn groups_on(&self, node: usize) -> impl Iterator<Item = (usize, &LayoutGroup<'a>)> {
        self.layout.groups.iter().enumerate().filter(move |(_, group)| group.replicas.contains(&node))
    }

    /// Shards move only between groups of equal weight, because an operator who sets weights has divided the shards.
    fn shard_moves(&self, resource: Resource, source: usize) -> Vec<BalanceStep> {
        let LoadLayout { nodes, groups, shards } = &self.layout;
        let pressure = |group: &LayoutGroup<'_>| {
            let burdened =
                if resource == Resource::Bytes { &group.replicas[..] } else { group.leader.as_slice() };
            (!burdened.contains(&source))
                .then(|| burdened.iter().map(|node| nodes[*node].usage(resource).ratio()).fold(0.0, f64::max))
        };
        let destinations = indexes_by_ascending(groups.iter().map(pressure));
        let mut steps = Vec::new();
        for (from, group) in self.groups_on(source) {
            let is_peer = |to: &&usize| {
                **to != from
                    && groups[**to].view.weight == group.view.weight
                    && !self.layout.is_blocked_by_full_nodes(from, **to)
            };
            // A group may have thousands of shards, and one for each power of two represents them well enough.
            let magnitude =
                |shard: &ShardId| (shards[shard.0 as usize].amount(resource, true) as u64).checked_ilog2();
            let mut samples = BTreeMap::new();
            samples.extend(
                group
                    .shards
                    .difference(&self.fixed_shards)
                    .filter_map(|shard| Some((magnitude(shard)?, *shard))),
            );
            for &to in destinations.iter().filter(is_peer).take(DESTINATIONS_MAX) {
                steps.extend(samples.values().map(|&shard| BalanceStep::MoveShard { shard, from, to }));
            }
        }
        steps
    }

    fn replica_swaps(&self, source: usize) -> Vec<BalanceStep> {
        let mut steps = Vec::new();
        if self.plan.swaps.len() >= SWAPS_MAX {
            return steps;
        }
        let nodes = indexes_by_ascending(
            self.layout.nodes.iter().map(|node| Some(node.usage(Resource::Bytes).ratio())),
        );
        let partners = nodes.into_iter().map(|node| (node, self.movable_replicas(source, node)));
        for (node, leaving) in partners.filter(|(_, leaving)| !leaving.is_empty()).take(DESTINATIONS_MAX) {
            for (other, arriving_bytes) in self.movable_replicas(node, source) {
                let larger =
                    leaving.iter().filter(|(_, bytes)| arriving_bytes <= SWAP_SIZE_RATIO_MAX * bytes);
                steps.extend(
                    larger.map(|(one, _)| BalanceStep::SwapReplicas([(*one, source), (other, node)])),
                );
            }
        }
        steps
    }

    /// The groups that may move a replica between these nodes, with their bytes. A group moves one replica at a time, and never
    /// into a more crowded zone.
    fn movable_replicas(&self, from: usize, to: usize) -> Vec<(usize, f64)> {
        let zone = |node: usize| &self.layout.nodes[node].view.spec.zone;
        let movable = self.groups_on(from).filter(|(_, group)| {
            let crowd =
                |node| group.replicas.iter().filter(|&&it| it != from && zone(it) == zone(node)).count();
            let is_swapped = self.plan.swaps.iter().flatten().any(|(id, _)| *id == group.view.group);
            !self.layout.nodes[to].is_full
                && !is_swapped
                && !group.replicas.contains(&to)
                && crowd(to) <= crowd(from)
        });
        movable.map(|(index, group)| (index, group.cost.amount(Resource::Bytes, false))).collect()
    }

    fn leader_transfers(
        &self,
        source: usize,
        candidates: &BTreeMap<GroupId, BTreeSet<NodeId>>,
    ) -> Vec<BalanceStep> {
        let mut steps = Vec::new();
        for (index, group) in self.groups_on(source).filter(|(_, group)| group.leader == Some(source)) {
            let Some(candidates) = candidates.get(&group.view.group) else { continue };
            let successors = group
                .replicas
                .iter()
                .filter(|node| candidates.contains(&self.layout.nodes[**node].view.node));
            steps.extend(successors.map(|&to| BalanceStep::TransferLeader { group: index, to }));
        }
        steps
    }
}

/// The positions of the values that are present, that of the lowest first.
fn indexes_by_ascending(values: impl Iterator<Item = Option<f64>>) -> Vec<usize> {
    let mut ranked: Vec<(usize, f64)> =
        values.enumerate().filter_map(|(index, value)| Some((index, value?))).collect();
    ranked.sort_indirect_by(|(_, one), (_, other)| one.total_cmp(other));
    ranked.into_iter().map(|(index, _)| index).collect()
}
