//! A node's startup configuration, which combines and cross-checks those of its components.
//!
//! Each layer must be able to carry what the layer before it accepts: a value that the HTTP server accepts must fit a
//! command, an entry, a frame and the state machine's format. Only this module knows all those limits.

use crate::encoded::ANSWER_OVERHEAD;
use crate::http;
use crate::request::FRAME_RESERVED_BYTES;
use kvserver_machine::bounds::{COMMAND_OVERHEAD, KEY_BYTES_MAX, SHARDS_MAX, VALUE_BYTES_MAX};
use proto::{Limits, NodeId, ShardId, ShardSet};
use raftstore::{RaftConfig, RaftMemberAddresses, StorageConfig, TransportConfig};
use std::collections::BTreeMap;
use std::path::PathBuf;

/// A generous bound on a frame's bytes beyond an entry's commands, or beyond a copy chunk's only key and value.
const FRAME_OVERHEAD: usize = 64 << 10;

/// The largest indivisible chunk of a copy, in bytes. It uses the format's limits, because configured limits may have been
/// higher once.
const CHUNK_BYTES_MAX: usize = KEY_BYTES_MAX + VALUE_BYTES_MAX;

// The state machine's format can store everything that the limits allow.
const _: () = assert!(Limits::CEILING.key_bytes_max <= KEY_BYTES_MAX);
const _: () = assert!(Limits::CEILING.value_bytes_max <= VALUE_BYTES_MAX);

/// The longest address of a member, in bytes.
const ADDRESS_BYTES_MAX: usize = 255;

/// A node's startup configuration.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct NodeConfig {
    /// The cluster's name. Nodes and data directories of other clusters are rejected.
    pub cluster: String,
    /// This node's id; a key of `members`, unless it joins a running cluster.
    pub node: NodeId,
    /// The data directory; created if missing.
    pub data: PathBuf,
    /// Where to listen for other nodes, `host:port`.
    pub peer_listen: String,
    /// Where to listen for clients, `host:port`.
    pub http_listen: String,
    /// The initial members and their addresses, including this node; empty if the node joins a running cluster.
    pub members: BTreeMap<NodeId, RaftMemberAddresses>,
    /// The running cluster to join; `None` for an initial member.
    pub join: Option<JoinConfig>,
    /// Whether new disks found a cluster as soon as all `members` have met, and need no [request](crate::NodeApi::found_cluster). That
    /// suits only a cluster whose disks cannot be missing by mistake.
    pub founds_without_request: bool,
    /// This node's failure domain, such as a rack or a building; empty if unset.
    pub zone: String,
    /// This node's capacity relative to other nodes; at least 1.
    pub weight: u32,
    /// The memory limit in bytes; 0 uses the container's limit, or else the machine's memory.
    pub memory_bytes_max: u64,
    /// The initial number of data groups; the same on every node, fixed at bootstrap.
    pub groups: u32,
    /// The number of shards; the same on every node, fixed at bootstrap.
    pub shards: u32,
    /// How large keys, values and batches may be.
    pub limits: Limits,
    /// Raft settings.
    pub raft: RaftConfig,
    /// Log and snapshot storage settings.
    pub storage: StorageConfig,
    /// Peer transport settings.
    pub transport: TransportConfig,
    /// HTTP server settings.
    pub http: http::Config,
}

/// How to join a running cluster.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct JoinConfig {
    /// Peer addresses of any of the cluster's nodes, `host:port`; may include this node's own. They are tried until one
    /// responds. A node that has joined before uses the seeds only if it cannot reach the peers that it remembers.
    pub seeds: Vec<String>,
    /// This node's advertised address.
    pub address: RaftMemberAddresses,
}

impl JoinConfig {
    /// The seeds except this node, so that all nodes can share one list.
    pub(crate) fn other_seeds(&self) -> impl Iterator<Item = &str> {
        self.seeds.iter().map(String::as_str).filter(|seed| *seed != self.address.peer)
    }
}

impl NodeConfig {
    /// The configuration of an initial member that founds its cluster without a request, and listens on its address in `members`.
    /// Startup fails if `members` lacks `node`.
    pub fn founder(cluster: &str, node: NodeId, members: BTreeMap<NodeId, RaftMemberAddresses>) -> Self {
        let RaftMemberAddresses { peer, http } = members.get(&node).cloned().unwrap_or_default();
        Self {
            cluster: cluster.to_owned(),
            node,
            data: PathBuf::new(),
            peer_listen: peer,
            http_listen: http,
            members,
            join: None,
            founds_without_request: true,
            zone: String::new(),
            weight: 1,
            memory_bytes_max: 0,
            groups: 1,
            shards: proto::SHARDS_DEFAULT,
            limits: Limits::default(),
            raft: RaftConfig::default(),
            storage: StorageConfig::default(),
            transport: TransportConfig::default(),
            http: http::Config::default(),
        }
    }

