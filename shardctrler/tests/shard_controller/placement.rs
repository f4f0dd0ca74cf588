//! Properties of placement, each held against what is best, found by trying all that there is or by a
//! formula.

use common::btree::CollectBTree;
use proptest::prelude::*;
use proto::{GroupId, NodeId};
use shardctrler::placement::{
    CurrentShardPlacement, LeaderCandidates, PlacementNode, assign_shards, balance_leaders,
    place_group_replicas, shard_quotas,
};
use std::collections::{BTreeMap, BTreeSet};

/// Shards as they lie after some history: targets among groups 0 to 6, of which some are gone.
fn held() -> impl Strategy<Value = Vec<CurrentShardPlacement>> {
    let shard = (0..7_u64, 0..7_u64, 0..7_u64, any::<bool>()).prop_map(|(target, owner, origin, moving)| {
        CurrentShardPlacement {
            target: GroupId(target),
            owner: GroupId(if moving { owner } else { target }),
            origin: GroupId(origin),
            moving: moving && owner != target,
        }
    });
    prop::collection::vec(shard, 0..60)
}

fn weights(weight: std::ops::Range<u32>) -> impl Strategy<Value = BTreeMap<GroupId, u32>> {
    prop::collection::btree_map((1..9_u64).prop_map(GroupId), weight, 1..6)
}

/// A shard at rest on `target`, which came from `origin`.
fn at(target: GroupId, origin: GroupId) -> CurrentShardPlacement {
    CurrentShardPlacement { target, owner: target, origin, moving: false }
}

fn counts(groups: impl IntoIterator<Item = GroupId>) -> BTreeMap<GroupId, usize> {
    let mut counts = BTreeMap::new();
    groups.into_iter().for_each(|group| *counts.entry(group).or_default() += 1);
    counts
}

/// The fewest shards that must change their target so that no two groups differ by more than one: over every
/// choice of the groups that have one more.
fn fewest_moves(held: &[CurrentShardPlacement], groups: &[GroupId]) -> usize {
    let targets = counts(held.iter().map(|held| held.target));
    let has = |group: &GroupId| targets.get(group).copied().unwrap_or(0);
    let (base, extra) = (held.len() / groups.len(), held.len() % groups.len());
    let choices = (0..1_u32 << groups.len()).filter(|choice| choice.count_ones() as usize == extra);
    let kept = choices.map(|choice| {
        let quota = |i: usize| base + usize::from(choice >> i & 1 == 1);
        (0..groups.len()).map(|i| has(&groups[i]).min(quota(i))).sum::<usize>()
    });
    held.len() - kept.max().expect("there is a choice")
}

