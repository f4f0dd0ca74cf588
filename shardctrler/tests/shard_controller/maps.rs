//! What tests read from the controller's maps.

use common::btree::CollectBTree;
use proto::{ClusterMap, ShardMap};
use std::collections::BTreeMap;

/// The target of each shard.
pub fn targets(map: &ShardMap) -> Vec<u64> {
    map.runs.iter().flat_map(|run| std::iter::repeat_n(run.target.0, run.count as usize)).collect()
}

/// The old and the new target of each shard that has moved.
pub fn moved(before: &ShardMap, after: &ShardMap) -> Vec<(u64, u64)> {
    targets(before).into_iter().zip(targets(after)).filter(|(from, to)| from != to).collect()
}

/// Every shard has exactly one of these groups, and no group has two shards more than another.
pub fn check_balance(map: &ShardMap, groups: &[u64]) {
    let mut counts: BTreeMap<u64, u32> = groups.iter().map(|group| (*group, 0)).collect_map();
    for target in targets(map) {
        *counts.get_mut(&target).expect("a group that serves") += 1;
    }
    assert!(counts.values().max().unwrap() - counts.values().min().unwrap() <= 1, "{counts:?}");
}

/// The data groups on the map.
pub fn groups(map: &ClusterMap) -> Vec<u64> {
    map.groups.iter().map(|view| view.group.0).filter(|group| *group != 0).collect()
}
