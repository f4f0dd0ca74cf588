//! A network in memory: named hosts, and links between them that delay, cut and break.
//!
//! Under tokio's paused clock and [`crate::seed`] it is deterministic on one thread. Links are directed. A cut link drops
//! bytes silently, like a partition: connections that lost any hang until the link is healed, and are then reset, because
//! their streams have a gap. New connections over a cut link hang too.
//!
//! A host can die in two ways: its [process crashes](SimulatedNetwork::crash_process), which its peers notice at once, or
//! its [machine loses power](SimulatedNetwork::power_off), which is silent.

use super::pipe::{ChunkDeliveryDecision, SimulatedPipe};
use super::stream::{Listener, Network, Stream};
use crate::locks::lock_mutex;
use futures_util::future::BoxFuture;
use rand::RngExt;
use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::io;
use std::pin::Pin;
use std::sync::{Arc, Mutex, Weak};
use std::task::{Context, Poll};
use std::time::Duration;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::sync::mpsc;
use tokio::time::Sleep;

/// Connections that wait to be accepted; more are refused.
const BACKLOG: usize = 128;

/// A link's delay, bandwidth and failure rate.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub struct LinkConfig {
    /// The minimum delay.
    pub delay_min: Duration,
    /// The maximum delay; each write draws its own, and none overtakes another.
    pub delay_max: Duration,
    /// How likely each write is to break its connection instead, from 0 to 1.
    pub reset_probability: f64,
    /// Each connection's bandwidth; `None` for unlimited.
    pub bytes_per_second: Option<u64>,
}

/// A link's traffic counters.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct LinkCounters {
    /// Connections made from the first host to the second.
    pub connections: u64,
    /// Writes.
    pub writes: u64,
    /// Bytes written, lost ones included.
    pub bytes: u64,
    /// Bytes that vanished.
    pub bytes_lost: u64,
}

/// Sees every write: from, to, bytes.
pub type WriteObserver = Arc<dyn Fn(&str, &str, &[u8]) + Send + Sync>;

type LinkDirection = (String, String);

struct PendingConnection {
    stream: SimulatedStream,
    name: String,
}

/// Both directions of a connection, kept for cuts and resets as long as an end lives.
struct SimulatedConnection {
    ends: LinkDirection,
    there: Arc<SimulatedPipe>,
    back: Arc<SimulatedPipe>,
}

#[derive(Default)]
struct SimulatedNetworkState {
    listeners: BTreeMap<String, mpsc::Sender<PendingConnection>>,
    next_port: u16,
    default_link: LinkConfig,
    links: BTreeMap<LinkDirection, LinkConfig>,
    cut: BTreeSet<LinkDirection>,
    /// Links that refuse new connections.
    rejecting: BTreeSet<LinkDirection>,
    /// Callers and callees whose connections carry nothing, in either direction.
    dropping: BTreeSet<LinkDirection>,
    powered_off: BTreeSet<String>,
    counters: BTreeMap<LinkDirection, LinkCounters>,
    live_connections: Vec<Weak<SimulatedConnection>>,
    observer: Option<WriteObserver>,
}

impl SimulatedNetworkState {
    fn link_config(&self, direction: &LinkDirection) -> LinkConfig {
        self.links.get(direction).copied().unwrap_or(self.default_link)
    }

    fn link_counters(&mut self, direction: &LinkDirection) -> &mut LinkCounters {
        self.counters.entry(direction.clone()).or_default()
    }

    fn lacks_power(&self, (from, to): &LinkDirection) -> bool {
        self.powered_off.contains(from) || self.powered_off.contains(to)
    }

    /// The fate of bytes that go in `direction` on a connection between `ends`.
    fn decide_chunk_delivery(
        &self,
        ends: &LinkDirection,
        direction: &LinkDirection,
    ) -> ChunkDeliveryDecision {
        if self.cut.contains(direction) || self.dropping.contains(ends) || self.lacks_power(direction) {
            return ChunkDeliveryDecision::Vanishes;
        }
        let link = self.link_config(direction);
        let (min, max) = (link.delay_min, link.delay_max.max(link.delay_min));
        let delay = if min == max { min } else { crate::random().random_range(min..=max) };
        ChunkDeliveryDecision::Arrives { delay, bytes_per_second: link.bytes_per_second }
    }

