//! Connects to the node at an address: name lookup, connect, TLS if any, then handshake. Each has its own timeout,
//! [`TransportConfig::connect_timeout_ms`](super::TransportConfig::connect_timeout_ms).
//!
//! A name may resolve to several addresses, some unreachable or belonging to another node. They are tried in turn, the next
//! as soon as one has failed or has taken [`HEAD_START`], and the first that completes the handshake is used.

use super::cluster_identity::ClusterClaim;
use super::frame::FrameReader;
use super::handshake::{self, HELLO_BYTES_MAX, HelloMessage};
use super::handshake_error::HandshakeError;
use super::local::LocalNodeContext;
use crate::network::Stream;
use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use proto::NodeId;
use std::io;
use std::time::Duration;
use tokio::io::{ReadHalf, WriteHalf};
use tokio::time::{Instant, sleep, timeout};

/// How long one address is tried alone before the next is tried in parallel.
const HEAD_START: Duration = Duration::from_millis(250);

/// A connection that has completed the handshake.
pub(super) struct PeerConnection {
    pub(super) peer: NodeId,
    pub(super) claim: Option<ClusterClaim>,
    pub(super) reader: FrameReader<ReadHalf<Box<dyn Stream>>>,
    pub(super) writer: WriteHalf<Box<dyn Stream>>,
}

/// Connects and handshakes with the node at `address` (`host:port`).
///
/// # Errors
/// [`HandshakeError`]: a refusal, where one of the name's addresses gave any.
pub(super) async fn dial(
    local: &LocalNodeContext,
    address: &str,
    hello: &HelloMessage,
) -> Result<PeerConnection, HandshakeError> {
    let limit = local.config.connect_timeout();
    let found = match timeout(limit, local.network.resolve(address)).await {
        Ok(found) => found.map_err(unreached)?,
        Err(_) => {
            return Err(HandshakeError::Unreached(format!(
                "name was not found within {} ms",
                limit.as_millis()
            )));
        }
    };
    let mut untried = found.iter();
    let mut trying = FuturesUnordered::new();
    let mut failure = HandshakeError::Unreached("the name has no address".to_owned());
    loop {
        if let Some(address) = untried.next() {
            trying.push(connect_and_handshake(local, address, hello));
        }
        let tried = tokio::select! {
            Some(tried) = trying.next() => tried,
            () = sleep(HEAD_START), if untried.len() > 0 => continue,
            else => return Err(failure),
        };
        match tried {
            Ok(connection) => return Ok(connection),
            Err(error) if matches!(failure, HandshakeError::Unreached(_)) => failure = error,
            Err(_) => {}
        }
    }
}

async fn connect_and_handshake(
    local: &LocalNodeContext,
    address: &str,
    hello: &HelloMessage,
) -> Result<PeerConnection, HandshakeError> {
    let stream =
        local.network.connect_within(address, local.config.connect_timeout()).await.map_err(unreached)?;
    perform_handshake(local, stream, hello).await
}

/// Performs the handshake on a new connection.
pub(super) async fn perform_handshake(
    local: &LocalNodeContext,
    stream: Box<dyn Stream>,
    hello: &HelloMessage,
) -> Result<PeerConnection, HandshakeError> {
    let (from, mut writer) = tokio::io::split(stream);
    let mut reader = FrameReader::new(from, HELLO_BYTES_MAX);
    let (limit, mut hello) = (local.config.connect_timeout(), hello.clone());
    let late =
        |_| HandshakeError::Unreached(format!("no answer to the greeting within {} ms", limit.as_millis()));
    loop {
        let sent = Instant::now();
        let greeting = handshake::perform_client_handshake(&hello, &mut reader, &mut writer);
        if let Some((peer, claim)) = timeout(limit, greeting).await.map_err(late)?? {
            local.identity.check_peer(local.node, peer, claim)?;
            local.round_trips.record(peer, sent.elapsed().min(limit));
            return Ok(PeerConnection { peer, claim, reader, writer });
        }
        hello.claim = Some(local.identity.claim());
    }
}

fn unreached(error: io::Error) -> HandshakeError {
    HandshakeError::Unreached(error.to_string())
}
