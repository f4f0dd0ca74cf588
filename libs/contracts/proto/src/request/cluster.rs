//! The cluster as a node describes it to clients.

use crate::{GroupId, Limits, NodeId, SHARDS_MAX, ShardId, shard_of, strip_url_scheme};
use common::sort::SortIndirect;

/// The most nodes or groups that a description may list.
const MEMBERS_MAX: usize = 1 << 14;

/// A cluster's nodes, groups and shard assignment.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ClusterTopology {
    /// The cluster's name.
    pub name: String,
    /// The epoch of the node's shard map; 0 if it reported none. The higher epoch wins.
    pub epoch: u64,
    /// The number of shards, fixed at bootstrap.
    pub shards: u32,
    /// The size limits of the node that described the cluster. The client does not send larger keys, values or batches.
    pub limits: Limits,
    /// Its nodes, by id.
    pub nodes: Vec<TopologyNode>,
    /// Its data groups, by id.
    pub groups: Vec<TopologyGroup>,
    /// `shard_groups[s]` is the group that holds shard `s`; one for each shard.
    pub shard_groups: Vec<GroupId>,
}

/// A node of a [`ClusterTopology`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TopologyNode {
    /// Its id.
    pub id: NodeId,
    /// The address of its HTTP front end, `host:port`.
    pub http: String,
}

/// A group of a [`ClusterTopology`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TopologyGroup {
    /// Its id.
    pub id: GroupId,
    /// The leader, as far as the answering node knows.
    pub leader: Option<NodeId>,
    /// The term of that leader.
    pub term: u64,
    /// The nodes that hold a replica.
    pub replicas: Vec<NodeId>,
}

impl ClusterTopology {
    /// Checks and sorts a node's description, and fills `shard_groups` from its `(first shard, last shard, group)` ranges.
    ///
    /// # Errors
    /// What is wrong with the description.
    pub fn with_shard_ranges(mut self, ranges: &[(u32, u32, u64)]) -> Result<Self, String> {
        if !(1..=SHARDS_MAX).contains(&self.shards) {
            return Err(format!("number of shards is out of bounds: {}", self.shards));
        }
        if self.nodes.is_empty() || self.nodes.len().max(self.groups.len()) > MEMBERS_MAX {
            return Err(format!("number of nodes or groups is out of bounds: {}", self.nodes.len()));
        }
        if self.epoch == 0 && ranges.is_empty() {
            return Err("the cluster has not formed, or the node has not reached it yet".to_owned());
        }
        for node in &mut self.nodes {
            node.http = strip_url_scheme(&node.http)?;
        }
        self.nodes.sort_indirect_by_key(|node| node.id);
        self.groups.sort_indirect_by_key(|group| group.id);
        Ok(Self { shard_groups: expand_shard_ranges(self.shards, ranges)?, ..self })
    }

    /// The shard that `key` belongs to.
    pub fn shard_of(&self, key: impl AsRef<[u8]>) -> ShardId {
        shard_of(key.as_ref(), self.shards)
    }

    /// The group that holds `shard`.
    ///
    /// # Panics
    /// If `shard` is not below [`shards`](Self::shards).
    pub fn group_of(&self, shard: ShardId) -> GroupId {
        self.shard_groups[shard.0 as usize]
    }

    /// The group called `id`.
    pub fn group(&self, id: GroupId) -> Option<&TopologyGroup> {
        self.groups.binary_search_by_key(&id, |group| group.id).ok().map(|at| &self.groups[at])
    }
}

impl TopologyGroup {
    /// A group from the plain numbers of a node's description.
    pub fn new(id: u64, leader: Option<u64>, term: u64, replicas: &[u64]) -> Self {
        let replicas = replicas.iter().copied().map(NodeId).collect();
        Self { id: GroupId(id), leader: leader.map(NodeId), term, replicas }
    }
}

/// One group for each shard, from ranges that must cover every shard once.
fn expand_shard_ranges(shards: u32, ranges: &[(u32, u32, u64)]) -> Result<Vec<GroupId>, String> {
    let mut groups = vec![None; shards as usize];
    for &(first, last, group) in ranges {
        if first > last || last >= shards {
            return Err(format!("shard range is out of bounds: {first} to {last}"));
        }
        for slot in &mut groups[first as usize..=last as usize] {
            if slot.replace(GroupId(group)).is_some() {
                return Err(format!("shard range overlaps another: {first} to {last}"));
            }
        }
    }
    let all: Option<Vec<GroupId>> = groups.into_iter().collect();
    all.ok_or_else(|| "shard ranges leave a gap".to_owned())
}
