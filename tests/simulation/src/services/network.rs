//! The network between machines whose monotonic clocks differ.
//!
//! raftstore's simulated network and the trace read tokio's clock and set timers in the current runtime. Every call into
//! them therefore enters the world's runtime first: bytes travel in true time, and wait in the connection's buffer while
//! their reader is paused.

use crate::trace::Trace;
use crate::wire::{Detail, Plug, Wire};
use futures_util::future::BoxFuture;
use raftstore::{Listener, Network, SimulatedNetwork, Stream};
use std::future::poll_fn;
use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::runtime::Handle;

/// One host's access to the network, from any runtime.
#[derive(Debug)]
pub(super) struct HostNetwork {
    wire: Wire,
    world: Handle,
}

struct HostListener {
    listener: Box<dyn Listener>,
    world: Handle,
}

struct HostStream {
    /// `None` only while this is dropped.
    stream: Option<Box<dyn Stream>>,
    world: Handle,
}

impl HostNetwork {
    /// Attaches `host` to `network`; `trace` records a checksum of all that it sends and receives. Called in the world.
    pub(super) fn attach(network: &SimulatedNetwork, host: &str, trace: &Trace) -> Arc<dyn Network> {
        let wire = Wire::new(network.host(host), host, &Plug::default(), trace, Detail::Bytes);
        Arc::new(Self { wire, world: Handle::current() })
    }
}

impl Network for HostNetwork {
    fn connect<'a>(&'a self, address: &'a str) -> BoxFuture<'a, io::Result<Box<dyn Stream>>> {
        Box::pin(async move {
            let stream = in_world(&self.world, self.wire.connect(address)).await?;
            Ok(HostStream::boxed(stream, &self.world))
        })
    }

    fn listen<'a>(&'a self, address: &'a str) -> BoxFuture<'a, io::Result<Box<dyn Listener>>> {
        Box::pin(async move {
            let listener = self.wire.listen(address).await?;
            Ok(Box::new(HostListener { listener, world: self.world.clone() }) as Box<dyn Listener>)
        })
    }
}

impl Listener for HostListener {
    fn accept(&mut self) -> BoxFuture<'_, io::Result<(Box<dyn Stream>, String)>> {
        Box::pin(async move {
            let (stream, peer) = self.listener.accept().await?;
            Ok((HostStream::boxed(stream, &self.world), peer))
        })
    }

    fn local_address(&self) -> &str {
        self.listener.local_address()
    }
}

async fn in_world<T>(world: &Handle, mut future: BoxFuture<'_, T>) -> T {
    poll_fn(|context| {
        let _entered = world.enter();
        future.as_mut().poll(context)
    })
    .await
}

impl HostStream {
    fn boxed(stream: Box<dyn Stream>, world: &Handle) -> Box<dyn Stream> {
        Box::new(Self { stream: Some(stream), world: world.clone() })
    }

    fn in_world<T>(&mut self, call: impl FnOnce(Pin<&mut dyn Stream>) -> T) -> T {
        let _entered = self.world.enter();
        call(Pin::new(self.stream.as_deref_mut().expect("the stream is there until the drop")))
    }
}

impl AsyncRead for HostStream {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        into: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        self.in_world(|stream| stream.poll_read(context, into))
    }
}

impl AsyncWrite for HostStream {
    fn poll_write(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        from: &[u8],
    ) -> Poll<io::Result<usize>> {
        let length = ready!(self.in_world(|stream| stream.poll_write(context, from)))?;
        // The trace's last event names the sender and the receiver.
        tracing::trace!("{}", from[..length].escape_ascii());
        Poll::Ready(Ok(length))
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.in_world(|stream| stream.poll_flush(context))
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.in_world(|stream| stream.poll_shutdown(context))
    }
}

impl Drop for HostStream {
    /// The end of a connection travels in true time, too.
    fn drop(&mut self) {
        let _entered = self.world.enter();
        self.stream = None;
    }
}
