//! What all simulated clusters share: the hosts' addresses, and how a node is configured and started.

use crate::plan::SHARDS;
use kvserver::{JoinConfig, Node, NodeConfig, NodeDependencies, ServiceHttpHooks, StartError};
use proto::NodeId;
use raftstore::{Disk, Network, RaftMemberAddresses, SimulatedDisk, SimulatedNetwork, WallClockSource};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

/// A node's host.
pub fn host(node: u64) -> String {
    format!("10.0.0.{node}")
}

/// Where a node serves clients.
pub fn http_address(node: u64) -> String {
    format!("{}:7101", host(node))
}

pub(crate) fn peer_address(node: u64) -> String {
    format!("{}:7201", host(node))
}

/// The settings of `node` in a cluster that the nodes from 1 to `founders` form with so many data groups. A later node joins.
pub fn config(node: u64, founders: u64, groups: u32) -> NodeConfig {
    let address = |node| RaftMemberAddresses { peer: peer_address(node), http: http_address(node) };
    let (members, join) = if node <= founders {
        ((1..=founders).map(|node| (NodeId(node), address(node))).collect(), None)
    } else {
        let seeds = (1..=founders).map(peer_address).collect();
        (BTreeMap::new(), Some(JoinConfig { seeds, address: address(node) }))
    };
    NodeConfig {
        peer_listen: peer_address(node),
        http_listen: http_address(node),
        join,
        groups,
        shards: SHARDS,
        ..NodeConfig::founder("simulation", NodeId(node), members)
    }
}

/// An empty disk on which a sync takes `sync_delay`.
pub fn empty_disk(sync_delay: Duration) -> SimulatedDisk {
    let disk = SimulatedDisk::new();
    disk.set_sync_delay(sync_delay);
    disk
}

/// What a node runs on.
pub fn dependencies(
    disk: impl Disk + 'static,
    peers: Arc<dyn Network>,
    clients: Arc<dyn Network>,
    clock: impl WallClockSource + 'static,
) -> NodeDependencies {
    let (disk, clock) = (Arc::new(disk), Arc::new(clock));
    NodeDependencies { disk: Some(disk), network: peers, clients, clock, ..NodeDependencies::default() }
}

/// Starts a node that runs no services. A cluster that it founds has so many `replicas`.
///
/// # Errors
/// The node's reason.
pub async fn start_store(
    config: NodeConfig,
    dependencies: NodeDependencies,
    replicas: u32,
) -> Result<Node, StartError> {
    let hooks =
        ServiceHttpHooks::new(|_| Vec::new()).with_cut_off_detection().with_founding_replicas(replicas);
    Node::start_with_services(config, dependencies, hooks).await
}

/// Breaks the connections that one host makes to another; if `is_silent`, by dropping their packets.
pub fn block_connections(network: &SimulatedNetwork, from: &str, to: &str, is_silent: bool) {
    if is_silent {
        network.drop_connections(from, to);
    } else {
        network.reject(from, to);
        network.reset(from, to);
    }
}
