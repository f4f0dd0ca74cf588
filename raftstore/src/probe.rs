//! Asks peer addresses from outside the cluster, to diagnose why nodes do not find each other.
//!
//! A probe has no disk, listens nowhere, and greets under an id that no node has, so it changes nothing on the nodes that it asks.

use crate::network::Network;
use crate::runtime::random;
use crate::transport::{CallError, HandshakeError, PeerTransport, TransportConfig};
use bytes::Bytes;
use proto::NodeId;
use rand::Rng;
use std::sync::Arc;
use std::time::Duration;

/// Connects to a peer address once and reports what answers there.
pub struct PeerAddressProbe(Arc<PeerTransport>);

impl PeerAddressProbe {
    /// A probe for nodes of `cluster`.
    ///
    /// # Panics
    /// If `config` is invalid, or the cluster's name is longer than 255 bytes.
    pub fn new(cluster: &str, network: Arc<dyn Network>, config: TransportConfig) -> Self {
        // A node keeps one connection for each id: two probes with the same one would displace each other.
        let id = NodeId(u64::MAX - u64::from(random().next_u32()));
        Self(PeerTransport::new(id, cluster.to_owned(), network, config))
    }

    /// The id of the node at `address`.
    ///
    /// # Errors
    /// [`HandshakeError`].
    pub async fn identify_peer(&self, address: &str) -> Result<NodeId, HandshakeError> {
        self.0.identify_peer(address).await
    }

    /// Sends a request without a body to a service of `node` at `address`.
    ///
    /// # Errors
    /// [`CallError`].
    pub async fn call(
        &self,
        node: NodeId,
        address: &str,
        service: u8,
        deadline: Duration,
    ) -> Result<Bytes, CallError> {
        self.0.call_peer_service(node, address, service, Bytes::new(), deadline).await
    }

    /// Closes its connections.
    pub async fn shutdown(self) {
        self.0.close_all_lanes().await;
    }
}
