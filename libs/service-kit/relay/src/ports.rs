//! The loopback ports: one for each service, and one for each Kafka broker. A port stays open for as long as the relay runs.

use crate::dialer::TcpNodeDialer;
use crate::pool::{RelayNodePool, RelayTarget};
use applications::{EndpointKind, ServiceAddress};
use common::task::SpawnBoxed;
use proto::kafka_relay::KafkaRelayPorts;
use socket2::SockRef;
use std::io;
use std::net::Ipv4Addr;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;
use tokio::net::{TcpListener, TcpSocket, TcpStream};
use tokio::sync::watch;
use tokio::task::{JoinHandle, JoinSet};
use tokio::time::{sleep, timeout};

/// Further connections to a port wait in its backlog.
const CONNECTIONS_MAX: usize = 10_000;
const BACKLOG: u32 = 1_024;

/// The pause after a failure to accept, as for a lack of file descriptors.
const ACCEPT_RETRY_INTERVAL: Duration = Duration::from_secs(1);

/// Ports that are opened in advance for brokers that join, so that the program inherits these too.
const SPARE_PORTS: usize = 8;

/// How long the last bytes of a program that has exited may take.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(2);

/// Loopback ports that lead to the nodes. Dropping it closes all connections.
///
/// Child processes inherit the listening sockets. So if this process is killed, no other user can take a port and receive the
/// secrets of a program that is still shutting down.
pub struct ApplicationRelay {
    pool: Arc<RelayNodePool>,
    local_addresses: Vec<ServiceAddress>,
    /// Each change closes the Kafka connections, whose brokers know only the earlier ports.
    kafka_ports: watch::Sender<KafkaRelayPorts>,
    spare_listeners: Vec<TcpListener>,
    draining: watch::Sender<()>,
    listeners: JoinSet<()>,
    monitor: JoinHandle<()>,
}

impl ApplicationRelay {
    /// Opens a port for each kind of `addresses`. The nodes in `unanswering` are members whose addresses may be missing.
    ///
    /// # Errors
    /// If `ca_file` has no certificate authority, or a port cannot be opened.
    pub fn start(
        ca_file: Option<&Path>,
        addresses: &[ServiceAddress],
        unanswering: &[u64],
    ) -> io::Result<Self> {
        let pool =
            Arc::new(RelayNodePool::new(Arc::new(TcpNodeDialer::new(ca_file)?), std::process::id() as usize));
        pool.update(addresses, unanswering);
        let mut relay = Self {
            monitor: common::task::spawn(pool.clone().monitor()),
            pool,
            local_addresses: Vec::new(),
            kafka_ports: watch::Sender::default(),
            spare_listeners: Vec::new(),
            draining: watch::Sender::default(),
            listeners: JoinSet::new(),
        };
        for remote in addresses {
            if relay.local_addresses.iter().all(|local| local.kind != remote.kind) {
                let port = relay.open_port(RelayTarget { kind: remote.kind, node: None })?;
                let mut local = remote.clone();
                (local.address, local.uses_tls) = (format!("127.0.0.1:{port}"), false);
                relay.local_addresses.push(local);
                if remote.kind == EndpointKind::Kafka {
                    relay.kafka_ports.send_modify(|ports| ports.bootstrap = port);
                }
            }
        }
        relay.update(addresses, unanswering)?;
        while relay.has_kafka() && relay.spare_listeners.len() < SPARE_PORTS {
            relay.spare_listeners.push(bind_inheritable()?);
        }
        Ok(relay)
    }

    /// The address that the program uses for each kind.
    pub fn local_addresses(&self) -> &[ServiceAddress] {
        &self.local_addresses
    }

    /// Follows nodes that have joined, left or moved.
    ///
    /// # Errors
    /// If the port for a new broker cannot be opened.
    pub fn update(&mut self, addresses: &[ServiceAddress], unanswering: &[u64]) -> io::Result<()> {
        self.pool.update(addresses, unanswering);
        let brokers = addresses.iter().filter(|address| address.kind == EndpointKind::Kafka);
        for node in brokers.map(|broker| broker.node).chain(unanswering.iter().copied()) {
            if self.has_kafka() && self.kafka_ports.borrow().port_of(node).is_none() {
                let port = self.open_port(RelayTarget { kind: EndpointKind::Kafka, node: Some(node) })?;
                self.kafka_ports.send_modify(|ports| ports.brokers.push((node, port)));
            }
        }
        Ok(())
    }

    /// Reads the certificate authorities again, for new connections.
    ///
    /// # Errors
    /// If the file has none. The earlier ones then stay.
    pub fn reload_authority(&self, ca_file: &Path) -> io::Result<()> {
        *self.pool.dialer.lock() = Arc::new(TcpNodeDialer::new(Some(ca_file))?);
        Ok(())
    }

