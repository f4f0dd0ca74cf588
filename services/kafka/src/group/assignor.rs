//! The server-side assignors. Members are positions in a list, whose order the caller keeps stable.

use super::record::{PartitionId, PartitionSet, TopicMetadata};
use common::btree::CollectBTree;
use std::collections::{BTreeMap, BTreeSet};

/// Bounds the balancing of members with different subscriptions. Equal subscriptions need one pass.
const PASSES_MAX: usize = 16;

pub(super) struct SubscribedTopic {
    pub topic: TopicMetadata,
    /// Ascending, and not empty.
    pub subscribers: Vec<usize>,
}

/// Gives each subscriber one run of each topic. Topics with equal subscribers and sizes are split alike, as joins need it.
pub(super) fn assign_ranges(topics: &[SubscribedTopic], member_count: usize) -> Vec<PartitionSet> {
    let mut targets = vec![PartitionSet::new(); member_count];
    for SubscribedTopic { topic, subscribers } in topics {
        let (mut partitions, count) = (topic.partition_ids(), topic.partitions as usize);
        for (rank, member) in subscribers.iter().enumerate() {
            let share = count / subscribers.len() + usize::from(rank < count % subscribers.len());
            targets[*member].extend(partitions.by_ref().take(share));
        }
    }
    targets
}

/// Evens out the members' numbers of partitions, and moves a partition from its `previous` member only for that.
pub(super) fn assign_uniformly(topics: &[SubscribedTopic], previous: &[&PartitionSet]) -> Vec<PartitionSet> {
    let owners = previous
        .iter()
        .enumerate()
        .flat_map(|(member, set)| set.iter().map(move |each| (*each, member)))
        .collect_map();
    let mut loads = vec![0; previous.len()];
    // The pools with the least choice come first.
    let mut pools = BTreeMap::new();
    for SubscribedTopic { topic, subscribers } in topics {
        let pool = pools.entry((subscribers.len(), subscribers)).or_insert_with(PartitionPool::default);
        for partition in topic.partition_ids() {
            match owners.get(&partition).filter(|owner| subscribers.binary_search(owner).is_ok()) {
                Some(owner) => {
                    pool.shares.entry(*owner).or_default().insert(partition);
                    loads[*owner] += 1;
                }
                None => pool.unassigned.push(partition),
            }
        }
    }
    for ((_, subscribers), pool) in &mut pools {
        pool.distribute(subscribers, &mut loads);
    }
    for _ in 0..PASSES_MAX {
        let moves = pools.iter_mut().map(|((_, subscribers), pool)| pool.balance(subscribers, &mut loads));
        if moves.sum::<usize>() == 0 {
            break;
        }
    }
    let mut targets = vec![PartitionSet::new(); previous.len()];
    for (member, share) in pools.into_values().flat_map(|pool| pool.shares) {
        targets[member].extend(share);
    }
    targets
}

/// The partitions of all topics that have the same subscribers.
#[derive(Default)]
struct PartitionPool {
    unassigned: Vec<PartitionId>,
    shares: BTreeMap<usize, PartitionSet>,
}

impl PartitionPool {
    fn distribute(&mut self, subscribers: &[usize], loads: &mut [usize]) {
        let mut ranking = rank_by_load(subscribers, loads);
        for partition in self.unassigned.drain(..) {
            let (_, member) = ranking.pop_first().expect("a pool has subscribers");
            self.shares.entry(member).or_default().insert(partition);
            loads[member] += 1;
            ranking.insert((loads[member], member));
        }
    }

    /// Moves partitions from the busiest subscribers to the idlest, and returns how many.
    fn balance(&mut self, subscribers: &[usize], loads: &mut [usize]) -> usize {
        let (mut ranking, mut moves) = (rank_by_load(subscribers, loads), 0);
        while let Some((highest, donor)) = ranking.pop_last()
            && let Some(&(lowest, receiver)) = ranking.first()
            && highest > lowest + 1
        {
            let Some(partition) = self.shares.get_mut(&donor).and_then(PartitionSet::pop_last) else {
                continue;
            };
            self.shares.entry(receiver).or_default().insert(partition);
            (loads[donor], loads[receiver]) = (highest - 1, lowest + 1);
            ranking.pop_first();
            ranking.extend([(highest - 1, donor), (lowest + 1, receiver)]);
            moves += 1;
        }
        moves
    }
}

fn rank_by_load(members: &[usize], loads: &[usize]) -> BTreeSet<(usize, usize)> {
    members.iter().map(|member| (loads[*member], *member)).collect_set()
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::collection::{btree_set, vec};
    use proptest::prelude::*;

    fn topics(
        sizes: impl IntoIterator<Item = (u32, impl IntoIterator<Item = usize>)>,
    ) -> Vec<SubscribedTopic> {
        let topics = sizes.into_iter().zip(1..).map(|((partitions, subscribers), id)| SubscribedTopic {
            topic: TopicMetadata { id, partitions },
            subscribers: subscribers.into_iter().collect(),
        });
        topics.collect()
    }

    fn uniform(
        topics: &[SubscribedTopic],
        previous: &[PartitionSet],
        member_count: usize,
    ) -> Vec<PartitionSet> {
        let empty = PartitionSet::new();
        let previous: Vec<_> =
            (0..member_count).map(|member| previous.get(member).unwrap_or(&empty)).collect();
        assign_uniformly(topics, &previous)
    }

    /// A member gets the same partitions of topics of the same size.
    #[test]
    fn ranges_are_co_partitioned() {
        let targets = assign_ranges(&topics([(5, 0..2), (5, 0..2)]), 2);
        let indexes = |member: usize| targets[member].iter().map(|each| each.index).collect::<Vec<_>>();
        assert_eq!((indexes(0), indexes(1)), (vec![0, 0, 1, 1, 2, 2], vec![3, 3, 4, 4]));
    }

    proptest! {
        /// Each partition goes to one subscriber. With `uniform`, no other subscriber has two partitions fewer.
        #[test]
        fn every_partition_has_one_subscriber(rounds in vec(vec((1..12_u32, btree_set(0..6_usize, 1..6)), 0..6), 1..4)) {
            let mut even = Vec::new();
            for topics in rounds.into_iter().map(topics) {
                even = uniform(&topics, &even, 6);
                for targets in [&even, &assign_ranges(&topics, 6)] {
                    let total: u32 = topics.iter().map(|each| each.topic.partitions).sum();
                    prop_assert_eq!(targets.iter().flatten().count(), total as usize);
                    for SubscribedTopic { topic, subscribers } in &topics {
                        for partition in topic.partition_ids() {
                            prop_assert!(subscribers.iter().any(|each| targets[*each].contains(&partition)));
                            let load = even.iter().find(|target| target.contains(&partition)).unwrap().len();
                            prop_assert!(subscribers.iter().all(|each| even[*each].len() + 1 >= load));
                        }
                    }
                }
            }
        }

        /// Among equal subscriptions, partitions move only to a member that joins, or from one that leaves.
        #[test]
        fn uniform_is_sticky(sizes in vec(1..30_u32, 1..5), count in 1..8_usize) {
            let shared = |count| topics(sizes.iter().map(|size| (*size, 0..count)));
            let before = uniform(&shared(count), &[], count);
            let joined = uniform(&shared(count + 1), &before, count + 1);
            let left = uniform(&shared(count), &joined, count);
            prop_assert!((0..count).all(|each| joined[each].is_subset(&before[each]) && joined[each].is_subset(&left[each])));
        }
    }
}