    /// This node's advertised address.
    pub(crate) fn address(&self) -> RaftMemberAddresses {
        let joins = self.join.as_ref().map(|join| &join.address);
        joins.or_else(|| self.members.get(&self.node)).cloned().unwrap_or_default()
    }

    /// Checks the fields alone and against each other.
    ///
    /// # Errors
    /// A sentence that names the field.
    pub fn validate(&self) -> Result<(), String> {
        self.validate_cluster_settings()?;
        self.raft.validate().map_err(|error| error.to_string())?;
        self.storage.validate()?;
        self.transport.validate()?;
        self.validate_limits()?;
        self.validate_frame_sizes()?;
        self.http.validate_hosts()?;
        self.http.validate(&self.limits).map_err(|error| error.to_string())
    }

    fn validate_cluster_settings(&self) -> Result<(), String> {
        if self.cluster.is_empty() || self.cluster.len() > 64 {
            return Err(format!("cluster must be a name of 1 to 64 bytes, not {:?}", self.cluster));
        }
        if self.node.0 == 0 {
            return Err("node must be at least 1, not 0".into());
        }
        match &self.join {
            Some(_) if !self.members.is_empty() => {
                return Err("join must be left out where members are given, and the other way round".into());
            }
            Some(join) if join.other_seeds().next().is_none() => {
                return Err("join must name another node to ask".into());
            }
            None if !self.members.contains_key(&self.node) => {
                return Err(format!("members must name this node: {} is missing", self.node));
            }
            _ => {}
        }
        if self.zone.len() > shardctrler::bounds::ZONE_BYTES_MAX {
            let most = shardctrler::bounds::ZONE_BYTES_MAX;
            return Err(format!("zone must have at most {most} bytes, not {}", self.zone.len()));
        }
        if self.weight == 0 {
            return Err("weight must be at least 1, not 0".into());
        }
        if self.members.contains_key(&NodeId(0)) {
            return Err("members must have ids of at least 1".into());
        }
        let too_long =
            |address: &&RaftMemberAddresses| address.peer.len().max(address.http.len()) > ADDRESS_BYTES_MAX;
        if let Some(address) = self.members.values().find(too_long) {
            return Err(format!(
                "members must have addresses of at most {ADDRESS_BYTES_MAX} bytes: {address}"
            ));
        }
        if let Some(address) = self.join.as_ref().map(|join| &join.address).filter(too_long) {
            return Err(format!("join must have an address of at most {ADDRESS_BYTES_MAX} bytes: {address}"));
        }
        if self.shards == 0 || self.shards > SHARDS_MAX {
            return Err(format!("shards must lie between 1 and {SHARDS_MAX}, not {}", self.shards));
        }
        if self.groups == 0 || self.groups > self.shards {
            return Err(format!(
                "groups must lie between 1 and shards of {}, not {}",
                self.shards, self.groups
            ));
        }
        Ok(())
    }

    /// Checks that the limits fit the state machine's format.
    fn validate_limits(&self) -> Result<(), String> {
        let Limits { key_bytes_max, value_bytes_max, batch_bytes_max } = self.limits;
        self.limits.check_ranges()?;
        let item = key_bytes_max + value_bytes_max;
        if batch_bytes_max < item {
            return Err(format!(
                "batch_bytes_max must be at least key_bytes_max and value_bytes_max together, {item}, not {batch_bytes_max}"
            ));
        }
        let (command, most) = (item + COMMAND_OVERHEAD, self.raft.command_bytes_max);
        if command > most {
            return Err(format!(
                "key_bytes_max and value_bytes_max must fit command_bytes_max of {most}, not {command}"
            ));
        }
        Ok(())
    }

