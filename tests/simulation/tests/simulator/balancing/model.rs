//! The real controller and balancer, with nodes that only report statistics and complete what they are told.

use common::btree::CollectBTree;
use proto::{
    BootstrapConfig, ClusterMap, ControllerChange, ControllerCommand, FormatLevel, GroupView, Incarnation,
    MembersReport, MoveView, NodeId, NodeSpec, ShardId,
};
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use shardctrler::{
    BalancePlan, BalanceSummary, ClusterChange, ClusterCommand, ClusterLoad, Controller, NodeLoadReport,
    ShardBalancer, ShardLoad,
};
use std::collections::BTreeMap;
use std::time::Duration;
use tokio::time::Instant;

pub const MIB: u64 = 1 << 20;

/// Longer than the balancer's cooldown.
const REST_MINUTES: u64 = 13;

pub struct ClusterModel {
    /// The true load. Reports deviate by up to 0.5% in bytes and 5% in rates.
    pub shards: Vec<ShardLoad>,
    /// The nodes that answer, and what they say besides their shards.
    pub reports: BTreeMap<NodeId, NodeLoadReport>,
    pub random: StdRng,
    pub balancer: ShardBalancer,
    /// Whether the controller refuses the next plan, as after a change of the epoch.
    pub refuses_plan: bool,
    controller: Controller,
    zones: u64,
    now: Instant,
}

impl ClusterModel {
    /// An empty cluster whose nodes are dealt to the zones in turn.
    pub fn new(seed: u64, nodes: u64, zones: u64, groups: u32, shards: u32) -> Self {
        let mut model = Self {
            shards: vec![ShardLoad::default(); shards as usize],
            reports: BTreeMap::new(),
            random: StdRng::seed_from_u64(seed),
            balancer: ShardBalancer::default(),
            refuses_plan: false,
            controller: Controller::new(),
            zones,
            now: Instant::now(),
        };
        let nodes = (1..=nodes).map(|node| model.start_node(node, 1)).collect();
        let birth = BootstrapConfig { shards, groups, replicas: 3, nodes };
        model.execute(ControllerChange::BirthAt { birth, level: FormatLevel::LATEST });
        model
    }

    fn start_node(&mut self, node: u64, weight: u32) -> (NodeId, NodeSpec) {
        self.reports.entry(NodeId(node)).or_default().spreads_groups = true;
        let (peer, http, zone) =
            (format!("n{node}:1"), format!("n{node}:2"), format!("z{}", node % self.zones));
        (NodeId(node), NodeSpec { peer, http, zone, weight, incarnation: Incarnation(node.into()) })
    }

    pub fn join(&mut self, node: u64, weight: u32) {
        let (node, spec) = self.start_node(node, weight);
        self.execute(ControllerChange::NodeJoin { node, spec });
    }

    pub fn execute(&mut self, change: ControllerChange) {
        self.controller.execute(&ControllerCommand { expect: None, change }).unwrap();
    }

    pub fn change(&mut self, change: ClusterChange) {
        self.controller.execute_cluster_command(&ClusterCommand::new(None, change)).unwrap();
    }

    pub fn map(&self) -> ClusterMap {
        self.controller.cluster_map().unwrap()
    }

    fn complete_moves(&mut self) {
        for GroupView { group, replicas, voters, .. } in self.map().groups {
            if voters != replicas {
                let (index, learners) = (self.controller.epoch().0, BTreeMap::new());
                let report =
                    MembersReport { group, term: 1, index, voters: replicas, learners, leader: None };
                self.execute(ControllerChange::MembersReport(report));
            }
        }
        while let moves @ [_, ..] = &self.map().moves[..] {
            for &MoveView { shard, from, to, id, .. } in moves {
                self.execute(ControllerChange::MoveDone { shard, from, to, id });
            }
        }
    }

    fn measure(&mut self) -> ClusterLoad {
        let (map, mut reports) = (self.controller.shard_map(None).unwrap(), self.reports.clone());
        let measured = (0..).map(ShardId).zip(self.shards.iter().copied()).map(|(shard, mut load)| {
            let noise = self.random.random_range(0..=100);
            load.measured_by = map.owner_of(shard);
            load.bytes = load.bytes * (9950 + noise) / 10_000;
            load.reads_per_minute = load.reads_per_minute * (950 + noise) / 1000;
            (shard, load)
        });
        reports.values_mut().next().unwrap().shards = measured.collect();
        ClusterLoad::from_reports(&map, reports)
    }

    /// Runs the balancer, and returns its plans.
    pub fn run_minutes(&mut self, minutes: u64) -> Vec<BalancePlan> {
        let mut plans = Vec::new();
        self.complete_moves();
        for _ in 0..2 * minutes {
            self.now += Duration::from_secs(30);
            let load = self.measure();
            if let Some(plan) = self.balancer.plan(self.now, &self.controller, &load) {
                if std::mem::take(&mut self.refuses_plan) {
                    self.balancer.forget_plan(self.now);
                    continue;
                }
                self.change(ClusterChange::Balance(plan.clone()));
                self.complete_moves();
                plans.push(plan);
            }
        }
        plans
    }

    /// Runs the balancer until it rests, and returns its plans.
    pub fn converge(&mut self) -> Vec<BalancePlan> {
        let mut plans = Vec::new();
        while let more @ [_, ..] = &self.run_minutes(REST_MINUTES)[..] {
            plans.extend_from_slice(more);
            assert!(plans.len() < 30, "the balancer does not come to rest: {more:?}");
        }
        plans
    }

    pub fn summary(&mut self) -> BalanceSummary {
        BalanceSummary::new(&self.map(), &self.measure())
    }

    /// For each node, the sum of `amount` over its shards. The second argument says whether the node leads.
    pub fn sum_by_node(&self, amount: impl Fn(&ShardLoad, bool) -> u64) -> Vec<u64> {
        let map = self.map();
        let groups = map.groups.iter().map(|view| (view.group, view)).collect_map();
        let mut sums = vec![0; map.nodes.len()];
        for (shard, load) in (0..).map(ShardId).zip(&self.shards) {
            let group = groups[&map.shard_map.owner_of(shard).unwrap()];
            for node in group.replicas.keys() {
                sums[node.0 as usize - 1] += amount(load, group.preferred == Some(*node));
            }
        }
        sums
    }

    /// The fullest node's bytes, as a multiple of the mean.
    pub fn byte_skew(&self) -> f64 {
        skew(&self.sum_by_node(|load, _| load.bytes))
    }

    /// The busiest node's reads, as a multiple of the mean.
    pub fn read_skew(&self) -> f64 {
        skew(&self.sum_by_node(|load, leads| load.reads_per_minute * u64::from(leads)))
    }
}

fn skew(amounts: &[u64]) -> f64 {
    *amounts.iter().max().unwrap() as f64 * amounts.len() as f64 / amounts.iter().sum::<u64>() as f64
}