    /// Delivers what a program sent just before it exited.
    pub async fn drain(mut self) {
        self.draining.send_replace(());
        let drained = async { while self.listeners.join_next().await.is_some() {} };
        if timeout(DRAIN_TIMEOUT, drained).await.is_err() {
            tracing::debug!("closing the relay's remaining connections");
        }
    }

    fn has_kafka(&self) -> bool {
        self.local_addresses.iter().any(|local| local.kind == EndpointKind::Kafka)
    }

    fn open_port(&mut self, target: RelayTarget) -> io::Result<u16> {
        let listener = self.spare_listeners.pop().map_or_else(bind_inheritable, Ok)?;
        let number = listener.local_addr()?.port();
        let port =
            LoopbackPort { target, pool: self.pool.clone(), kafka_ports: self.kafka_ports.subscribe() };
        self.listeners.spawn_boxed(port.accept_connections(listener, self.draining.subscribe()));
        Ok(number)
    }
}

impl Drop for ApplicationRelay {
    fn drop(&mut self) {
        self.monitor.abort();
    }
}

fn bind_inheritable() -> io::Result<TcpListener> {
    let socket = TcpSocket::new_v4()?;
    SockRef::from(&socket).set_cloexec(false)?;
    socket.bind((Ipv4Addr::LOCALHOST, 0).into())?;
    socket.listen(BACKLOG)
}

#[derive(Clone)]
struct LoopbackPort {
    target: RelayTarget,
    pool: Arc<RelayNodePool>,
    kafka_ports: watch::Receiver<KafkaRelayPorts>,
}

impl LoopbackPort {
    async fn accept_connections(self, listener: TcpListener, mut draining: watch::Receiver<()>) {
        let mut connections = JoinSet::<()>::new();
        loop {
            let accepted = tokio::select! {
                biased;
                Some(_) = connections.join_next() => continue,
                accepted = listener.accept(), if connections.len() < CONNECTIONS_MAX => accepted,
                _ = draining.changed(), if connections.is_empty() => return,
            };
            match accepted {
                Ok((client, _)) => drop(connections.spawn_boxed(self.clone().serve_connection(client))),
                Err(error) => {
                    tracing::warn!(%error, "the relay cannot accept a connection");
                    sleep(ACCEPT_RETRY_INTERVAL).await;
                }
            }
        }
    }

    async fn serve_connection(self, mut client: TcpStream) {
        let Self { target, pool, mut kafka_ports } = self;
        let is_kafka = target.kind == EndpointKind::Kafka;
        let preface = if is_kafka { kafka_ports.borrow_and_update().to_frame() } else { Vec::new() };
        let relay = async {
            client.set_nodelay(true)?;
            pool.relay(target, &preface, &mut client).await
        };
        let ended = tokio::select! {
            ended = relay => ended,
            _ = kafka_ports.changed(), if is_kafka => Ok(()),
        };
        if let Err(error) = ended {
            tracing::debug!(kind = ?target.kind, %error, "a relayed connection broke");
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use tokio::io::{AsyncReadExt, AsyncWriteExt};

    /// A broker that joins gets a port, which clients learn by reconnecting. A program's last bytes arrive after its exit.
    #[tokio::test]
    async fn a_new_broker_gets_a_port() {
        let broker = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = broker.local_addr().unwrap().to_string();
        let brokers = [1, 2].map(|node| ServiceAddress {
            kind: EndpointKind::Kafka,
            node,
            address: address.clone(),
            uses_tls: false,
        });
        let mut relay = ApplicationRelay::start(None, &brokers[..1], &[]).unwrap();
        let bootstrap = relay.local_addresses()[0].address.clone();
        let connect = async || {
            let client = TcpStream::connect(&bootstrap).await.unwrap();
            let mut server = broker.accept().await.unwrap().0;
            let mut frame = vec![0; server.read_u32().await.unwrap() as usize];
            server.read_exact(&mut frame).await.unwrap();
            (client, server, KafkaRelayPorts::from_frame(&frame).unwrap())
        };
        let (mut client, _server, before) = connect().await;
        relay.update(&brokers, &[]).unwrap();
        assert!(client.read_u8().await.is_err());
        let (mut client, mut server, after) = connect().await;
        assert_eq!((&after.brokers[..1], after.brokers.len()), (&before.brokers[..], 2));

        relay.update(&brokers, &[]).unwrap();
        client.write_u8(7).await.unwrap();
        drop(client);
        let last = async move { server.read_u8().await.unwrap() };
        assert_eq!(tokio::join!(relay.drain(), last).1, 7);
    }
}
