//! The settings of a host.

use crate::config::{RaftConfig, StorageConfig};
use crate::transport::TransportConfig;
use proto::NodeId;

/// A node's identity, listen address and component settings.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct HostConfig {
    /// The cluster's name; nodes and disks of other clusters are rejected.
    pub cluster: String,
    /// This node.
    pub node: NodeId,
    /// Where to listen for other nodes, `host:port`.
    pub listen: String,
    /// Raft settings for all groups.
    pub raft: RaftConfig,
    /// Log and snapshot settings.
    pub storage: StorageConfig,
    /// Settings for connections between nodes.
    pub transport: TransportConfig,
}