    fn list_live_connections(&mut self) -> Vec<Arc<SimulatedConnection>> {
        self.live_connections.retain(|connection| connection.strong_count() > 0);
        self.live_connections.iter().filter_map(Weak::upgrade).collect()
    }
}

/// The simulated network; clones share it.
#[derive(Clone, Default)]
pub struct SimulatedNetwork {
    state: Arc<Mutex<SimulatedNetworkState>>,
}

impl fmt::Debug for SimulatedNetwork {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let state = lock_mutex(&self.state);
        f.debug_struct("SimulatedNetwork")
            .field("counters", &state.counters)
            .field("cut", &state.cut)
            .finish()
    }
}

fn host_of(address: &str) -> &str {
    address.rsplit_once(':').map_or(address, |(host, _)| host)
}

fn link_direction_key(from: &str, to: &str) -> LinkDirection {
    (from.to_owned(), to.to_owned())
}

impl SimulatedNetwork {
    /// A network whose links carry everything at once.
    pub fn new() -> Self {
        Self::default()
    }

    /// The network as seen by the host `name`, which can listen only on its own name.
    pub fn host(&self, name: &str) -> Arc<dyn Network> {
        Arc::new(SimulatedHost { name: name.to_owned(), network: self.clone() })
    }

    /// Sets the behaviour of links that have no settings of their own.
    pub fn set_default_link(&self, link: LinkConfig) {
        lock_mutex(&self.state).default_link = link;
    }

    /// Sets how one link behaves from now on.
    pub fn set_link(&self, from: &str, to: &str, link: LinkConfig) {
        lock_mutex(&self.state).links.insert(link_direction_key(from, to), link);
    }

    /// Makes bytes from one host to another vanish, not those that come back.
    pub fn cut(&self, from: &str, to: &str) {
        lock_mutex(&self.state).cut.insert(link_direction_key(from, to));
    }

    /// Cuts all links between the hosts of two sides, both ways.
    pub fn partition(&self, side: &[&str], other: &[&str]) {
        for (one, two) in side.iter().flat_map(|one| other.iter().map(move |two| (one, two))) {
            self.cut(one, two);
            self.cut(two, one);
        }
    }

    /// Refuses new connections from one host to another, like a firewall that rejects them. Open ones stay.
    pub fn reject(&self, from: &str, to: &str) {
        lock_mutex(&self.state).rejecting.insert(link_direction_key(from, to));
    }

    /// Makes all bytes vanish on the connections that one host makes to another, open ones too, like a firewall that drops a
    /// port's packets. Those that the other host makes stay.
    pub fn drop_connections(&self, from: &str, to: &str) {
        lock_mutex(&self.state).dropping.insert(link_direction_key(from, to));
    }

    /// Ends a host's process: its connections are reset, and new ones are refused until it listens again.
    pub fn crash_process(&self, host: &str) {
        let connections = {
            let mut state = lock_mutex(&self.state);
            state.listeners.retain(|address, _| host_of(address) != host);
            state.list_live_connections()
        };
        connections
            .iter()
            .filter(|connection| connection.ends.0 == host || connection.ends.1 == host)
            .for_each(|connection| connection.reset_connection());
    }

    /// Makes all bytes from and to a host vanish, until [`power_on`](Self::power_on).
    pub fn power_off(&self, host: &str) {
        lock_mutex(&self.state).powered_off.insert(host.to_owned());
    }

    /// Brings a host back that was powered off, without its connections and listeners.
    pub fn power_on(&self, host: &str) {
        let was_off = lock_mutex(&self.state).powered_off.remove(host);
        if was_off {
            self.crash_process(host);
        }
    }

    /// Ends all cuts, rejections and drops. Connections that lost bytes are reset.
    pub fn heal(&self) {
        let connections = {
            let mut state = lock_mutex(&self.state);
            state.cut.clear();
            state.rejecting.clear();
            state.dropping.clear();
            let mut connections = state.list_live_connections();
            connections.retain(|connection| !state.lacks_power(&connection.ends));
            connections
        };
        for connection in connections
            .iter()
            .filter(|connection| connection.there.has_lost_bytes() || connection.back.has_lost_bytes())
        {
            connection.reset_connection();
        }
    }

