//! TCP through tokio, with Nagle's algorithm disabled: the transport batches writes itself.

use super::stream::{Listener, Network, Stream};
use common::resolver::DnsResolver;
use futures_util::future::BoxFuture;
use std::io;
use tokio::net::{TcpListener, TcpStream};

/// What a client's socket queues beyond the bytes in flight. By default a stalled client holds megabytes in the kernel, and a slow
/// one takes so long to drain them that it seems stalled.
#[cfg(target_os = "linux")]
const UNSENT_BYTES_MAX: u32 = 128 << 10;

/// The real network.
#[derive(Clone, Debug, Default)]
pub struct TcpNetwork {
    names: DnsResolver,
}

impl Network for TcpNetwork {
    fn resolve<'a>(&'a self, address: &'a str) -> BoxFuture<'a, io::Result<Vec<String>>> {
        Box::pin(async move {
            let found = self.names.resolve(address).await?;
            Ok(found.iter().map(ToString::to_string).collect())
        })
    }

    fn connect<'a>(&'a self, address: &'a str) -> BoxFuture<'a, io::Result<Box<dyn Stream>>> {
        Box::pin(async move {
            let stream = TcpStream::connect(address).await?;
            stream.set_nodelay(true)?;
            Ok(Box::new(stream) as Box<dyn Stream>)
        })
    }

    fn listen<'a>(&'a self, address: &'a str) -> BoxFuture<'a, io::Result<Box<dyn Listener>>> {
        Box::pin(async move {
            let named = |error: io::Error| {
                io::Error::new(error.kind(), format!("cannot listen on {address}: {error}"))
            };
            let listener = TcpListener::bind(address).await.map_err(named)?;
            // The default backlog of 128 drops clients that reconnect together. The system caps this at net.core.somaxconn.
            socket2::SockRef::from(&listener).listen(i32::MAX).map_err(named)?;
            let address = listener.local_addr()?.to_string();
            Ok(Box::new(TcpAcceptor { listener, address }) as Box<dyn Listener>)
        })
    }
}

struct TcpAcceptor {
    listener: TcpListener,
    address: String,
}

impl Listener for TcpAcceptor {
    fn accept(&mut self) -> BoxFuture<'_, io::Result<(Box<dyn Stream>, String)>> {
        Box::pin(async move {
            let (stream, peer) = self.listener.accept().await?;
            stream.set_nodelay(true)?;
            Ok((Box::new(stream) as Box<dyn Stream>, peer.to_string()))
        })
    }

    fn local_address(&self) -> &str {
        &self.address
    }

    #[cfg(target_os = "linux")]
    fn limit_unsent_bytes(&mut self) {
        // Accepted sockets inherit the option.
        if let Err(error) = socket2::SockRef::from(&self.listener).set_tcp_notsent_lowat(UNSENT_BYTES_MAX) {
            tracing::debug!(%error, "connections keep the default send buffer");
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use tokio::io::{AsyncReadExt, AsyncWriteExt};

    /// Bytes cross in both directions, and port 0 is replaced by the port that was taken.
    #[tokio::test]
    async fn bytes_cross() {
        let network = TcpNetwork::default();
        let mut listener = network.listen("127.0.0.1:0").await.unwrap();
        let address = listener.local_address().to_owned();
        assert!(!address.ends_with(":0"));
        let (mut near, accepted) = tokio::join!(network.connect(&address), listener.accept());
        let (near, far) = (near.as_mut().unwrap(), &mut accepted.unwrap().0);
        near.write_all(b"ping").await.unwrap();
        far.write_all(b"pong").await.unwrap();
        let (mut there, mut here) = ([0; 4], [0; 4]);
        far.read_exact(&mut there).await.unwrap();
        near.read_exact(&mut here).await.unwrap();
        assert_eq!((&there, &here), (b"ping", b"pong"));
    }

    /// Connections have their whole send buffer, unless their listener limits it.
    #[cfg(target_os = "linux")]
    #[tokio::test]
    async fn unsent_bytes_are_limited_on_request() {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let mut acceptor = TcpAcceptor { address: listener.local_addr().unwrap().to_string(), listener };
        for limit in [0, UNSENT_BYTES_MAX] {
            let _near = TcpStream::connect(&acceptor.address).await.unwrap();
            let (far, _) = acceptor.listener.accept().await.unwrap();
            assert_eq!(socket2::SockRef::from(&far).tcp_notsent_lowat().unwrap(), limit);
            acceptor.limit_unsent_bytes();
        }
    }

    /// A taken port is refused with the address in the message.
    #[tokio::test]
    async fn a_taken_port_is_named() {
        let network = TcpNetwork::default();
        let first = network.listen("127.0.0.1:0").await.unwrap();
        let error = network.listen(first.local_address()).await.err().unwrap();
        assert_eq!(error.kind(), io::ErrorKind::AddrInUse);
        assert!(error.to_string().contains(first.local_address()), "{error}");
    }
}
