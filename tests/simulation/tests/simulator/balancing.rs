//! The balancer converges and then rests, on a [`model`] of the nodes. `orders::growth` runs it with real ones.

mod model;

use common::btree::CollectBTree;
use model::{ClusterModel, MIB};
use proto::{ControllerChange, GroupId, NodeId, ShardId};
use rand::RngExt;
use shardctrler::{ClusterChange, ShardBalancer};
use std::collections::BTreeSet;
use test_support::rounds;

/// Asserts that each node holds about this percentage of the shards.
#[track_caller]
fn assert_shares(model: &ClusterModel, percentages: &[u64]) {
    let held = model.sum_by_node(|_, _| 100);
    let held: Vec<u64> = held.iter().map(|sum| sum / model.shards.len() as u64).collect();
    assert!(held.iter().zip(percentages).all(|(held, share)| held.abs_diff(*share) <= share / 8), "{held:?}");
}

/// Four nodes and groups with 32 shards; those of g1 are ten times as large as the others.
fn skewed_cluster() -> ClusterModel {
    let mut model = ClusterModel::new(1, 4, 1, 4, 32);
    (0..32).for_each(|shard| model.shards[shard].bytes = if shard < 8 { 10 * MIB } else { MIB });
    model
}

/// Even an empty cluster gives each node its share by weight, after a join and after the replication factor falls.
#[test]
fn every_node_gets_its_share() {
    let mut model = ClusterModel::new(1, 3, 1, 1, 256);
    for (node, weight, shares) in [(4, 1, &[75; 4][..]), (5, 1, &[60; 5]), (6, 2, &[43, 43, 43, 43, 43, 86])]
    {
        model.join(node, weight);
        assert_eq!(model.converge().len(), 1);
        assert_shares(&model, shares);
    }
    let mut model = ClusterModel::new(1, 3, 1, 1, 256);
    model.change(ClusterChange::SetReplicas { replicas: 1 });
    model.converge();
    assert_shares(&model, &[33; 3]);
}

/// Growing from three to six nodes, at once or one by one, leaves the fullest within 1.25 times the mean, even if one shard has
/// half of all bytes. Every group stays in all zones.
#[test]
fn skewed_data_spreads_over_six_nodes() {
    for seed in 0..rounds(600, 24) {
        let zones = [1, 3][seed as usize / 2 % 2];
        let mut model = ClusterModel::new(seed, 3, zones, 1, 64);
        model.shards.iter_mut().for_each(|shard| shard.bytes = MIB);
        let large = [1, 2, 5][seed as usize % 3];
        (0..large).for_each(|_| model.shards[model.random.random_range(0..64)].bytes += 62 * MIB / large);
        for node in 4..=6 {
            model.join(node, 1);
            if seed % 2 == 0 || node == 6 {
                model.converge();
            }
        }
        assert!(
            model.byte_skew() <= 1.25,
            "seed {seed}: {:?}",
            model.sum_by_node(|load, _| load.bytes / MIB)
        );
        for view in model.map().groups {
            let used: BTreeSet<u64> = view.replicas.keys().map(|node| node.0 % zones).collect_set();
            assert_eq!((view.replicas.len(), used.len() as u64), (3, zones), "seed {seed}");
        }
    }
}

/// 100 nodes with 1,000 groups converge in bytes and requests, and then stay still: under noisy statistics, after a rebalance by
/// count, and with a new leader of the controller.
#[test]
fn a_hundred_nodes_converge_and_rest() {
    for seed in 0..rounds(5, 1) {
        let mut model = ClusterModel::new(seed, 97, 5, 1000, 4096);
        for shard in &mut model.shards {
            let mut heavy_tail = |unit: u64| unit * 1000 / model.random.random_range(5..1000);
            (shard.bytes, shard.reads_per_minute) = (heavy_tail(MIB), heavy_tail(6000));
        }
        (98..=100).for_each(|node| model.join(node, 1));
        let before = (model.byte_skew(), model.read_skew());
        let plans = model.converge();
        let after = (model.byte_skew(), model.read_skew());
        let moves: usize = plans.iter().map(|plan| plan.targets.len()).sum();
        println!(
            "seed {seed}: bytes and reads from {before:.2?} to {after:.2?} by {moves} moves in {} plans",
            plans.len()
        );
        assert!(
            before.0 > 1.25 && after.0 < 1.11 && before.1 > 1.5 && after.1 < 1.35 && moves < 400,
            "seed {seed}"
        );
        let rested = model.map();
        model.balancer = ShardBalancer::default();
        model.execute(ControllerChange::ShardRebalance);
        assert_eq!(model.run_minutes(rounds(240, 30)), [], "seed {seed}");
        assert!(model.map() == rested, "seed {seed}");
    }
}

/// A small cluster keeps the groups that it was founded with, until it has grown. A spare causes no new group.
#[test]
fn small_clusters_and_spares_cause_no_moves() {
    let mut model = ClusterModel::new(1, 5, 1, 2, 32);
    (model.shards[0].bytes, model.shards[0].reads_per_minute) = (MIB, 6000);
    assert_eq!(model.converge(), []);
    model.shards.iter_mut().for_each(|shard| shard.bytes = MIB);
    model.converge();
    assert_shares(&model, &[60; 5]);

    let mut model = ClusterModel::new(1, 3, 1, 1, 32);
    model.shards.iter_mut().for_each(|shard| shard.bytes = MIB);
    model.join(4, 1);
    model.reports.get_mut(&NodeId(4)).unwrap().spreads_groups = false;
    assert_eq!(model.converge(), []);
}

