//! The shape of a cluster, and the addresses and settings of its nodes.

use common::btree::CollectBTree;
use kvserver::{JoinConfig, NodeConfig};
use proto::NodeId;
use raftstore::RaftMemberAddresses;
use std::collections::BTreeMap;
use std::time::Duration;

/// What all nodes of a cluster share.
#[derive(Clone, Copy, Debug)]
pub struct ClusterConfig {
    /// The cluster's name; default `simulation`.
    pub name: &'static str,
    /// How many nodes found the cluster; default 3.
    pub founders: u64,
    /// The data groups at founding; default 1.
    pub groups: u32,
    /// The number of shards; default 16.
    pub shards: u32,
    /// Where a node listens; default [`address`].
    pub address: fn(u64) -> RaftMemberAddresses,
    /// How long a new disk takes to sync; default zero.
    pub sync_delay: Duration,
    /// Decides what [crashes](crate::SimulatedCluster::crash) leave of unsynced writes; default 0.
    pub crash_seed: u64,
    /// A start that takes longer panics; by default there is no limit.
    pub start_timeout: Option<Duration>,
}

impl Default for ClusterConfig {
    fn default() -> Self {
        Self {
            name: "simulation",
            founders: 3,
            groups: 1,
            shards: 16,
            address,
            sync_delay: Duration::ZERO,
            crash_seed: 0,
            start_timeout: None,
        }
    }
}

impl ClusterConfig {
    /// The settings of a founder, or of a later node that joins through the founders.
    pub fn node_config(&self, node: u64) -> NodeConfig {
        let (address, founders) = (self.address, 1..=self.founders);
        let (members, join) = if founders.contains(&node) {
            (founders.map(|node| (NodeId(node), address(node))).collect_map(), None)
        } else {
            let seeds = founders.map(|node| address(node).peer).collect();
            (BTreeMap::new(), Some(JoinConfig { seeds, address: address(node) }))
        };
        let RaftMemberAddresses { peer, http } = address(node);
        NodeConfig {
            peer_listen: peer,
            http_listen: http,
            join,
            groups: self.groups,
            shards: self.shards,
            ..NodeConfig::founder(self.name, NodeId(node), members)
        }
    }

    pub(crate) fn host(&self, node: u64) -> String {
        host_of(&(self.address)(node).peer).to_owned()
    }
}

/// A node's default host.
pub fn host(node: u64) -> String {
    format!("10.0.0.{node}")
}

/// Where a node serves clients by default.
pub fn http_address(node: u64) -> String {
    format!("{}:7101", host(node))
}

/// A node's default addresses.
pub fn address(node: u64) -> RaftMemberAddresses {
    RaftMemberAddresses { peer: format!("{}:7201", host(node)), http: http_address(node) }
}

pub(crate) fn host_of(address: &str) -> &str {
    address.rsplit_once(':').map_or(address, |(host, _)| host)
}
