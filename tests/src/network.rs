//! Partitions and slow links without privileges: a proxy at each node's peer address holds the bytes that would cross the
//! partition, as TCP does while packets are dropped.

use crate::{Cluster, Ports};
use std::collections::BTreeSet;
use std::io;
use std::time::Duration;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::{mpsc, watch};
use tokio::time::{Instant, sleep_until};

/// Where a connection's first frame has the id of the calling node: after the frame header, the magic, the protocol and the lane.
const CALLER_OFFSET: usize = 26 + 8 + 2 + 1;

/// How many reads of one connection may be under way on a slow link.
const READS_IN_FLIGHT_MAX: usize = 1_024;

#[derive(Debug, Default)]
struct LinkConditions {
    /// The nodes on one side of the partition; all others are on the other side.
    minority: BTreeSet<u64>,
    /// In each direction.
    delay: Duration,
}

/// The links between a cluster's nodes. Clients still reach every node.
#[derive(Debug)]
pub struct ProxiedPeerNetwork(watch::Sender<LinkConditions>);

impl ProxiedPeerNetwork {
    /// Moves each node of a cluster that is not started yet behind a proxy. The proxies end with the test's runtime.
    ///
    /// # Panics
    /// If another process has taken a node's peer port.
    pub async fn interpose(cluster: &mut Cluster) -> Self {
        let conditions = watch::Sender::default();
        for node in 1..=cluster.nodes().len() as u64 {
            let (advertised, hidden) = (cluster.peer(node).to_owned(), Ports::take(1).address(0));
            cluster.node(node).set(&format!("peer_listen={hidden}"));
            cluster.node(node).set(&format!("peer_advertise={advertised}"));
            let listener = TcpListener::bind(advertised).await.expect("a reserved port");
            let conditions = conditions.subscribe();
            tokio::spawn(async move {
                while let Ok((caller, _)) = listener.accept().await {
                    tokio::spawn(proxy(caller, node, hidden.clone(), conditions.clone()));
                }
            });
        }
        Self(conditions)
    }

    /// Cuts `minority` off from the other nodes; an empty set heals the partition.
    pub(crate) fn separate(&self, minority: BTreeSet<u64>) {
        self.0.send_modify(|conditions| conditions.minority = minority);
    }

    /// Adds `round_trip` to every link.
    pub fn slow_down(&self, round_trip: Duration) {
        self.0.send_modify(|conditions| conditions.delay = round_trip / 2);
    }
}

async fn proxy(
    mut caller: TcpStream,
    node: u64,
    address: String,
    conditions: watch::Receiver<LinkConditions>,
) -> io::Result<()> {
    let mut hello = [0; CALLER_OFFSET + 8];
    caller.read_exact(&mut hello).await?;
    let link = [u64::from_le_bytes(*hello.last_chunk().expect("8 bytes")), node];
    let mut called = TcpStream::connect(address).await?;
    caller.set_nodelay(true)?;
    called.set_nodelay(true)?;
    let ((from_caller, to_caller), (from_called, to_called)) = (caller.split(), called.split());
    tokio::select! {
        ended = forward(hello.chain(from_caller), to_called, link, conditions.clone()) => ended,
        ended = forward(from_called, to_caller, link, conditions) => ended,
    }
}

async fn forward(
    mut from: impl AsyncRead + Unpin,
    mut to: impl AsyncWrite + Unpin,
    [one, other]: [u64; 2],
    mut conditions: watch::Receiver<LinkConditions>,
) -> io::Result<()> {
    let (sent, mut in_flight) = mpsc::channel(READS_IN_FLIGHT_MAX);
    let receive = async move {
        let mut buffer = vec![0; 64 << 10];
        loop {
            let length = from.read(&mut buffer).await?;
            let is_connected =
                |now: &LinkConditions| now.minority.contains(&one) == now.minority.contains(&other);
            let Ok(delay) = conditions.wait_for(is_connected).await.map(|now| now.delay) else {
                return Ok(());
            };
            if length == 0 || sent.send((Instant::now() + delay, buffer[..length].to_vec())).await.is_err() {
                return Ok(());
            }
        }
    };
    let deliver = async {
        while let Some((due, bytes)) = in_flight.recv().await {
            // A timer takes up to a millisecond even if it is due.
            if due > Instant::now() {
                sleep_until(due).await;
            }
            to.write_all(&bytes).await?;
        }
        Ok(())
    };
    tokio::try_join!(receive, deliver).map(drop)
}
