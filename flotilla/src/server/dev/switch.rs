//! A network wrapper with which `flotilla dev` pauses or partitions a node.
//!
//! When held, it acts like a paused process: bytes stay buffered until the switch opens. When cut, it acts like a pulled
//! cable: connections break permanently and new ones fail, in both directions. The node keeps running in both cases.

use futures_util::future::BoxFuture;
use futures_util::task::AtomicWaker;
use raftstore::{Listener, Network, Stream};
use std::fmt;
use std::io::{self, IoSlice};
use std::pin::Pin;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, PoisonError, Weak};
use std::task::{Context, Poll, Waker, ready};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::sync::watch;

/// What a switch lets through.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum LinkState {
    /// All traffic passes.
    Open,
    /// Traffic is delayed.
    Held,
    /// Traffic is blocked, and connections break.
    Cut,
}

/// A network that can be paused or cut. Clones share the switch.
#[derive(Clone)]
pub(super) struct FaultInjectingNetwork {
    network: Arc<dyn Network>,
    switch: Arc<NetworkFaultSwitch>,
}

struct NetworkFaultSwitch {
    position: watch::Sender<LinkState>,
    /// Connections made since the last cut. Locked while the switch changes, so that none is missed.
    connections: Mutex<Vec<Weak<SwitchedConnectionState>>>,
}

/// State shared by the switch and a stream.
#[derive(Default)]
struct SwitchedConnectionState {
    is_broken: AtomicBool,
    reader: AtomicWaker,
    writer: AtomicWaker,
}

impl FaultInjectingNetwork {
    /// `network` with an open switch.
    pub(super) fn new(network: Arc<dyn Network>) -> Self {
        let switch = NetworkFaultSwitch {
            position: watch::Sender::new(LinkState::Open),
            connections: Mutex::default(),
        };
        Self { network, switch: Arc::new(switch) }
    }

    /// Sets the switch for existing and new connections.
    pub(super) fn set_link_state(&self, position: LinkState) {
        let mut connections = self.switch.connections.lock().unwrap_or_else(PoisonError::into_inner);
        self.switch.position.send_replace(position);
        for connection in connections.iter().filter_map(Weak::upgrade) {
            connection.is_broken.fetch_or(position == LinkState::Cut, Ordering::AcqRel);
            connection.reader.wake();
            connection.writer.wake();
        }
        if position == LinkState::Cut {
            connections.clear();
        }
    }

    /// Opens the switch if it is held.
    pub(super) fn resume_if_held(&self) {
        let is_held = *self.switch.position.borrow() == LinkState::Held;
        if is_held {
            self.set_link_state(LinkState::Open);
        }
    }
}

impl NetworkFaultSwitch {
    /// Waits until the switch is not held, and returns its position.
    async fn wait_until_not_held(&self) -> LinkState {
        let mut position = self.position.subscribe();
        let released = position.wait_for(|position| *position != LinkState::Held).await;
        // Cannot fail: the sender lives in `self`.
        released.map_or(LinkState::Cut, |position| *position)
    }

    /// Puts a new connection behind the switch.
    fn wrap_stream(self: &Arc<Self>, stream: Box<dyn Stream>) -> io::Result<Box<dyn Stream>> {
        let mut connections = self.connections.lock().unwrap_or_else(PoisonError::into_inner);
        if *self.position.borrow() == LinkState::Cut {
            return Err(cut_off_error());
        }
        connections.retain(|connection| connection.strong_count() > 0);
        let connection = Arc::new(SwitchedConnectionState::default());
        connections.push(Arc::downgrade(&connection));
        Ok(Box::new(FaultInjectingStream { stream, connection, switch: Arc::clone(self) }))
    }
}

fn cut_off_error() -> io::Error {
    io::Error::new(io::ErrorKind::NetworkUnreachable, "this node is cut off")
}

impl fmt::Debug for FaultInjectingNetwork {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:?}, {:?}", self.network, *self.switch.position.borrow())
    }
}

