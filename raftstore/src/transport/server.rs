//! Accepts connections, performs the handshake, and keeps at most one connection per peer and lane.
//!
//! A peer that uses a new connection has abandoned the previous one, even if this side still sees it as open: the new one
//! replaces it, so that requests in flight on the old one stop executing as soon as that is noticed. A handshake alone is
//! not use: a peer that resolves several addresses for this node may handshake at each, and continues on the first that
//! answers.

use super::cluster_identity::ClusterClaim;
use super::frame::FrameReader;
use super::handshake::{self, ANY_NODE, HELLO_BYTES_MAX, HelloMessage};
use super::handshake_error::HandshakeRejection;
use super::inbound::InboundHandler;
use super::lane_kind::LaneKind;
use super::local::LocalNodeContext;
use super::receive::{IDLE_FACTOR, InboundConnection};
use super::stats::add_to_counter;
use crate::locks::lock_mutex;
use crate::network::{Listener, Stream};
use crate::runtime::poll_on_wake::PollOnWake;
use bytes::Bytes;
use common::refusals::RefusalLog;
use common::task::SpawnBoxed;
use proto::NodeId;
use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};
use std::time::Duration;
use tokio::io::{AsyncWriteExt, ReadHalf, WriteHalf};
use tokio::sync::oneshot;
use tokio::task::{JoinHandle, JoinSet};

/// The pause after a failed accept, which is mostly caused by running out of descriptors.
const ACCEPT_BACKOFF: Duration = Duration::from_millis(50);

/// A listening transport. Dropping it ends all it accepted.
pub(crate) struct TransportServer {
    address: String,
    pub(crate) refusals: RefusalLog,
    stop: Mutex<Option<oneshot::Sender<()>>>,
    task: tokio::sync::Mutex<JoinHandle<()>>,
}

impl TransportServer {
    pub(crate) fn start_server(
        local: Arc<LocalNodeContext>,
        listener: Box<dyn Listener>,
        inbound: Arc<dyn InboundHandler>,
    ) -> Self {
        let (stop, stopped) = oneshot::channel();
        let address = listener.local_address().to_owned();
        let refusals = local.network.refusals().unwrap_or_default();
        refusals.set_node(&local.node);
        let shared = Arc::new(TransportServerState {
            local,
            inbound,
            refusals: refusals.clone(),
            registry: Mutex::default(),
        });
        let task = common::task::spawn(accept_connections(shared, listener, stopped));
        Self { address, refusals, stop: Mutex::new(Some(stop)), task: tokio::sync::Mutex::new(task) }
    }

    /// The listen address, with the assigned port if port 0 was requested.
    pub(crate) fn local_address(&self) -> &str {
        &self.address
    }

    /// Closes the listener and every connection, and waits until their tasks are gone. Work in progress is dropped.
    pub(crate) async fn shutdown(&self) {
        let mut task = self.task.lock().await;
        // Dropping the sender stops the task.
        drop(lock_mutex(&self.stop).take());
        if !task.is_finished()
            && let Err(error) = (&mut *task).await
            && error.is_panic()
        {
            tracing::error!("accepting task panicked: {error}");
        }
    }
}

impl Drop for TransportServer {
    fn drop(&mut self) {
        self.task.get_mut().abort();
    }
}

#[derive(Default)]
struct InboundConnectionRegistry {
    /// Dropping an entry closes the connection; the serial distinguishes a connection from its successor.
    connections: BTreeMap<(NodeId, LaneKind), (u64, oneshot::Sender<()>)>,
    serial: u64,
}

struct TransportServerState {
    local: Arc<LocalNodeContext>,
    inbound: Arc<dyn InboundHandler>,
    refusals: RefusalLog,
    registry: Mutex<InboundConnectionRegistry>,
}

async fn accept_connections(
    shared: Arc<TransportServerState>,
    mut listener: Box<dyn Listener>,
    mut stopped: oneshot::Receiver<()>,
) {
    let mut connections = JoinSet::new();
    loop {
        tokio::select! {
            biased;
            _ = &mut stopped => break,
            Some(done) = connections.join_next() => log_task_panic(done),
            accepted = listener.accept() => match accepted {
                Ok((stream, name)) if connections.len() < shared.local.config.connections_max => {
                    connections.spawn_boxed(shared.clone().handle_connection(stream, name));
                }
                Ok((_, name)) => shared.record_rejection(&name, &HandshakeRejection::Busy("too many connections".into())),
                Err(error) => {
                    shared.refusals.record_socket_error("peers", &error);
                    tokio::time::sleep(ACCEPT_BACKOFF).await;
                }
            }
        }
    }
    drop(listener);
    connections.shutdown().await;
}

fn log_task_panic(done: Result<(), tokio::task::JoinError>) {
    if let Err(error) = done {
        tracing::error!("connection's task panicked: {error}");
    }
}

impl TransportServerState {
    fn record_rejection(&self, name: &str, why: &HandshakeRejection) {
        self.refusals.record(why.to_refusal(), &format_args!("{name}: {why}"));
    }