proptest! {
    /// At equal weights no group has two shards more than another, and no assignment that is so balanced
    /// moves fewer.
    #[test]
    fn balanced_by_the_fewest_moves(held in held(), weights in weights(3..4)) {
        let after = assign_shards(&held, &weights);
        let count = counts(after.iter().copied());
        let count_of = |group| count.get(group).copied().unwrap_or(0);
        let (least, most) = (weights.keys().map(count_of).min(), weights.keys().map(count_of).max());
        prop_assert!(most <= least.map(|least| least + 1));
        prop_assert_eq!(count.values().sum::<usize>(), held.len());
        let moved = held.iter().zip(&after).filter(|(held, after)| held.target != **after).count();
        prop_assert_eq!(moved, fewest_moves(&held, &weights.keys().copied().collect::<Vec<_>>()));
    }

    /// Shares follow the weights: no group would come closer to its own by taking a shard of another than
    /// that one would move away. Shards move only from groups that are gone or have too many, to groups that
    /// have too few: a group that gives takes nothing.
    #[test]
    fn weighted_and_nothing_between_bystanders(held in held(), weights in weights(1..9)) {
        let after = assign_shards(&held, &weights);
        let before_count = counts(held.iter().map(|held| held.target));
        let count = counts(after.iter().copied());
        let quotas = shard_quotas(&held, &weights);
        for (group, &weight) in &weights {
            let has = count.get(group).copied().unwrap_or(0);
            prop_assert_eq!(has, quotas[group]);
            for (other, &its) in &weights {
                prop_assert!((2 * has as i64 - 1) * i64::from(its) <= (2 * quotas[other] as i64 + 1) * i64::from(weight));
            }
            let had = before_count.get(group).copied().unwrap_or(0);
            let moved = || held.iter().zip(&after).filter(|(held, to)| held.target != **to);
            let took = moved().filter(|(_, to)| *to == group).count();
            let gave = moved().filter(|(held, _)| held.target == *group).count();
            prop_assert_eq!((took, gave), (has.saturating_sub(had), had.saturating_sub(has)));
        }
        prop_assert!(after.iter().all(|group| weights.contains_key(group)));
        let again = held.iter().zip(&after).map(|(held, &target)| CurrentShardPlacement { target, ..*held });
        prop_assert_eq!(assign_shards(&again.collect::<Vec<_>>(), &weights), after, "what is balanced stays");
    }

    /// A group that comes, goes or changes its weight gives or takes, and no other does both: no shard moves
    /// between bystanders, whatever the weights.
    #[test]
    fn bystanders_exchange_nothing(held in held(), weights in weights(1..9), weight in 1..9_u32, one in 1..9_u64) {
        let one = GroupId(one);
        let again = |targets: &[GroupId]| -> Vec<CurrentShardPlacement> {
            held.iter().zip(targets).map(|(held, &target)| CurrentShardPlacement { target, ..*held }).collect()
        };
        let mut changed = weights.clone();
        changed.insert(one, weight);
        for (before, after) in [(&weights, &changed), (&changed, &weights)] {
            let from = assign_shards(&held, before);
            let to = assign_shards(&again(&from), after);
            let mut moved = from.iter().zip(&to).filter(|(from, to)| from != to);
            prop_assert!(moved.all(|(&from, &to)| from == one || to == one), "{from:?} {to:?}");
        }
    }

    /// A group that is added and removed again leaves every shard where it was, whatever the weights.
    #[test]
    fn what_is_undone_is_as_before(shards in 1..200_usize, weights in weights(1..4), weight in 1..4_u32) {
        let settled = |targets: &[GroupId], origins: &[GroupId]| -> Vec<CurrentShardPlacement> {
            targets.iter().zip(origins).map(|(&target, &origin)| at(target, origin)).collect()
        };
        let before = assign_shards(&vec![at(GroupId(0), GroupId(0)); shards], &weights);
        let mut more = weights.clone();
        more.insert(GroupId(99), weight);
        let with = assign_shards(&settled(&before, &before), &more);
        prop_assert_eq!(assign_shards(&settled(&with, &before), &weights), before);
    }
}

/// By largest remainders, a sixth group's coming sent a shard from group 3 to group 4: found by
/// `what_is_undone_is_as_before`.
#[test]
fn newcomers_move_nothing_between_others() {
    let mut weights: BTreeMap<GroupId, u32> = (1..).map(GroupId).zip([3, 2, 3, 1, 3]).collect_map();
    let five = assign_shards(&[at(GroupId(0), GroupId(0)); 6], &weights);
    let held: Vec<CurrentShardPlacement> = five.iter().map(|&target| at(target, target)).collect();
    for (weight, given) in [(1, 0), (2, 1)] {
        weights.insert(GroupId(99), weight);
        let moved = held.iter().zip(assign_shards(&held, &weights)).filter(|(held, to)| held.target != *to);
        assert_eq!(moved.map(|(_, to)| to).collect::<Vec<_>>(), vec![GroupId(99); given]);
    }
}

/// Placement first reassigns a shard whose move has not started, then one that needs a new copy, and last one that is moving. A
/// shard returns to the group that has its data.
#[test]
fn cheap_shards_move_first() {
    let weights: BTreeMap<GroupId, u32> = [(GroupId(1), 1), (GroupId(2), 1)].into();
    let held = |owner, moving| CurrentShardPlacement {
        target: GroupId(1),
        owner: GroupId(owner),
        origin: GroupId(1),
        moving,
    };
    let all = [held(3, true), held(1, false), held(3, false), held(2, true)];
    let (one, two) = (GroupId(1), GroupId(2));
    assert_eq!(assign_shards(&all, &weights), [one, one, two, two]);
    assert_eq!(assign_shards(&all[..2], &weights), [one, two]);
}

/// Nodes with zone, weight and fitness, and groups placed on them anyhow.
#[derive(Clone, Debug)]
struct Cluster {
    nodes: BTreeMap<NodeId, (String, u32, bool)>,
    groups: BTreeMap<GroupId, BTreeSet<NodeId>>,
}

impl Cluster {
    /// Fit nodes of these weights in one zone, once so many new groups have come to rest on them.
    fn of_weights(weights: &[u32], groups: u64) -> Self {
        let nodes = (1..).zip(weights).map(|(id, &weight)| (NodeId(id), (String::new(), weight, true)));
        let groups = (1..=groups).map(|group| (GroupId(group), BTreeSet::new())).collect();
        Self { nodes: nodes.collect(), groups }.settled()
    }