    /// Checks that frames can carry everything that the limits allow.
    fn validate_frame_sizes(&self) -> Result<(), String> {
        let entry = self.raft.command_bytes_max.max(self.raft.entry_bytes_max).saturating_add(FRAME_OVERHEAD);
        let frame = self.transport.frame_bytes_max;
        if entry > frame {
            return Err(format!(
                "frame_bytes_max must hold an entry of command_bytes_max or entry_bytes_max, {entry}, not {frame}"
            ));
        }
        let piece = CHUNK_BYTES_MAX + FRAME_OVERHEAD;
        if piece > frame {
            return Err(format!(
                "frame_bytes_max must hold a key and a value of any size, however old, {piece}, not {frame}"
            ));
        }
        let share = ShardSet::from_iter([ShardId(self.shards - 1)]).encoded_bytes_max();
        let item = self.limits.key_bytes_max + self.limits.value_bytes_max + 2 * ANSWER_OVERHEAD + share;
        let (least, frame) = (item + FRAME_RESERVED_BYTES, self.transport.request_frame_bytes_max);
        if least > frame {
            return Err(format!(
                "request_frame_bytes_max must hold a key and a value of their largest sizes, {least}, not {frame}"
            ));
        }
        Ok(())
    }

    /// The bytes of a peer message available for keys and values.
    pub(crate) fn payload_bytes_max(&self) -> usize {
        self.transport.request_frame_bytes_max - FRAME_RESERVED_BYTES
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    type Change = &'static dyn Fn(&mut NodeConfig);

    fn good() -> NodeConfig {
        let address = RaftMemberAddresses { peer: "a:1".into(), http: "a:2".into() };
        NodeConfig::founder("test", NodeId(1), BTreeMap::from([(NodeId(1), address)]))
    }

    fn join(seeds: &[&str]) -> Option<JoinConfig> {
        let seeds = seeds.iter().map(|seed| (*seed).to_owned()).collect();
        Some(JoinConfig { seeds, address: RaftMemberAddresses::default() })
    }

    /// The defaults are consistent, and each invalid setting is rejected with the field's name, however extreme its value.
    #[test]
    fn validation_names_the_field() {
        assert_eq!(good().validate(), Ok(()));
        let with = |change: Change| {
            let mut config = good();
            change(&mut config);
            config.validate().unwrap_err()
        };
        let cases: [(&str, Change); 27] = [
            ("join", &|c| c.join = join(&["a:1"])),
            ("join", &|c| (c.join, c.members) = (join(&[]), BTreeMap::new())),
            ("join", &|c| {
                (c.join, c.members) = (join(&["a:1"]), BTreeMap::new());
                c.join.iter_mut().for_each(|join| join.address.peer = "a:1".into());
            }),
            ("zone", &|c| c.zone = "z".repeat(65)),
            ("weight", &|c| c.weight = 0),
            ("cluster", &|c| c.cluster.clear()),
            ("node", &|c| c.node = NodeId(0)),
            ("members", &|c| c.members.clear()),
            ("members", &|c| drop(c.members.insert(NodeId(0), RaftMemberAddresses::default()))),
            ("members", &|c| c.members.values_mut().for_each(|address| address.http = "a".repeat(256))),
            ("shards", &|c| c.shards = 0),
            ("shards", &|c| c.shards = SHARDS_MAX + 1),
            ("groups", &|c| c.groups = 257),
            ("key_bytes_max", &|c| c.limits.key_bytes_max = 0),
            ("key_bytes_max", &|c| c.limits.key_bytes_max = KEY_BYTES_MAX + 1),
            ("value_bytes_max", &|c| c.limits.value_bytes_max = usize::MAX),
            ("value_bytes_max", &|c| c.limits.value_bytes_max = 0),
            ("batch_bytes_max", &|c| c.limits.batch_bytes_max = 1 << 20),
            ("batch_bytes_max", &|c| c.limits.batch_bytes_max = usize::MAX),
            ("command_bytes_max", &|c| c.raft.command_bytes_max = 1 << 20),
            ("frame_bytes_max", &|c| c.raft.entry_bytes_max = 8 << 20),
            ("frame_bytes_max", &|c| c.transport.frame_bytes_max = 4 << 20),
            ("request_frame_bytes_max", &|c| c.transport.request_frame_bytes_max = 2 << 20),
            ("segment_bytes", &|c| c.storage.segment_bytes = 0),
            ("heartbeat_interval_ms", &|c| c.raft.heartbeat_interval_ms = 0),
            ("header_bytes_max", &|c| c.limits.key_bytes_max = 12 << 10),
            ("allowed_hosts", &|c| c.http.allowed_hosts = vec!["http://kv.example".into()]),
        ];
        for (field, change) in cases {
            let error = with(change);
            assert!(error.contains(field), "{field}: {error}");
        }
    }
}
