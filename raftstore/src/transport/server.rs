//! Accepts connections, performs the handshake, and keeps at most one connection per peer and lane.
//!
//! A peer that uses a new connection has abandoned the previous one, even if this side still sees it as open: the new one
//! replaces it, so that requests in flight on the old one stop executing as soon as that is noticed. A handshake alone is
//! not use: a peer that resolves several addresses for this node may handshake at each, and continues on the first that
//! answers.

use super::frame::FrameReader;
use super::handshake::{self, ANYBODY, HELLO_BYTES_MAX, Hello};
use super::inbound::Inbound;
use super::lane_kind::LaneKind;
use super::local::Local;
use super::receive::{IDLE_FACTOR, Session};
use super::stats::add;
use super::unwelcome::Unwelcome;
use crate::locks::lock;
use crate::network::{Listener, Stream};
use bytes::Bytes;
use proto::NodeId;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex};
use std::time::Duration;
use tokio::io::{AsyncWriteExt, WriteHalf};
use tokio::sync::oneshot;
use tokio::task::{JoinHandle, JoinSet};

/// The pause after a failed accept, which is mostly caused by running out of descriptors.
const ACCEPT_PAUSE: Duration = Duration::from_millis(50);

/// Refusals that are remembered in order to log each once.
const TOLD_MAX: usize = 64;

/// A listening transport. Dropping it ends all it accepted.
pub(crate) struct Server {
    address: String,
    stop: Mutex<Option<oneshot::Sender<()>>>,
    task: tokio::sync::Mutex<JoinHandle<()>>,
}

impl Server {
    pub(crate) fn start(local: Arc<Local>, listener: Box<dyn Listener>, inbound: Arc<dyn Inbound>) -> Self {
        let (stop, stopped) = oneshot::channel();
        let address = listener.local_address().to_owned();
        let shared = Arc::new(Shared { local, inbound, registry: Mutex::default() });
        let task = tokio::spawn(accept(shared, listener, stopped));
        Self { address, stop: Mutex::new(Some(stop)), task: tokio::sync::Mutex::new(task) }
    }

    /// Where this listens, with the port that was taken for port 0.
    pub(crate) fn local_address(&self) -> &str {
        &self.address
    }

    /// Closes the listener and every connection, and waits until their tasks are gone. Work in progress is dropped.
    pub(crate) async fn shutdown(&self) {
        let mut task = self.task.lock().await;
        // Dropping the sender stops the task.
        drop(lock(&self.stop).take());
        if !task.is_finished()
            && let Err(error) = (&mut *task).await
            && error.is_panic()
        {
            tracing::error!("accepting task panicked: {error}");
        }
    }
}

impl Drop for Server {
    fn drop(&mut self) {
        self.task.get_mut().abort();
    }
}

#[derive(Default)]
struct Registry {
    /// Ends the connection when it is dropped; the serial tells a connection from its successor.
    connections: BTreeMap<(NodeId, LaneKind), (u64, oneshot::Sender<()>)>,
    serial: u64,
    /// Refusals that were logged.
    told: BTreeSet<Unwelcome>,
}

struct Shared {
    local: Arc<Local>,
    inbound: Arc<dyn Inbound>,
    registry: Mutex<Registry>,
}

async fn accept(shared: Arc<Shared>, mut listener: Box<dyn Listener>, mut stopped: oneshot::Receiver<()>) {
    let mut connections = JoinSet::new();
    let mut refused = false;
    loop {
        tokio::select! {
            biased;
            _ = &mut stopped => break,
            Some(done) = connections.join_next() => report(done),
            accepted = listener.accept() => match accepted {
                Ok((stream, name)) if connections.len() < shared.local.config.connections_max => {
                    connections.spawn(shared.clone().greet(stream, name));
                    refused = false;
                }
                Ok((_, name)) => shared.tell(&name, Unwelcome::Busy("too many connections".into())),
                Err(error) => {
                    if !std::mem::replace(&mut refused, true) {
                        tracing::warn!(node = %shared.local.node, "cannot accept, tries again until it can: {error}");
                    }
                    tokio::time::sleep(ACCEPT_PAUSE).await;
                }
            }
        }
    }
    drop(listener);
    connections.shutdown().await;
}