    /// Breaks all connections between two hosts; new ones can be made.
    pub fn reset(&self, one: &str, other: &str) {
        let ends = [link_direction_key(one, other), link_direction_key(other, one)];
        let connections = lock_mutex(&self.state).list_live_connections();
        connections
            .iter()
            .filter(|connection| ends.contains(&connection.ends))
            .for_each(|connection| connection.reset_connection());
    }

    /// A link's traffic counters.
    pub fn counters(&self, from: &str, to: &str) -> LinkCounters {
        lock_mutex(&self.state).counters.get(&link_direction_key(from, to)).copied().unwrap_or_default()
    }

    /// Shows every write to `observer` from now on.
    pub fn observe(&self, observer: WriteObserver) {
        lock_mutex(&self.state).observer = Some(observer);
    }

    async fn connect(&self, from: &str, address: &str) -> io::Result<SimulatedStream> {
        let to = host_of(address);
        let (there, back) = (link_direction_key(from, to), link_direction_key(to, from));
        for way in [&there, &back] {
            let fate = lock_mutex(&self.state).decide_chunk_delivery(&there, way);
            match fate {
                ChunkDeliveryDecision::Vanishes => std::future::pending().await,
                ChunkDeliveryDecision::Arrives { delay, .. } => tokio::time::sleep(delay).await,
            }
        }
        let mut state = lock_mutex(&self.state);
        let refused =
            || io::Error::new(io::ErrorKind::ConnectionRefused, format!("connection refused: {address}"));
        let listener = state.listeners.get(address).filter(|_| !state.rejecting.contains(&there));
        let listener = listener.cloned().ok_or_else(refused)?;
        let connection = Arc::new(SimulatedConnection {
            ends: there.clone(),
            there: Arc::default(),
            back: Arc::default(),
        });
        state.live_connections.retain(|connection| connection.strong_count() > 0);
        state.live_connections.push(Arc::downgrade(&connection));
        state.link_counters(&there).connections += 1;
        drop(state);
        let near = self.new_stream(&connection, there, &connection.back, &connection.there);
        let far = self.new_stream(&connection, back, &connection.there, &connection.back);
        listener.try_send(PendingConnection { stream: far, name: from.to_owned() }).map_err(|_| refused())?;
        Ok(near)
    }

    fn new_stream(
        &self,
        of: &Arc<SimulatedConnection>,
        out: LinkDirection,
        read: &Arc<SimulatedPipe>,
        write: &Arc<SimulatedPipe>,
    ) -> SimulatedStream {
        let (read, write) = (read.clone(), write.clone());
        SimulatedStream { network: self.clone(), connection: of.clone(), out, read, write, alarm: None }
    }
}

impl SimulatedConnection {
    fn reset_connection(&self) {
        self.there.reset();
        self.back.reset();
    }
}

struct SimulatedHost {
    name: String,
    network: SimulatedNetwork,
}

impl fmt::Debug for SimulatedHost {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "host {}", self.name)
    }
}

impl Network for SimulatedHost {
    fn connect<'a>(&'a self, address: &'a str) -> BoxFuture<'a, io::Result<Box<dyn Stream>>> {
        Box::pin(async move {
            let stream = self.network.connect(&self.name, address).await?;
            Ok(Box::new(stream) as Box<dyn Stream>)
        })
    }

