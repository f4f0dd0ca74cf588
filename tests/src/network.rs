//! Partitions without privileges: a proxy at each node's peer address holds the bytes that would cross the partition, as TCP
//! does while packets are dropped.

use crate::{Cluster, Ports};
use std::collections::BTreeSet;
use std::io;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::watch;

/// Where a connection's first frame has the id of the calling node: after the frame header, the magic, the protocol and the lane.
const CALLER_OFFSET: usize = 26 + 8 + 2 + 1;

/// The nodes on one side of the partition; all others are on the other side.
type Minority = BTreeSet<u64>;

/// The links between a cluster's nodes. Clients still reach every node.
#[derive(Debug)]
pub struct Network(watch::Sender<Minority>);

impl Network {
    /// Moves each node of a cluster that is not started yet behind a proxy. The proxies end with the test's runtime.
    ///
    /// # Panics
    /// If another process has taken a node's peer port.
    pub async fn interpose(cluster: &mut Cluster) -> Self {
        let minority = watch::Sender::default();
        for node in 1..=cluster.nodes().len() as u64 {
            let (advertised, hidden) = (cluster.peer(node).to_owned(), Ports::take(1).address(0));
            cluster.node(node).set(&format!("peer_listen={hidden}"));
            cluster.node(node).set(&format!("peer_advertise={advertised}"));
            let listener = TcpListener::bind(advertised).await.expect("a reserved port");
            let minority = minority.subscribe();
            tokio::spawn(async move {
                while let Ok((caller, _)) = listener.accept().await {
                    tokio::spawn(proxy(caller, node, hidden.clone(), minority.clone()));
                }
            });
        }
        Self(minority)
    }

    /// Cuts `minority` off from the other nodes; an empty set heals the partition.
    pub(crate) fn separate(&self, minority: Minority) {
        self.0.send_replace(minority);
    }
}

async fn proxy(
    mut caller: TcpStream,
    node: u64,
    address: String,
    minority: watch::Receiver<Minority>,
) -> io::Result<()> {
    let mut hello = [0; CALLER_OFFSET + 8];
    caller.read_exact(&mut hello).await?;
    let link = [u64::from_le_bytes(*hello.last_chunk().expect("8 bytes")), node];
    let mut called = TcpStream::connect(address).await?;
    caller.set_nodelay(true)?;
    called.set_nodelay(true)?;
    let ((from_caller, to_caller), (from_called, to_called)) = (caller.split(), called.split());
    tokio::select! {
        ended = forward(hello.chain(from_caller), to_called, link, minority.clone()) => ended,
        ended = forward(from_called, to_caller, link, minority) => ended,
    }
}

async fn forward(
    mut from: impl AsyncRead + Unpin,
    mut to: impl AsyncWrite + Unpin,
    [one, other]: [u64; 2],
    mut minority: watch::Receiver<Minority>,
) -> io::Result<()> {
    let mut buffer = vec![0; 64 << 10];
    loop {
        let length = from.read(&mut buffer).await?;
        let is_connected = |minority: &Minority| minority.contains(&one) == minority.contains(&other);
        if minority.wait_for(is_connected).await.is_err() || length == 0 {
            return Ok(());
        }
        to.write_all(&buffer[..length]).await?;
    }
}