    async fn handle_connection(self: Arc<Self>, stream: Box<dyn Stream>, name: String) {
        let (from, mut into) = tokio::io::split(stream);
        let mut reader = FrameReader::new(from, HELLO_BYTES_MAX);
        let (local, timeout) = (&self.local, self.local.config.connect_timeout());
        match self.admit_peer(&mut reader, &mut into).await {
            Ok(hello) => {
                let own_claim = hello.claim.map(|_| local.identity.claim());
                let welcome =
                    write_frame(&mut into, handshake::encode_welcome(local.node, own_claim), timeout).await;
                // A node without an id cannot check the claim, and keeps to the addresses that it was given.
                if matches!(own_claim, None | Some(ClusterClaim::Id(_))) {
                    local.addresses.update_from_hello(hello.from, &hello.at);
                }
                local.reachability.notify_connected(hello.from);
                // A peer that only asks which node is here gets the welcome, and does not displace a lane's connection.
                if welcome && hello.to != ANY_NODE {
                    reader.set_lane(hello.lane, &local.config);
                    self.serve_handshaken_connection(hello, reader, into).await;
                }
            }
            Err(why) => {
                // The peer may be gone; whether it receives the reason changes nothing here.
                if !write_frame(&mut into, handshake::encode_handshake_rejection(&why), timeout).await {
                    tracing::debug!(node = %local.node, peer = %name, "could not send the rejection");
                }
                // Without a byte it was a port probe, or a failure of TLS, which the network records.
                if reader.has_received() {
                    self.record_rejection(&name, &why);
                }
            }
        }
    }

    /// Returns the peer's hello, unless the peer belongs to another cluster.
    async fn admit_peer(
        &self,
        reader: &mut FrameReader<ReadHalf<Box<dyn Stream>>>,
        writer: &mut WriteHalf<Box<dyn Stream>>,
    ) -> Result<HelloMessage, HandshakeRejection> {
        let LocalNodeContext { node, identity, config, .. } = &*self.local;
        let mut hello = self.receive_hello(reader).await?;
        let (peer, address) = (hello.from, hello.at.clone());
        let refuse = |why| {
            identity.record_foreign_node(peer, &address);
            why
        };
        // A probe, or a node that looks for a cluster to join, has no address and only asks.
        if hello.claim.is_none() && !address.is_empty() && identity.requires_claims() {
            let why = format!(
                "{peer} at {address} sends no cluster id, which the cluster of {node} requires: it runs an earlier release, and \
                 may belong to an older cluster of the same name; stop it, and keep its data directory"
            );
            let is_asked =
                write_frame(writer, handshake::encode_claim_request(&why), config.connect_timeout()).await;
            let second =
                self.receive_hello(reader).await.ok().filter(|hello| is_asked && hello.claim.is_some());
            hello = second.ok_or_else(|| refuse(HandshakeRejection::Cluster(why)))?;
        }
        if hello.to != ANY_NODE && !address.is_empty() {
            identity.record_caller(peer, &address, hello.claim);
        }
        identity.check_peer(*node, hello.from, hello.claim).map_err(refuse)?;
        Ok(hello)
    }

    async fn receive_hello(
        &self,
        reader: &mut FrameReader<ReadHalf<Box<dyn Stream>>>,
    ) -> Result<HelloMessage, HandshakeRejection> {
        let hello = handshake::receive_hello(reader, self.local.node, &self.local.cluster);
        let greeted = tokio::time::timeout(self.local.config.connect_timeout(), hello).await;
        greeted.unwrap_or_else(|_| Err(HandshakeRejection::Malformed("no hello in time".into())))
    }

    async fn serve_handshaken_connection(
        &self,
        hello: HelloMessage,
        mut reader: FrameReader<ReadHalf<Box<dyn Stream>>>,
        writer: WriteHalf<Box<dyn Stream>>,
    ) {
        let HelloMessage { from, lane, claim, .. } = hello;
        let _counted = self.local.reachability.count_inbound_connection(from);
        add_to_counter(&self.local.counters.lane_counters(lane).accepted, 1);
        let idle = self.local.config.idle_timeout() * IDLE_FACTOR;
        if !matches!(tokio::time::timeout(idle, reader.wait_for_data()).await, Ok(Ok(true))) {
            tracing::debug!(node = %self.local.node, peer = %from, lane = lane.name(), "connection was not used");
            return;
        }
        let (serial, superseded) = self.register_connection(from, lane);
        let session = InboundConnection::new(self.local.clone(), self.inbound.clone(), hello);
        let reason = tokio::select! {
            biased;
            _ = PollOnWake::new(superseded) => "peer connected again".to_owned(),
            reason = PollOnWake::new(self.local.identity.wait_until_foreign(claim)) => reason,
            reason = session.serve_connection(reader, writer) => reason,
        };
        tracing::debug!(node = %self.local.node, peer = %from, lane = lane.name(), "connection ended: {reason}");
        let mut registry = lock_mutex(&self.registry);
        if registry.connections.get(&(from, lane)).is_some_and(|(present, _)| *present == serial) {
            registry.connections.remove(&(from, lane));
        }
    }

    fn register_connection(&self, from: NodeId, lane: LaneKind) -> (u64, oneshot::Receiver<()>) {
        let (alive, superseded) = oneshot::channel();
        let mut registry = lock_mutex(&self.registry);
        registry.serial += 1;
        let serial = registry.serial;
        registry.connections.insert((from, lane), (serial, alive));
        (serial, superseded)
    }
}

/// Writes a lone frame; whether that succeeded.
async fn write_frame(into: &mut WriteHalf<Box<dyn Stream>>, bytes: Bytes, timeout: Duration) -> bool {
    let write = async {
        into.write_all(&bytes).await?;
        into.flush().await
    };
    matches!(tokio::time::timeout(timeout, write).await, Ok(Ok(())))
}
