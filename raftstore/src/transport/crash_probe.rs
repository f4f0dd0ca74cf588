//! Tells a crashed process from a slow, frozen or partitioned one. When a process ends, its kernel closes its connections
//! and refuses new ones; in the other cases connections stay open or go unanswered.
//!
//! This is one node's view, which a firewall or a wrong address can mislead; see [`crate::failover`].

use super::dial::perform_handshake;
use super::handshake::{ANY_NODE, HelloMessage};
use super::handshake_error::HandshakeError;
use super::lane_kind::LaneKind;
use super::local::LocalNodeContext;
use common::task::join_all;
use proto::NodeId;
use std::io;
use std::time::Duration;

/// The pauses after inconclusive probes, in ms. A dying process closes its sockets one after another.
const RETRY_DELAYS_MS: [u64; 7] = [2, 4, 8, 16, 32, 64, 128];

/// What an address does with a connection; of a name's addresses, the greatest counts.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum ProbeOutcome {
    /// The attempt failed otherwise, as for an IPv6 address on a host without IPv6.
    Failed,
    /// Nothing listens there.
    Refused,
    /// It accepted the connection and dropped it, as a dying process does, or a proxy before a dead one.
    Dropped,
    /// A process answered.
    Answered,
}

/// Whether `peer` has no connection to this node and refuses a new one at `address`. The caller sets the deadline.
pub(super) async fn has_crashed(local: &LocalNodeContext, peer: NodeId, address: &str) -> bool {
    // A leader that takes no connections still leads through those that it makes.
    let is_disconnected = || !local.reachability.has_inbound_connection(peer);
    for delay_ms in RETRY_DELAYS_MS {
        if is_disconnected() {
            match probe_name(local, address).await {
                ProbeOutcome::Refused => return is_disconnected(),
                ProbeOutcome::Answered | ProbeOutcome::Failed => return false,
                ProbeOutcome::Dropped => {}
            }
        }
        tokio::time::sleep(Duration::from_millis(delay_ms)).await;
    }
    false
}

async fn probe_name(local: &LocalNodeContext, name: &str) -> ProbeOutcome {
    let Ok(addresses) = local.network.resolve(name).await else { return ProbeOutcome::Failed };
    let outcomes = join_all(addresses.iter().map(|address| probe_address(local, address))).await;
    outcomes.into_iter().max().unwrap_or(ProbeOutcome::Failed)
}

async fn probe_address(local: &LocalNodeContext, address: &str) -> ProbeOutcome {
    use io::ErrorKind::{BrokenPipe, ConnectionRefused, ConnectionReset, UnexpectedEof};
    let stream = match local.network.connect(address).await.map_err(|error| error.kind()) {
        Ok(stream) => stream,
        Err(ConnectionRefused) => return ProbeOutcome::Refused,
        // With TLS, connecting includes its handshake.
        Err(ConnectionReset | BrokenPipe | UnexpectedEof) => return ProbeOutcome::Dropped,
        Err(_) => return ProbeOutcome::Failed,
    };
    // A live node would log a connection without a hello as an error.
    match perform_handshake(local, stream, &HelloMessage::new(local, LaneKind::Request, ANY_NODE)).await {
        Err(HandshakeError::Unreached(_)) => ProbeOutcome::Dropped,
        Ok(_) | Err(HandshakeError::Refused(_) | HandshakeError::ForClients) => ProbeOutcome::Answered,
    }
}