    fn listen<'a>(&'a self, address: &'a str) -> BoxFuture<'a, io::Result<Box<dyn Listener>>> {
        Box::pin(async move {
            let port = match address.rsplit_once(':') {
                Some((host, port)) if host == self.name => port,
                _ => {
                    let why = format!("{} cannot listen on another's address: {address}", self.name);
                    return Err(io::Error::new(io::ErrorKind::AddrNotAvailable, why));
                }
            };
            let mut state = lock_mutex(&self.network.state);
            let address = if port == "0" {
                state.next_port += 1;
                format!("{}:{}", self.name, 49_151 + state.next_port)
            } else {
                address.to_owned()
            };
            if state.listeners.get(&address).is_some_and(|listener| !listener.is_closed()) {
                let why = format!("cannot listen on {address}: address in use");
                return Err(io::Error::new(io::ErrorKind::AddrInUse, why));
            }
            let (sender, accepted) = mpsc::channel(BACKLOG);
            state.listeners.insert(address.clone(), sender);
            Ok(Box::new(SimulatedListener { address, accepted, network: self.network.clone() })
                as Box<dyn Listener>)
        })
    }
}

struct SimulatedListener {
    address: String,
    accepted: mpsc::Receiver<PendingConnection>,
    network: SimulatedNetwork,
}

impl Listener for SimulatedListener {
    fn accept(&mut self) -> BoxFuture<'_, io::Result<(Box<dyn Stream>, String)>> {
        Box::pin(async move {
            // After a crash, no connection comes any more.
            let Some(PendingConnection { stream, name }) = self.accepted.recv().await else {
                return std::future::pending().await;
            };
            Ok((Box::new(stream) as Box<dyn Stream>, name))
        })
    }

    fn local_address(&self) -> &str {
        &self.address
    }
}

impl Drop for SimulatedListener {
    fn drop(&mut self) {
        self.accepted.close();
        let mut state = lock_mutex(&self.network.state);
        if state.listeners.get(&self.address).is_some_and(mpsc::Sender::is_closed) {
            state.listeners.remove(&self.address);
        }
    }
}

/// One end of a connection.
struct SimulatedStream {
    network: SimulatedNetwork,
    connection: Arc<SimulatedConnection>,
    /// The link that this end writes to.
    out: LinkDirection,
    read: Arc<SimulatedPipe>,
    write: Arc<SimulatedPipe>,
    alarm: Option<Pin<Box<Sleep>>>,
}

impl AsyncRead for SimulatedStream {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        into: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let this = &mut *self;
        this.read.poll_read(context, into, &mut this.alarm)
    }
}

impl AsyncWrite for SimulatedStream {
    fn poll_write(self: Pin<&mut Self>, context: &mut Context<'_>, from: &[u8]) -> Poll<io::Result<usize>> {
        let count = std::task::ready!(self.write.poll_capacity(context, from.len()))?;
        let bytes = &from[..count];
        let (fate, breaks, observer) = {
            let mut state = lock_mutex(&self.network.state);
            let fate = state.decide_chunk_delivery(&self.connection.ends, &self.out);
            let probability = state.link_config(&self.out).reset_probability;
            let breaks = probability > 0.0 && crate::random().random_bool(probability);
            let counters = state.link_counters(&self.out);
            counters.writes += 1;
            counters.bytes += count as u64;
            counters.bytes_lost +=
                if fate == ChunkDeliveryDecision::Vanishes || breaks { count as u64 } else { 0 };
            (fate, breaks, state.observer.clone())
        };
        if let Some(observer) = observer {
            observer(&self.out.0, &self.out.1, bytes);
        }
        if breaks {
            // As with TCP, the write appears to succeed; both ends see the reset on their next operation.
            self.connection.reset_connection();
        } else {
            self.write.write(bytes, fate);
        }
        Poll::Ready(Ok(count))
    }

    fn poll_flush(self: Pin<&mut Self>, _context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    fn poll_shutdown(self: Pin<&mut Self>, _context: &mut Context<'_>) -> Poll<io::Result<()>> {
        let fate = lock_mutex(&self.network.state).decide_chunk_delivery(&self.connection.ends, &self.out);
        self.write.close_write(fate);
        Poll::Ready(Ok(()))
    }
}

impl Drop for SimulatedStream {
    fn drop(&mut self) {
        let fate = lock_mutex(&self.network.state).decide_chunk_delivery(&self.connection.ends, &self.out);
        self.write.close_write(fate);
        if fate != ChunkDeliveryDecision::Vanishes && !self.write.has_lost_bytes() {
            self.read.close_read();
        }
    }
}

#[cfg(test)]
mod tests;