    fn sites(&self) -> BTreeMap<NodeId, PlacementNode<'_>> {
        assert!(self.nodes.values().all(|(_, weight, _)| *weight > 0));
        self.nodes
            .iter()
            .map(|(&id, (zone, weight, fit))| (id, PlacementNode { zone, weight: *weight, fit: *fit }))
            .collect_map()
    }

    fn fit(&self) -> BTreeSet<NodeId> {
        self.nodes.iter().filter(|(_, node)| node.2).map(|(&id, _)| id).collect_set()
    }

    fn place(&self) -> BTreeMap<GroupId, BTreeSet<NodeId>> {
        place_group_replicas(&self.sites(), &self.groups, 3)
    }

    /// Placed again and again, until nothing changes any more.
    fn settled(&self) -> Self {
        let mut cluster = self.clone();
        for _ in 0..200 {
            let groups = cluster.place();
            if groups == cluster.groups {
                return cluster;
            }
            cluster.groups = groups;
        }
        panic!("placement comes to rest");
    }

    fn loads(&self) -> BTreeMap<NodeId, usize> {
        let mut loads: BTreeMap<NodeId, usize> = self.fit().into_iter().map(|node| (node, 0)).collect_map();
        self.groups.values().flatten().for_each(|node| *loads.entry(*node).or_default() += 1);
        loads
    }
}

fn cluster(zones: u8, weight: std::ops::Range<u32>) -> impl Strategy<Value = Cluster> {
    let node = (0..zones, weight, prop::bool::weighted(0.8));
    let nodes = prop::collection::btree_map((1..10_u64).prop_map(NodeId), node, 1..9);
    let on = prop::collection::vec(any::<prop::sample::Index>(), 0..4);
    (nodes, prop::collection::vec(on, 1..10)).prop_map(|(nodes, groups)| {
        let ids: Vec<NodeId> = nodes.keys().copied().collect();
        let groups = groups.into_iter().map(|on| on.iter().map(|index| *index.get(&ids)).collect());
        let groups = (1..).map(GroupId).zip(groups).collect();
        let nodes = nodes
            .into_iter()
            .map(|(id, (zone, weight, fit))| (id, (format!("z{zone}"), weight, fit)))
            .collect();
        Cluster { nodes, groups }
    })
}