impl Network for FaultInjectingNetwork {
    fn resolve<'a>(&'a self, address: &'a str) -> BoxFuture<'a, io::Result<Vec<String>>> {
        self.network.resolve(address)
    }

    fn connect<'a>(&'a self, address: &'a str) -> BoxFuture<'a, io::Result<Box<dyn Stream>>> {
        Box::pin(async move {
            match self.switch.wait_until_not_held().await {
                LinkState::Cut => Err(cut_off_error()),
                LinkState::Open | LinkState::Held => {
                    self.switch.wrap_stream(self.network.connect(address).await?)
                }
            }
        })
    }

    fn listen<'a>(&'a self, address: &'a str) -> BoxFuture<'a, io::Result<Box<dyn Listener>>> {
        Box::pin(async move {
            let listener = self.network.listen(address).await?;
            Ok(Box::new(FaultInjectingListener { listener, switch: self.switch.clone() })
                as Box<dyn Listener>)
        })
    }
}

struct FaultInjectingListener {
    listener: Box<dyn Listener>,
    switch: Arc<NetworkFaultSwitch>,
}

impl Listener for FaultInjectingListener {
    fn accept(&mut self) -> BoxFuture<'_, io::Result<(Box<dyn Stream>, String)>> {
        Box::pin(async move {
            loop {
                let _open_or_cut = self.switch.wait_until_not_held().await;
                let (stream, peer) = self.listener.accept().await?;
                // While cut, the peer only sees the connection close.
                if let Ok(stream) = self.switch.wrap_stream(stream) {
                    return Ok((stream, peer));
                }
            }
        })
    }

    fn local_address(&self) -> &str {
        self.listener.local_address()
    }

    fn limit_unsent_bytes(&mut self) {
        self.listener.limit_unsent_bytes();
    }
}

struct FaultInjectingStream {
    stream: Box<dyn Stream>,
    connection: Arc<SwitchedConnectionState>,
    switch: Arc<NetworkFaultSwitch>,
}

impl FaultInjectingStream {
    /// Ready while bytes may pass; an error once the connection is broken. `waker` is woken when the switch changes.
    fn poll_link_open(&self, waker: &AtomicWaker, task: &Waker) -> Poll<io::Result<()>> {
        // Register before checking, so that no change is missed.
        waker.register(task);
        if self.connection.is_broken.load(Ordering::Acquire) {
            return Poll::Ready(Err(io::ErrorKind::ConnectionReset.into()));
        }
        match *self.switch.position.borrow() {
            LinkState::Held => Poll::Pending,
            LinkState::Open | LinkState::Cut => Poll::Ready(Ok(())),
        }
    }
}

impl AsyncRead for FaultInjectingStream {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        into: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        ready!(self.poll_link_open(&self.connection.reader, context.waker()))?;
        Pin::new(&mut self.stream).poll_read(context, into)
    }
}

impl AsyncWrite for FaultInjectingStream {
    fn poll_write(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        from: &[u8],
    ) -> Poll<io::Result<usize>> {
        ready!(self.poll_link_open(&self.connection.writer, context.waker()))?;
        Pin::new(&mut self.stream).poll_write(context, from)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        from: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        ready!(self.poll_link_open(&self.connection.writer, context.waker()))?;
        Pin::new(&mut self.stream).poll_write_vectored(context, from)
    }

    fn is_write_vectored(&self) -> bool {
        self.stream.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_flush(context)
    }

    /// Ignores the switch, so that a paused node can still shut down.
    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(context)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use raftstore::SimulatedNetwork;
    use std::time::Duration;
    use tokio::io::{AsyncReadExt, AsyncWriteExt};
    use tokio::time::timeout;

    /// Longer than anything takes on instant simulated links.
    const LONG: Duration = Duration::from_secs(60);

    /// A host `near` behind a switch, and a host without one.
    struct HostPair {
        near: FaultInjectingNetwork,
        far: Arc<dyn Network>,
        near_listener: Box<dyn Listener>,
        far_listener: Box<dyn Listener>,
    }

