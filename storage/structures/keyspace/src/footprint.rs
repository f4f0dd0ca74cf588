//! What a unit needs from the cluster. It selects the unit's lane, and shows whether an outage concerns the unit.

use crate::read_cache::StoreKey;
use client::ClusterTopology;
use proto::GroupId;
use std::collections::BTreeSet;

/// The keys that a unit's commands name, and whatever its evaluations have used beyond them.
#[derive(Clone, Debug, Default)]
pub(crate) struct Footprint {
    pub(crate) heads: BTreeSet<StoreKey>,
    pub(crate) uses_clock: bool,
    /// Whether a script iterates over all keys.
    pub(crate) lists_keys: bool,
}

/// A part of the cluster that can be down by itself.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Dependency {
    Group(GroupId),
    AllGroups,
    /// The group that keeps the cluster time.
    Clock,
}

/// The group that serves a key of the store.
pub(crate) fn group_of_key(cluster: &ClusterTopology, key: &[u8]) -> GroupId {
    cluster.group_of(cluster.shard_of(key))
}

impl Footprint {
    /// The group of each head.
    pub(crate) fn groups(&self, cluster: &ClusterTopology) -> impl Iterator<Item = GroupId> {
        self.heads.iter().map(|(_, key)| group_of_key(cluster, key))
    }

    pub(crate) fn dependencies(&self, cluster: &ClusterTopology) -> impl Iterator<Item = Dependency> {
        let groups = self.groups(cluster).map(Dependency::Group);
        groups
            .chain(self.lists_keys.then_some(Dependency::AllGroups))
            .chain(self.uses_clock.then_some(Dependency::Clock))
    }
}