/// Nothing moves while the balancer is off, moves are paused, a node is silent, or the only node with room refuses data.
#[test]
fn obstacles_stop_the_balancer() {
    let obstacles: [fn(&mut ClusterModel); 4] = [
        |model| model.change(ClusterChange::SetBalancing { is_on: false }),
        |model| model.execute(ControllerChange::MovesPause),
        |model| drop(model.reports.remove(&NodeId(2))),
        |model| model.reports.get_mut(&NodeId(4)).unwrap().is_full = true,
    ];
    assert_ne!(skewed_cluster().converge(), []);
    for (number, obstruct) in obstacles.into_iter().enumerate() {
        let mut model = skewed_cluster();
        obstruct(&mut model);
        assert_eq!(model.converge(), [], "obstacle {number}");
    }
}

/// New groups give a full node no further shard, and take shards only where a majority has room. Full nodes are still relieved.
#[test]
fn growth_avoids_full_nodes() {
    for (nodes, full, is_relieved) in
        [(4, 4..=4, false), (4, 1..=3, false), (4, 1..=1, true), (5, 4..=4, true), (6, 1..=3, true)]
    {
        let mut model = ClusterModel::new(1, 3, 1, 1, 60);
        model.shards.iter_mut().for_each(|shard| shard.bytes = MIB);
        (4..=nodes).for_each(|node| model.join(node, 1));
        full.clone().for_each(|node| model.reports.get_mut(&NodeId(node)).unwrap().is_full = true);
        model.converge();
        let (map, held) = (model.map(), model.sum_by_node(|_, _| 1));
        assert_eq!(held[..3] != [60; 3], is_relieved, "{full:?} of {nodes}: {held:?}");
        assert!(!full.contains(&4) || held[3] == 0, "{full:?} of {nodes}: {held:?}");
        for run in map.shard_map.runs.iter().filter(|run| run.owner != GroupId(1)) {
            let holders = map.groups[run.owner.0 as usize - 1].replicas.keys();
            assert!(holders.filter(|node| full.contains(&node.0)).count() <= 1, "{full:?} of {nodes}");
        }
        model.reports.values_mut().for_each(|report| report.is_full = false);
        model.converge();
        assert!(model.byte_skew() <= 1.25, "{full:?} of {nodes}");
    }
}

/// Shards that an operator placed stay while the cluster grows, and a group with a weight of its own keeps its shards.
#[test]
fn an_operators_placement_is_respected() {
    let mut model = skewed_cluster();
    (0..8).for_each(|shard| {
        model.execute(ControllerChange::ShardMove { shard: ShardId(shard), to: GroupId(2) })
    });
    model.join(5, 1);
    assert_ne!(model.converge(), []);
    assert!((0..8).all(|shard| model.map().shard_map.owner_of(ShardId(shard)) == Some(GroupId(2))));
    model.execute(ControllerChange::ShardRebalance);
    model.converge();
    assert!(model.byte_skew() <= 1.25);

    let mut model = skewed_cluster();
    model.execute(ControllerChange::GroupWeight { group: GroupId(1), weight: 5 });
    model.converge();
    let runs = model.map().shard_map.runs;
    assert_eq!(runs.iter().filter(|run| run.owner == GroupId(1)).map(|run| run.count).sum::<u32>(), 20);
}

/// Lasting load moves leaders, and shards if one group has all of it. A burst moves nothing, and a refused plan starts no cooldown.
#[test]
fn lasting_load_moves_leaders_before_shards() {
    for (groups, moves_shards) in [(9, false), (3, true)] {
        let mut model = ClusterModel::new(1, 3, 1, groups, 36);
        let (map, idle) = (model.map(), model.shards.clone());
        let mut busy = idle.clone();
        for (shard, load) in (0..).map(ShardId).zip(&mut busy) {
            let group = &map.groups[map.shard_map.owner_of(shard).unwrap().0 as usize - 1];
            load.reads_per_minute = 600_000 * u64::from(group.preferred == Some(NodeId(1)));
        }
        for shards in [&idle, &busy, &idle, &busy] {
            model.shards.clone_from(shards);
            assert_eq!(model.run_minutes(1), []);
        }
        model.refuses_plan = true;
        let plans = model.converge();
        assert_eq!((plans.len(), !plans[0].targets.is_empty()), (1, moves_shards));
        assert!(model.read_skew() < 1.3, "{groups} groups: {}", model.read_skew());
    }
}

/// A shard that overloads any node is named, and does not wander.
#[test]
fn a_shard_that_no_move_can_help_is_named() {
    let mut model = ClusterModel::new(1, 6, 1, 6, 36);
    model.shards.iter_mut().for_each(|shard| (shard.bytes, shard.reads_per_minute) = (MIB, 6000));
    (model.shards[3].bytes, model.shards[20].reads_per_minute) = (200 * MIB, 6_000_000);
    let plans = model.converge();
    assert!(plans.iter().all(|plan| !plan.targets.contains_key(&ShardId(3))), "{plans:?}");
    let summary = model.summary();
    assert_eq!((summary.oversized_shards, summary.hot_shards), ([ShardId(3)].into(), [ShardId(20)].into()));
}