    impl HostPair {
        async fn new() -> Self {
            let network = SimulatedNetwork::new();
            let (near, far) = (FaultInjectingNetwork::new(network.host("near")), network.host("far"));
            let (near_listener, far_listener) = tokio::join!(near.listen("near:1"), far.listen("far:1"));
            Self { near, far, near_listener: near_listener.unwrap(), far_listener: far_listener.unwrap() }
        }

        /// An outbound and an inbound connection of `near`; its own end comes first.
        async fn connect(&mut self) -> [(Box<dyn Stream>, Box<dyn Stream>); 2] {
            let (begun, accepted) = tokio::join!(self.near.connect("far:1"), self.far_listener.accept());
            let (other, own) = tokio::join!(self.far.connect("near:1"), self.near_listener.accept());
            [(begun.unwrap(), accepted.unwrap().0), (own.unwrap().0, other.unwrap())]
        }
    }

    async fn assert_delivers(from: &mut Box<dyn Stream>, to: &mut Box<dyn Stream>) {
        from.write_all(b"word").await.unwrap();
        let mut received = [0; 4];
        to.read_exact(&mut received).await.unwrap();
        assert_eq!(&received, b"word");
    }

    /// Bytes sent while the switch is held arrive when it opens, in both directions; new connections wait too.
    #[tokio::test(start_paused = true)]
    async fn held_bytes_arrive_later() {
        let mut pair = HostPair::new().await;
        for (mut near, mut far) in pair.connect().await {
            assert_delivers(&mut near, &mut far).await;
            let (mut received_near, mut received_far) = ([0; 2], [0; 2]);
            // The reader is already blocked when the switch changes.
            let reading = async {
                let read = near.read_exact(&mut received_near);
                assert!(timeout(LONG, read).await.is_err(), "read while held");
                assert!(timeout(LONG, near.write_all(b"up")).await.is_err(), "written while held");
            };
            let turning = async {
                pair.near.set_link_state(LinkState::Held);
                far.write_all(b"in").await.unwrap();
            };
            tokio::join!(reading, turning);
            assert!(timeout(LONG, pair.near.connect("far:1")).await.is_err(), "connected while held");
            let opening = async { pair.near.set_link_state(LinkState::Open) };
            let going_on = async {
                near.read_exact(&mut received_near).await.unwrap();
                near.write_all(b"up").await.unwrap();
            };
            tokio::join!(going_on, opening);
            far.read_exact(&mut received_far).await.unwrap();
            assert_eq!((&received_near, &received_far), (b"in", b"up"));
        }
        pair.connect().await;
    }

    /// A cut breaks every connection, even with a blocked reader, and prevents new ones until the switch opens.
    #[tokio::test(start_paused = true)]
    async fn a_cut_breaks_connections() {
        let mut pair = HostPair::new().await;
        let [(mut begun, mut its_peer), (mut accepted, _other)] = pair.connect().await;
        let waiting = begun.read_u8();
        let cutting = async { pair.near.set_link_state(LinkState::Cut) };
        let (waited, ()) = tokio::join!(waiting, cutting);
        assert_eq!(waited.unwrap_err().kind(), io::ErrorKind::ConnectionReset);
        assert_eq!(accepted.write_all(b"x").await.unwrap_err().kind(), io::ErrorKind::ConnectionReset);
        assert!(pair.near.connect("far:1").await.is_err());
        // The far host's connect may succeed briefly; it then sees the connection close.
        let refused = async {
            let mut stream = pair.far.connect("near:1").await.unwrap();
            stream.read_u8().await.unwrap_err()
        };
        tokio::select! {
            _ = refused => {}
            _ = pair.near_listener.accept() => panic!("accepted while cut off"),
        }
        pair.near.set_link_state(LinkState::Open);
        assert!(begun.read_u8().await.is_err(), "a broken connection stays broken");
        drop(begun);
        assert!(its_peer.read_u8().await.is_err(), "the peer hears of it");
        for (mut near, mut far) in pair.connect().await {
            assert_delivers(&mut near, &mut far).await;
            assert_delivers(&mut far, &mut near).await;
        }
    }
}
