//! The sockets of listeners: TCP on the simulated network, and UDP as queues that drop datagrams only on overflow.

use bytes::Bytes;
use futures_util::future::BoxFuture;
use parking_lot::Mutex;
use raftstore::{Listener, Network, Stream};
use service_host::{DatagramSocket, Sockets, StreamListener, StreamSocket};
use std::collections::BTreeMap;
use std::io;
use std::net::SocketAddr;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::sync::mpsc;

/// How many datagrams wait at a socket, about as many small ones as Linux buffers. Further ones are lost.
const QUEUED_DATAGRAMS_MAX: usize = 256;

/// A payload and its sender.
type Datagram = (Bytes, SocketAddr);

/// Delivers datagrams at once. Clones are the same network.
#[derive(Clone, Debug, Default)]
pub struct DatagramNetwork(Arc<Mutex<BTreeMap<SocketAddr, mpsc::Sender<Datagram>>>>);

/// One node's sockets.
pub(super) struct SimulatedSockets {
    pub(super) streams: Arc<dyn Network>,
    pub(super) datagrams: DatagramNetwork,
}

struct DoorListener(Box<dyn Listener>);

struct DoorStream {
    stream: Box<dyn Stream>,
    local: SocketAddr,
}

#[derive(Debug)]
struct DoorDatagrams {
    network: DatagramNetwork,
    local: SocketAddr,
    queue: tokio::sync::Mutex<mpsc::Receiver<Datagram>>,
}

/// Parses `ip:port`: simulated hosts have no names.
///
/// # Errors
/// If it is anything else.
pub fn socket_address(address: &str) -> io::Result<SocketAddr> {
    address
        .parse()
        .map_err(|error| io::Error::new(io::ErrorKind::InvalidInput, format!("{error}: {address}")))
}

impl DatagramNetwork {
    /// As with UDP, the sender does not learn that the port is closed or its queue is full.
    pub fn send(&self, bytes: &[u8], from: SocketAddr, to: SocketAddr) {
        let queue = self.0.lock().get(&to).cloned();
        if queue.is_none_or(|queue| queue.try_send((Bytes::copy_from_slice(bytes), from)).is_err()) {
            tracing::debug!(%from, %to, "a datagram is lost");
        }
    }

    fn bind(&self, local: SocketAddr) -> io::Result<DoorDatagrams> {
        let mut queues = self.0.lock();
        if queues.get(&local).is_some_and(|queue| !queue.is_closed()) {
            return Err(io::ErrorKind::AddrInUse.into());
        }
        let (sender, receiver) = mpsc::channel(QUEUED_DATAGRAMS_MAX);
        queues.insert(local, sender);
        Ok(DoorDatagrams { network: self.clone(), local, queue: receiver.into() })
    }
}

impl Sockets for SimulatedSockets {
    fn listen_tcp<'a>(&'a self, address: &'a str) -> BoxFuture<'a, io::Result<Box<dyn StreamListener>>> {
        Box::pin(async move {
            Ok(Box::new(DoorListener(self.streams.listen(address).await?)) as Box<dyn StreamListener>)
        })
    }

    fn bind_udp<'a>(&'a self, address: &'a str) -> BoxFuture<'a, io::Result<Box<dyn DatagramSocket>>> {
        Box::pin(async move {
            Ok(Box::new(self.datagrams.bind(socket_address(address)?)?) as Box<dyn DatagramSocket>)
        })
    }
}

impl StreamListener for DoorListener {
    fn accept(&mut self) -> BoxFuture<'_, io::Result<(Box<dyn StreamSocket>, SocketAddr)>> {
        Box::pin(async move {
            let (stream, peer_host) = self.0.accept().await?;
            let stream = DoorStream { stream, local: self.local_address()? };
            // The network gives outgoing connections no port.
            Ok((Box::new(stream) as Box<dyn StreamSocket>, socket_address(&format!("{peer_host}:0"))?))
        })
    }

    fn local_address(&self) -> io::Result<SocketAddr> {
        socket_address(self.0.local_address())
    }
}

impl StreamSocket for DoorStream {
    fn local_address(&self) -> io::Result<SocketAddr> {
        Ok(self.local)
    }
}

impl AsyncRead for DoorStream {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        into: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_read(context, into)
    }
}

impl AsyncWrite for DoorStream {
    fn poll_write(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        from: &[u8],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.stream).poll_write(context, from)
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_flush(context)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(context)
    }
}

impl DatagramSocket for DoorDatagrams {
    fn receive<'a>(&'a self, buffer: &'a mut [u8]) -> BoxFuture<'a, io::Result<(usize, SocketAddr)>> {
        Box::pin(async move {
            let (bytes, from) = self.queue.lock().await.recv().await.ok_or(io::ErrorKind::NotConnected)?;
            let length = bytes.len().min(buffer.len());
            buffer[..length].copy_from_slice(&bytes[..length]);
            Ok((length, from))
        })
    }

    fn send<'a>(&'a self, bytes: &'a [u8], peer: SocketAddr) -> BoxFuture<'a, io::Result<()>> {
        Box::pin(async move {
            self.network.send(bytes, self.local, peer);
            Ok(())
        })
    }

    fn local_address(&self) -> io::Result<SocketAddr> {
        Ok(self.local)
    }
}
