//! A network whose bytes move only when the demonstration says so: once a tick, frame by frame, in a fixed order.
//!
//! raftstore's own simulated network draws delays and failures in the order of writes, and does not say what arrived.
//! Here every message has a known fate. Connections behave as TCP's do: nothing arrives after a gap, so a lost message
//! breaks its connection, and a partition leaves connections silent until it heals.

use super::messages::SentMessage;
use crate::links::LinkConditions;
use bytes::BytesMut;
use common::sort::SortIndirect;
use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use parking_lot::Mutex;
use raftstore::{Listener, Network, RaftDissector, Stream};
use std::io;
use std::sync::Arc;
use tokio::io::{AsyncReadExt, AsyncWriteExt, DuplexStream};
use tokio::sync::mpsc;
use tokio::task::unconstrained;

/// The buffer of each direction of a connection; more than all writes of a script together.
const BUFFER_BYTES: usize = 1 << 20;

/// Connections that wait to be accepted; more are refused.
const BACKLOG: usize = 64;

/// Where a node listens.
pub(super) fn address_of(node: usize) -> String {
    format!("n{}:7201", node + 1)
}

/// The network between all nodes; clones share it.
#[derive(Clone, Debug)]
pub(super) struct SteppedNetwork(Arc<Mutex<NetworkState>>);

#[derive(Debug)]
struct NetworkState {
    links: LinkConditions,
    listeners: Vec<Option<mpsc::Sender<DuplexStream>>>,
    /// How often each node has crashed. Tasks that outlive a crash must not connect in the name of its next life.
    crashes: Vec<u64>,
    connections: Vec<Connection>,
}

#[derive(Debug)]
struct Connection {
    /// The node that connected, and the one that accepted.
    ends: [ConnectionEnd; 2],
    dissector: RaftDissector,
    has_gap: bool,
}

#[derive(Debug)]
struct ConnectionEnd {
    node: usize,
    /// The other side of the stream that the node holds.
    stream: DuplexStream,
    /// What the node has written and the network has not moved yet.
    written: BytesMut,
}

impl SteppedNetwork {
    pub(super) fn new(links: &LinkConditions) -> Self {
        let (listeners, crashes) = (vec![None; links.nodes()], vec![0; links.nodes()]);
        Self(Arc::new(Mutex::new(NetworkState {
            links: links.clone(),
            listeners,
            crashes,
            connections: Vec::new(),
        })))
    }

    /// The network as `node` has it until its next crash.
    pub(super) fn interface(&self, node: usize) -> Arc<dyn Network> {
        Arc::new(NodeInterface { network: self.clone(), node, crashes: self.0.lock().crashes[node] })
    }

    pub(super) fn crash(&self, node: usize) {
        let mut state = self.0.lock();
        state.crashes[node] += 1;
        state.listeners[node] = None;
        for connection in &mut state.connections {
            connection.has_gap |= connection.ends.iter().any(|end| end.node == node);
        }
    }

    pub(super) fn set_links(&self, links: &LinkConditions) {
        self.0.lock().links.clone_from(links);
    }

    /// Delivers or loses all that was written since the last call, and returns Raft's messages among it.
    pub(super) fn exchange(&self, now_ms: u64) -> Vec<SentMessage> {
        let NetworkState { links, connections, .. } = &mut *self.0.lock();
        let mut sent = Vec::new();
        connections.sort_indirect_by_key(|connection| connection.ends.each_ref().map(|end| end.node));
        connections.retain_mut(|connection| {
            let has_ended =
                [0, 1].map(|side| connection.forward(side, links, now_ms, &mut sent)).contains(&true);
            // Across a partition, a node does not even learn that the connection has ended.
            !links.is_open(connection.ends[0].node, connection.ends[1].node)
                || !(has_ended || connection.has_gap)
        });
        sent.sort_indirect_by_key(|message| (message.from, message.to));
        sent
    }
}

impl Connection {
    /// Moves the whole frames that one end has written; returns whether that end has closed the connection.
    fn forward(
        &mut self,
        side: usize,
        links: &LinkConditions,
        now_ms: u64,
        sent: &mut Vec<SentMessage>,
    ) -> bool {
        let (from, to) = (self.ends[side].node, self.ends[1 - side].node);
        let has_ended = self.ends[side].read_available();
        while let Some(length) = RaftDissector::frame_length(&self.ends[side].written) {
            let frame = self.ends[side].written.split_to(length).freeze();
            let message = self.dissector.dissect(&frame);
            self.has_gap |= !links.is_open(from, to) || message.is_some() && links.drops(from, to, now_ms);
            if !self.has_gap {
                let written = unconstrained(self.ends[1 - side].stream.write_all(&frame)).now_or_never();
                self.has_gap = !matches!(written, Some(Ok(())));
            }
            let message = message.filter(|_| !links.is_down[from]);
            sent.extend(message.map(|content| SentMessage { from, to, content, is_lost: self.has_gap }));
        }
        has_ended
    }
}

impl ConnectionEnd {
    /// Returns whether the stream has ended.
    fn read_available(&mut self) -> bool {
        loop {
            match unconstrained(self.stream.read_buf(&mut self.written)).now_or_never() {
                None => return false,
                Some(Ok(0) | Err(_)) => return true,
                Some(Ok(_)) => {}
            }
        }
    }
}

#[derive(Debug)]
struct NodeInterface {
    network: SteppedNetwork,
    node: usize,
    crashes: u64,
}

impl NodeInterface {
    fn try_connect(&self, address: &str) -> Option<Box<dyn Stream>> {
        let mut state = self.network.0.lock();
        let to = (0..state.links.nodes()).find(|&node| address_of(node) == address)?;
        if state.crashes[self.node] != self.crashes || !state.links.is_open(self.node, to) {
            return None;
        }
        let [(near, near_end), (far, far_end)] = [self.node, to].map(|node| {
            let (held, stream) = tokio::io::duplex(BUFFER_BYTES);
            (held, ConnectionEnd { node, stream, written: BytesMut::new() })
        });
        state.listeners[to].as_ref()?.try_send(far).ok()?;
        let dissector = RaftDissector::default();
        state.connections.push(Connection { ends: [near_end, far_end], dissector, has_gap: false });
        Some(Box::new(near))
    }
}

impl Network for NodeInterface {
    fn connect<'a>(&'a self, address: &'a str) -> BoxFuture<'a, io::Result<Box<dyn Stream>>> {
        Box::pin(
            async move { self.try_connect(address).ok_or_else(|| io::ErrorKind::HostUnreachable.into()) },
        )
    }

    fn listen<'a>(&'a self, address: &'a str) -> BoxFuture<'a, io::Result<Box<dyn Listener>>> {
        Box::pin(async move {
            let (sender, accepted) = mpsc::channel(BACKLOG);
            self.network.0.lock().listeners[self.node] = Some(sender);
            Ok(Box::new(NodeListener { address: address.to_owned(), accepted }) as Box<dyn Listener>)
        })
    }
}

struct NodeListener {
    address: String,
    accepted: mpsc::Receiver<DuplexStream>,
}

impl Listener for NodeListener {
    fn accept(&mut self) -> BoxFuture<'_, io::Result<(Box<dyn Stream>, String)>> {
        Box::pin(async move {
            // After a crash, no connection comes any more.
            let Some(stream) = self.accepted.recv().await else { return std::future::pending().await };
            Ok((Box::new(stream) as Box<dyn Stream>, "peer".to_owned()))
        })
    }

    fn local_address(&self) -> &str {
        &self.address
    }
}
