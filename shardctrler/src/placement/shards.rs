//! Assigns shards to groups.
//!
//! Each group's quota is its share by weight under Webster's method (Balinski and Young, "Fair Representation", 1982): each shard
//! in turn goes to the group with the highest weight / (2 · shards so far + 1). At equal weights no two quotas differ by more
//! than one. The method is coherent: adding, removing or reweighting a group moves shards only to or from that group. The largest
//! remainder method could also move shards between other groups.
//!
//! Ties go to the group that already has the shard, so that as few shards move as the weights allow: those of removed groups, and
//! those above a group's quota. They move only to groups below their quota, so other groups are unaffected.

use common::btree::CollectBTree;
use common::sort::SortIndirect;
use proto::GroupId;
use std::cmp::{Ordering, Reverse};
use std::collections::{BTreeMap, BinaryHeap};

/// A shard's current placement.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct CurrentShardPlacement {
    /// The group that will serve it.
    pub target: GroupId,
    /// The group that serves it.
    pub owner: GroupId,
    /// Its previous target, or its current one if that never changed.
    pub origin: GroupId,
    /// Whether a move of it has started.
    pub moving: bool,
}

/// Each group's quota of shards, given how many of `held` it has; `weights` are at least 1.
pub fn shard_quotas(
    held: &[CurrentShardPlacement],
    weights: &BTreeMap<GroupId, u32>,
) -> BTreeMap<GroupId, usize> {
    let targets = count_by_group(held.iter().map(|held| held.target));
    let homeless = held.iter().filter(|held| !weights.contains_key(&held.target));
    let origins = count_by_group(homeless.map(|held| held.origin));
    let claims = weights.iter().map(|(group, &weight)| {
        let held = count_for_group(&targets, group);
        GroupQuotaPriority {
            group: *group,
            weight,
            dealt: 0,
            held,
            claimed: held + count_for_group(&origins, group),
        }
    });
    let mut claims: BinaryHeap<GroupQuotaPriority> = claims.collect();
    for _ in held {
        let Some(mut best) = claims.peek_mut() else { break };
        best.dealt += 1;
    }
    claims.into_iter().map(|claim| (claim.group, claim.dealt)).collect_map()
}

/// A group's priority for the next shard; the greatest gets it.
#[derive(Debug, PartialEq, Eq)]
struct GroupQuotaPriority {
    group: GroupId,
    weight: u32,
    /// The shards allotted to it so far.
    dealt: usize,
    /// How many shards it has.
    held: usize,
    /// `held`, plus its former shards whose target group is gone.
    claimed: usize,
}

impl Ord for GroupQuotaPriority {
    fn cmp(&self, other: &Self) -> Ordering {
        // By weight / (2 · dealt + 1); among equals the group that has the shard already, then the one that
        // had it.
        let share = |one: &Self, than: &Self| u128::from(one.weight) * (2 * than.dealt as u128 + 1);
        let rest = |one: &Self| (one.held > one.dealt, one.claimed > one.dealt, Reverse(one.group));
        share(self, other).cmp(&share(other, self)).then_with(|| rest(self).cmp(&rest(other)))
    }
}

impl PartialOrd for GroupQuotaPriority {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

/// The target group of each shard, in the order of `held`. Empty `weights` leave everything where it is.
pub fn assign_shards(held: &[CurrentShardPlacement], weights: &BTreeMap<GroupId, u32>) -> Vec<GroupId> {
    let mut targets: Vec<GroupId> = held.iter().map(|held| held.target).collect();
    let quotas = shard_quotas(held, weights);
    if quotas.is_empty() {
        return targets;
    }
    let counts = count_by_group(targets.iter().copied());
    let room =
        quotas.iter().map(|(&group, &quota)| (group, quota.saturating_sub(count_for_group(&counts, &group))));
    let mut room = GroupFreeSlots(room.filter(|(_, more)| *more > 0).collect_map());

    let mut movers = Vec::new();
    let mut kept: BTreeMap<GroupId, Vec<usize>> = BTreeMap::new();
    for (shard, held) in held.iter().enumerate() {
        match quotas.contains_key(&held.target) {
            true => kept.entry(held.target).or_default().push(shard),
            false => movers.push(shard),
        }
    }
    for (group, mut kept) in kept {
        let quota = quotas.get(&group).copied().unwrap_or(0);
        let surplus = kept.len().saturating_sub(quota);
        kept.sort_indirect_by_key(|&shard| reassignment_cost(&held[shard], &room));
        movers.extend(&kept[..surplus]);
    }
    movers.sort_unstable();

    // Prefer the group that has the shard's data, then the shard's previous target.
    movers.retain(|&shard| !room.try_assign(held[shard].owner, &mut targets[shard]));
    movers.retain(|&shard| !room.try_assign(held[shard].origin, &mut targets[shard]));
    for shard in movers {
        let widest = room
            .most_free_group()
            .expect("quotas sum up to all shards, so there is room for each that moves");
        room.try_assign(widest, &mut targets[shard]);
    }
    targets
}

/// How many more shards each group should get; at least 1.
struct GroupFreeSlots(BTreeMap<GroupId, usize>);

impl GroupFreeSlots {
    fn has_free_slot(&self, group: GroupId) -> bool {
        self.0.contains_key(&group)
    }

    /// Assigns a shard to `group` if it has a free slot.
    fn try_assign(&mut self, group: GroupId, target: &mut GroupId) -> bool {
        let Some(left) = self.0.get_mut(&group) else { return false };
        *target = group;
        *left -= 1;
        if *left == 0 {
            self.0.remove(&group);
        }
        true
    }

    /// The group with the most free slots.
    fn most_free_group(&self) -> Option<GroupId> {
        self.0.iter().max_by_key(|(group, room)| (**room, Reverse(**group))).map(|(&group, _)| group)
    }
}

fn count_by_group(groups: impl Iterator<Item = GroupId>) -> BTreeMap<GroupId, usize> {
    let mut counts = BTreeMap::new();
    groups.for_each(|group| *counts.entry(group).or_default() += 1);
    counts
}

fn count_for_group(counts: &BTreeMap<GroupId, usize>, group: &GroupId) -> usize {
    counts.get(group).copied().unwrap_or(0)
}

/// The cost of changing a shard's target. It is lowest if its owner has a free slot or the copy is still to come, higher if
/// it needs a new copy, and highest if a copy in progress would be lost.
fn reassignment_cost(held: &CurrentShardPlacement, room: &GroupFreeSlots) -> u8 {
    let due = held.owner != held.target;
    if due && room.has_free_slot(held.owner) {
        0
    } else if held.moving {
        4
    } else if due {
        1
    } else if room.has_free_slot(held.origin) {
        2
    } else {
        3
    }
}