fn report(done: Result<(), tokio::task::JoinError>) {
    if let Err(error) = done {
        tracing::error!("connection's task panicked: {error}");
    }
}

impl Shared {
    /// Logs a rejection, unless the same one was logged before.
    fn tell(&self, name: &str, why: Unwelcome) {
        let mut registry = lock(&self.registry);
        if registry.told.contains(&why) {
            return;
        }
        if registry.told.len() >= TOLD_MAX {
            registry.told.clear();
        }
        tracing::warn!(node = %self.local.node, peer = name, "connection refused: {why}");
        registry.told.insert(why);
    }

    async fn greet(self: Arc<Self>, stream: Box<dyn Stream>, name: String) {
        let (from, mut into) = tokio::io::split(stream);
        let mut reader = FrameReader::new(from, HELLO_BYTES_MAX);
        let (local, timeout) = (&self.local, self.local.config.connect_timeout());
        let hello = handshake::receive(&mut reader, local.node, &local.cluster);
        let greeted = tokio::time::timeout(timeout, hello).await;
        let greeted = greeted.unwrap_or_else(|_| Err(Unwelcome::Malformed("no hello in time".into())));
        match greeted {
            Ok(hello) => {
                let welcome = say(&mut into, handshake::welcome(local.node), timeout).await;
                local.addresses.heard(hello.from, &hello.at);
                local.reach.hear(hello.from);
                // A peer that only asks which node is here gets the welcome, and does not displace a lane's connection.
                if welcome && hello.to != ANYBODY {
                    reader.set_bytes_max(hello.lane.frame_bytes_max(&local.config));
                    self.serve(hello, reader, into).await;
                }
            }
            Err(why) => {
                // The peer may be gone; whether it receives the reason changes nothing here.
                if !say(&mut into, handshake::refuse(&why), timeout).await {
                    tracing::debug!(node = %local.node, peer = %name, "could not send the rejection");
                }
                self.tell(&name, why);
            }
        }
    }

    async fn serve(
        &self,
        hello: Hello,
        mut reader: FrameReader<tokio::io::ReadHalf<Box<dyn Stream>>>,
        writer: WriteHalf<Box<dyn Stream>>,
    ) {
        let (from, lane) = (hello.from, hello.lane);
        add(&self.local.counters.lane(lane).accepted, 1);
        let idle = self.local.config.idle_timeout() * IDLE_FACTOR;
        if !matches!(tokio::time::timeout(idle, reader.begins()).await, Ok(Ok(true))) {
            tracing::debug!(node = %self.local.node, peer = %from, lane = lane.name(), "connection was not used");
            return;
        }
        let (serial, superseded) = self.register(from, lane);
        let session = Session::new(self.local.clone(), self.inbound.clone(), hello);
        let reason = tokio::select! {
            biased;
            _ = superseded => "peer connected again".to_owned(),
            reason = session.run(reader, writer) => reason,
        };
        tracing::debug!(node = %self.local.node, peer = %from, lane = lane.name(), "connection ended: {reason}");
        let mut registry = lock(&self.registry);
        if registry.connections.get(&(from, lane)).is_some_and(|(present, _)| *present == serial) {
            registry.connections.remove(&(from, lane));
        }
    }

    fn register(&self, from: NodeId, lane: LaneKind) -> (u64, oneshot::Receiver<()>) {
        let (alive, superseded) = oneshot::channel();
        let mut registry = lock(&self.registry);
        registry.serial += 1;
        let serial = registry.serial;
        registry.connections.insert((from, lane), (serial, alive));
        (serial, superseded)
    }
}

/// Writes a lone frame; whether that succeeded.
async fn say(into: &mut WriteHalf<Box<dyn Stream>>, bytes: Bytes, timeout: Duration) -> bool {
    let write = async {
        into.write_all(&bytes).await?;
        into.flush().await
    };
    matches!(tokio::time::timeout(timeout, write).await, Ok(Ok(())))
}
