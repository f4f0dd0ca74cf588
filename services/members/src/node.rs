//! This node's part in the service: its state and its address.

use crate::arrival::DatagramTimestamper;
use crate::gossip::GossipHandle;
use crate::heartbeats::HeartbeatTracker;
use parking_lot::Mutex;
use service_host::{Failure, Host};
use std::net::SocketAddr;
use tokio::net::lookup_host;

/// State shared by the service's tasks and routes on one node.
#[derive(Debug)]
pub(crate) struct MembershipServiceState {
    pub(crate) heartbeats: Mutex<HeartbeatTracker>,
    pub(crate) arrivals: Mutex<DatagramTimestamper>,
    /// Set once the node has joined the gossip, and replaced when its task restarts.
    pub(crate) gossip: Mutex<Option<GossipHandle>>,
}

/// The address at which peers reach this node's listener.
pub(crate) async fn advertised_address(host: &Host) -> Result<SocketAddr, Failure> {
    let listen = host.door_address("udp").ok_or("the listener is closed")?;
    let mut address =
        lookup_host(listen).await?.next().ok_or("cannot resolve the members listener's address")?;
    if address.ip().is_unspecified() {
        let http = host.listed().await?.ok_or("the cluster does not list this node")?.http;
        let known = lookup_host(http).await?.next().ok_or("cannot resolve this node's address")?;
        address.set_ip(known.ip());
    }
    Ok(address)
}
