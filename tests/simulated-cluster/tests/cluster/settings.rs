//! The settings, names and addresses of a test's nodes.

use common::btree::CollectBTree;
use kvserver::{HttpConfig, NodeConfig};
use proto::{GroupId, Limits, NodeId};
use raftstore::{HostConfig, RaftConfig, RaftMemberAddresses, StorageConfig, TransportConfig};
use simulated_cluster::ClusterConfig;
use std::collections::BTreeMap;

/// After so many bytes of log a snapshot is made, in tests that have any: some ten small entries.
pub(crate) const SNAPSHOT_LOG_BYTES: u64 = 2_000;

/// How many shards the examination has.
pub(crate) const EXAMINED_SHARDS: u32 = 10;

/// The nodes of most tests.
pub(crate) const NODES: [u64; 3] = [1, 2, 3];

/// How many shards most tests have.
pub(crate) const SHARDS: u32 = 16;

/// Node settings other than identity.
#[derive(Clone)]
pub(crate) struct Settings {
    /// How many nodes found the cluster.
    pub(crate) nodes: u64,
    pub(crate) shards: u32,
    /// Decides what a crash leaves on a disk, and the clerks' choices.
    pub(crate) seed: u64,
    pub(crate) groups: u32,
    pub(crate) limits: Limits,
    pub(crate) raft: RaftConfig,
    pub(crate) transport: TransportConfig,
    pub(crate) http: HttpConfig,
}

impl Default for Settings {
    fn default() -> Self {
        let raft = RaftConfig {
            heartbeat_interval_ms: 50,
            election_timeout_ms_min: 250,
            election_timeout_ms_max: 450,
            ..RaftConfig::default()
        };
        let transport = TransportConfig {
            connect_timeout_ms: 300,
            silence_timeout_ms: 500,
            ..TransportConfig::default()
        };
        let (limits, http) = (Limits::default(), HttpConfig::default());
        Self { nodes: 3, shards: SHARDS, seed: 0, groups: 1, limits, raft, transport, http }
    }
}

impl Settings {
    pub(crate) fn groups(groups: u32) -> Self {
        Self { groups, ..Self::default() }
    }

    /// For a row of the examination.
    pub(crate) fn examined(nodes: u64, groups: u32, seed: u64) -> Self {
        let seed = test_support::seed_of(seed);
        println!("seed {seed}");
        Self { nodes, shards: EXAMINED_SHARDS, seed, ..Self::groups(groups) }
    }

    /// Snapshots after some ten small entries, and nothing kept behind them.
    pub(crate) fn with_snapshots(mut self) -> Self {
        self.raft.snapshot_log_bytes_min = SNAPSHOT_LOG_BYTES;
        self.raft.log_bytes_kept = 0;
        self
    }

    /// The bootstrap configuration of one of a cluster's `members`.
    pub(crate) fn node_config(&self, node: u64, members: impl IntoIterator<Item = u64>) -> NodeConfig {
        let members = members.into_iter().map(|node| (NodeId(node), address(node))).collect();
        NodeConfig {
            // It need not be among the members of its cluster.
            peer_listen: address(node).peer,
            http_listen: "127.0.0.1:0".into(),
            groups: self.groups,
            shards: self.shards,
            limits: self.limits,
            raft: self.raft.clone(),
            transport: self.transport.clone(),
            http: self.http.clone(),
            ..NodeConfig::founder("test", NodeId(node), members)
        }
    }
}

/// A cluster with this suite's name and addresses.
pub(crate) fn cluster_config(founders: u64) -> ClusterConfig {
    ClusterConfig { name: "test", founders, address, ..ClusterConfig::default() }
}

/// The configuration of a bare Raft host in the place of a node.
pub(crate) fn host_config(node: u64, raft: RaftConfig) -> HostConfig {
    let (storage, transport) = (StorageConfig::default(), TransportConfig::default());
    HostConfig {
        cluster: "test".into(),
        node: NodeId(node),
        listen: address(node).peer,
        raft,
        storage,
        transport,
    }
}

/// The host that a node is on, unless it has moved.
pub(crate) fn host(node: u64) -> String {
    format!("n{node}")
}

/// Where a node is, unless it has moved.
pub(crate) fn address(node: u64) -> RaftMemberAddresses {
    at(&host(node))
}

/// The addresses of a node on `host`.
pub(crate) fn at(host: &str) -> RaftMemberAddresses {
    RaftMemberAddresses { peer: format!("{host}:1"), http: format!("{host}:2") }
}

/// All of [`NODES`] but these.
pub(crate) fn others(than: &[u64]) -> Vec<u64> {
    NODES.into_iter().filter(|node| !than.contains(node)).collect()
}

/// `count` keys for each of `groups` groups, under `prefix`.
pub(crate) fn keys_of_groups(prefix: &str, groups: u32, count: usize) -> BTreeMap<GroupId, Vec<String>> {
    // A cluster is born with as many shards next to each other in each group.
    let group_of =
        |key: &str| GroupId(u64::from(1 + proto::shard_of(key.as_bytes(), SHARDS).0 * groups / SHARDS));
    let mut keys: BTreeMap<GroupId, Vec<String>> =
        (1..=u64::from(groups)).map(|group| (GroupId(group), Vec::new())).collect_map();
    for number in 0.. {
        let key = format!("{prefix}{number:04}");
        let of = keys.get_mut(&group_of(&key)).unwrap();
        if of.len() < count {
            of.push(key);
        } else if keys.values().all(|keys| keys.len() == count) {
            break;
        }
    }
    keys
}
