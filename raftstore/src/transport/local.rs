//! The local side of every connection: this node's identity, its configuration, and what it knows of the other nodes.

use super::address_book::AddressBook;
use super::cluster_identity::ClusterIdentity;
use super::config::TransportConfig;
use super::reachability::ReachabilityTracker;
use super::round_trips::PeerRoundTrips;
use super::snapshot_stream::ResumableTransfers;
use super::stats::TransportCounters;
use crate::network::Network;
use proto::NodeId;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64};

/// State shared by all lanes of a node.
#[derive(Clone, Debug)]
pub(crate) struct LocalNodeContext {
    pub(crate) node: NodeId,
    pub(crate) cluster: String,
    pub(crate) identity: Arc<ClusterIdentity>,
    pub(crate) network: Arc<dyn Network>,
    pub(crate) config: Arc<TransportConfig>,
    pub(crate) addresses: Arc<AddressBook>,
    pub(crate) reachability: Arc<ReachabilityTracker>,
    pub(crate) round_trips: Arc<PeerRoundTrips>,
    pub(crate) counters: Arc<TransportCounters>,
    /// Whether all nodes know [`super::frame::FrameKind::SnapshotResume`].
    pub(crate) resumes_snapshots: Arc<AtomicBool>,
    pub(crate) incoming_snapshots: Arc<ResumableTransfers>,
    /// The next id of a call or stream; from 1.
    pub(crate) ids: Arc<AtomicU64>,
}