proptest! {
    /// Every group gets its replicas as far as there are fit nodes; it never shrinks, gives up one replica at
    /// most on a node that is fit, and is given none on one that is not.
    #[test]
    fn groups_have_their_replicas(cluster in cluster(3, 1..4)) {
        let (placed, fit) = (cluster.place(), cluster.fit());
        prop_assert_eq!(&placed, &cluster.place(), "the same again");
        for (group, before) in &cluster.groups {
            let after = &placed[group];
            prop_assert!(after.len() >= before.len() && after.len() <= 3);
            prop_assert!(after.len() == 3 || fit.iter().all(|node| after.contains(node)));
            let unfit = after.difference(&fit).count();
            prop_assert!(unfit == 0 || fit.iter().all(|node| after.contains(node)), "there is another place");
            prop_assert!(before.difference(after).filter(|node| fit.contains(node)).count() <= 1);
            prop_assert!(after.difference(before).all(|node| fit.contains(node)));
        }
    }

    /// At rest replicas are in as many zones as there can be.
    #[test]
    fn zones_are_spread(cluster in cluster(4, 1..4)) {
        let cluster = cluster.settled();
        let zone = |node: &NodeId| cluster.nodes[node].0.clone();
        let zones: BTreeSet<String> = cluster.fit().iter().map(zone).collect_set();
        for replicas in cluster.groups.values() {
            if replicas.iter().all(|node| cluster.nodes[node].2) {
                let spread: BTreeSet<String> = replicas.iter().map(zone).collect_set();
                prop_assert_eq!(spread.len(), zones.len().min(replicas.len()));
            }
        }
    }

    /// At rest, in one zone and at equal weights, no fit node has two replicas more than another, unless one
    /// that is not fit has to stand in.
    #[test]
    fn loads_are_even(cluster in cluster(1, 1..2)) {
        let cluster = cluster.settled();
        let fit = cluster.fit();
        if fit.len() >= 3 {
            let loads = cluster.loads();
            let of_fit = || fit.iter().map(|node| loads[node]);
            prop_assert!(of_fit().max() <= of_fit().min().map(|least| least + 1), "{:?}", loads);
        }
    }

    /// A node that joins an even cluster takes its share and nothing else moves: every change is to the new
    /// node.
    #[test]
    fn a_join_moves_to_the_new_node_only(nodes in 3..8_u64, groups in 1..20_u64) {
        let before = Cluster::of_weights(&vec![1; nodes as usize], groups);
        let mut joined = before.clone();
        joined.nodes.insert(NodeId(nodes + 1), (String::new(), 1, true));
        let after = joined.place();
        let mut gained = 0;
        for (group, replicas) in &before.groups {
            for new in after[group].difference(replicas) {
                prop_assert_eq!(*new, NodeId(nodes + 1));
                gained += 1;
            }
        }
        prop_assert_eq!(gained, 3 * before.groups.len() / (nodes as usize + 1));
    }

    /// A node that is fit no more moves only what was on it.
    #[test]
    fn a_death_moves_only_its_own(
        (nodes, groups) in (4..8_u64, 1..20_u64),
        dead in any::<prop::sample::Index>(),
    ) {
        let mut cluster = Cluster::of_weights(&vec![1; nodes as usize], groups);
        let dead = NodeId(1 + dead.index(nodes as usize) as u64);
        cluster.nodes.entry(dead).and_modify(|node| node.2 = false);
        for (group, after) in cluster.place() {
            let before = &cluster.groups[&group];
            let kept: BTreeSet<NodeId> = before.iter().copied().filter(|node| *node != dead).collect_set();
            prop_assert!(!before.contains(&dead) || after.is_superset(&kept) && !after.contains(&dead));
        }
    }

    /// Weights share out replicas: a node of weight two carries twice as many as one of weight one, give or
    /// take one.
    #[test]
    fn weighted_nodes_carry_more(groups in 1..30_u64) {
        let cluster = Cluster::of_weights(&[2, 1, 1, 1, 1, 1, 1], groups);
        let loads = cluster.loads();
        let share = 3.0 * cluster.groups.len() as f64 / 8.0;
        prop_assert!((loads[&NodeId(1)] as f64 - 2.0 * share).abs() <= 2.0, "{:?}", loads);
    }
}

fn candidates() -> impl Strategy<Value = BTreeMap<GroupId, LeaderCandidates>> {
    let nodes = || prop::collection::btree_set((1..6_u64).prop_map(NodeId), 0..4);
    let group = (nodes(), prop::option::of((1..6_u64).prop_map(NodeId)));
    prop::collection::vec(group, 0..6).prop_map(|groups| {
        let groups = groups.into_iter().map(|(nodes, current)| LeaderCandidates { current, nodes });
        (1..).map(GroupId).zip(groups).collect()
    })
}

/// The most even that leaders can be: the least sum of squares over every choice.
fn most_even(groups: &[&LeaderCandidates], loads: &mut BTreeMap<NodeId, usize>) -> usize {
    let Some((first, rest)) = groups.split_first() else {
        return loads.values().map(|load| load * load).sum();
    };
    let choices = first.nodes.iter().map(|node| {
        *loads.entry(*node).or_default() += 1;
        let even = most_even(rest, loads);
        loads.entry(*node).and_modify(|load| *load -= 1);
        even
    });
    choices.min().unwrap_or_else(|| most_even(rest, loads))
}

proptest! {
    /// Leaders are as even as the candidates allow, each group is led by a candidate if it has one, and what
    /// is even stays as it is.
    #[test]
    fn leaders_are_as_even_as_can_be(groups in candidates()) {
        let chosen = balance_leaders(&groups);
        for (group, candidates) in &groups {
            prop_assert_eq!(chosen.contains_key(group), !candidates.nodes.is_empty());
            prop_assert!(chosen.get(group).is_none_or(|node| candidates.nodes.contains(node)));
        }
        let mut loads: BTreeMap<NodeId, usize> = BTreeMap::new();
        chosen.values().for_each(|node| *loads.entry(*node).or_default() += 1);
        let squares: usize = loads.values().map(|load| load * load).sum();
        prop_assert_eq!(squares, most_even(&groups.values().collect::<Vec<_>>(), &mut BTreeMap::new()));
        let again = groups.iter().map(|(&group, candidates)| {
            (group, LeaderCandidates { current: chosen.get(&group).copied(), ..candidates.clone() })
        });
        prop_assert_eq!(balance_leaders(&again.collect()), chosen);
    }
}
