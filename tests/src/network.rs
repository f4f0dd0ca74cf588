//! Partitions and bad links without privileges: a proxy at each node's peer address holds the bytes that would cross a cut
//! link, as TCP does while packets are dropped. A lost packet is bytes that come late, with all behind them.

use crate::{Cluster, Dice, Ports};
use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::time::Duration;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::{mpsc, watch};
use tokio::time::{Instant, sleep, sleep_until};

/// Where a connection's first frame has the id of the calling node: after the frame header, the magic, the protocol and the lane.
const CALLER_OFFSET: usize = 26 + 8 + 2 + 1;

/// The size of a read, small enough for a steady flow on a narrow link, and how many may be under way on a slow one.
const READ_BYTES: usize = 16 << 10;
const READS_IN_FLIGHT_MAX: usize = 4_096;

/// How late a lost packet comes: TCP's shortest retransmission timeout, up to twice that.
const RETRANSMISSION_MS: std::ops::Range<u64> = 200..400;

/// The conditions on the way from one node to another. The default is a perfect link.
#[derive(Clone, Copy, Debug, Default)]
pub struct Link {
    /// Nothing that the first node sends arrives.
    pub is_cut: bool,
    /// The connections that the first node opens carry nothing, in either direction.
    pub blocks_connections: bool,
    /// One way.
    pub delay: Duration,
    /// The share of packets that are lost.
    pub loss_percent: u32,
    /// The bandwidth of each connection.
    pub bytes_per_second: Option<u32>,
}

/// By sender and receiver.
type Links = BTreeMap<(u64, u64), Link>;

/// The links between a cluster's nodes. Clients still reach every node.
#[derive(Debug)]
pub struct ProxiedPeerNetwork(watch::Sender<Links>);

impl ProxiedPeerNetwork {
    /// Starts a proxy for each node from 1 on, given where other nodes call it and where it listens. The proxies end with the
    /// runtime. `seed` chooses the packets that are lost.
    ///
    /// # Errors
    /// If a proxy's address is taken.
    pub async fn start(addresses: Vec<(String, String)>, seed: u64) -> io::Result<Self> {
        let nodes = || 1..=addresses.len() as u64;
        let pairs = nodes().flat_map(|from| nodes().map(move |to| ((from, to), Link::default())));
        let network = Self(watch::Sender::new(pairs.collect()));
        for (node, (advertised, hidden)) in (1..).zip(addresses) {
            let listener = TcpListener::bind(advertised).await?;
            let (links, mut dice) = (network.0.subscribe(), Dice::from_seed(seed.wrapping_add(node)));
            common::task::spawn(async move {
                loop {
                    // A lack of descriptors passes, and must not look like a partition that never heals.
                    let Ok((caller, _)) = listener.accept().await else {
                        tokio::time::sleep(Duration::from_millis(20)).await;
                        continue;
                    };
                    common::task::spawn(proxy(caller, node, hidden.clone(), links.clone(), dice.draw()));
                }
            });
        }
        Ok(network)
    }

    /// Moves each node of a cluster that is not started yet behind a proxy.
    ///
    /// # Panics
    /// If another process has taken a node's peer port.
    pub async fn interpose(cluster: &mut Cluster) -> Self {
        let mut addresses = Vec::new();
        for node in 1..=cluster.nodes().len() as u64 {
            let (advertised, hidden) = (cluster.peer(node).to_owned(), Ports::take(1).address(0));
            cluster.node(node).set(&format!("peer_listen={hidden}"));
            cluster.node(node).set(&format!("peer_advertise={advertised}"));
            addresses.push((advertised, hidden));
        }
        Self::start(addresses, 0).await.expect("reserved ports")
    }

    /// Changes all links at once: calls `change` with the sender, the receiver and the conditions of each.
    pub fn change(&self, change: impl Fn(u64, u64, &mut Link)) {
        self.0.send_modify(|links| links.iter_mut().for_each(|(&(from, to), link)| change(from, to, link)));
    }

    /// Cuts `minority` off from the other nodes; an empty set heals the partition.
    pub(crate) fn separate(&self, minority: BTreeSet<u64>) {
        self.change(|from, to, link| link.is_cut = minority.contains(&from) != minority.contains(&to));
    }

    /// Adds `round_trip` to every link.
    pub fn slow_down(&self, round_trip: Duration) {
        self.change(|_, _, link| link.delay = round_trip / 2);
    }
}

/// One direction of a connection.
struct Direction {
    /// Sender and receiver.
    link: (u64, u64),
    /// Caller and callee.
    connection: (u64, u64),
    links: watch::Receiver<Links>,
    dice: Dice,
}

impl Direction {
    /// Waits until bytes may pass, and returns the link's conditions.
    async fn passable(&mut self) -> io::Result<Link> {
        let get = |links: &Links, ends| links.get(&ends).copied().unwrap_or_default();
        let is_open =
            |links: &Links| !get(links, self.link).is_cut && !get(links, self.connection).blocks_connections;
        let links = self.links.wait_for(is_open).await.map_err(io::Error::other)?;
        Ok(get(&links, self.link))
    }

    /// Waits until `bytes` have entered the link, and returns when they arrive.
    async fn transmit(&mut self, bytes: usize) -> io::Result<Instant> {
        let link = self.passable().await?;
        if let Some(rate) = link.bytes_per_second {
            sleep(Duration::from_secs_f64(bytes as f64 / f64::from(rate))).await;
        }
        let is_lost = self.dice.within(0..100) < link.loss_percent.into();
        let late_ms = if is_lost { self.dice.within(RETRANSMISSION_MS) } else { 0 };
        Ok(Instant::now() + link.delay + Duration::from_millis(late_ms))
    }

    async fn forward(
        mut self,
        mut from: impl AsyncRead + Unpin,
        mut to: impl AsyncWrite + Unpin,
    ) -> io::Result<()> {
        let (sent, mut in_flight) = mpsc::channel(READS_IN_FLIGHT_MAX);
        let receive = async move {
            let mut buffer = vec![0; READ_BYTES];
            loop {
                // The end of a connection crosses the link as bytes do, and so does a reset.
                let length = from.read(&mut buffer).await.unwrap_or(0);
                let due = self.transmit(length).await?;
                if length == 0 || sent.send((due, buffer[..length].to_vec())).await.is_err() {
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
}

/// Carries one connection to `node`, which listens at `address`.
async fn proxy(
    mut caller: TcpStream,
    node: u64,
    address: String,
    links: watch::Receiver<Links>,
    seed: u64,
) -> io::Result<()> {
    let mut hello = [0; CALLER_OFFSET + 8];
    caller.read_exact(&mut hello).await?;
    let connection = (u64::from_le_bytes(*hello.last_chunk().expect("8 bytes")), node);
    let direction =
        |link, seed| Direction { link, connection, links: links.clone(), dice: Dice::from_seed(seed) };
    let (mut there, back) = (direction(connection, seed), direction((node, connection.0), !seed));
    there.passable().await?;
    let mut called = TcpStream::connect(address).await?;
    caller.set_nodelay(true)?;
    called.set_nodelay(true)?;
    let ((from_caller, to_caller), (from_called, to_called)) = (caller.split(), called.split());
    // Once one direction has ended, the nodes do not use the other.
    tokio::select! {
        ended = there.forward(hello.chain(from_caller), to_called) => ended,
        ended = back.forward(from_called, to_caller) => ended,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The proxy identifies a caller by its hello. A cut link holds that caller's bytes until it is healed, and lets the other
    /// direction pass.
    #[tokio::test]
    async fn cut_links_hold_one_direction() {
        let ports = Ports::take(4);
        let addresses = [0, 2].map(|index| (ports.address(index), ports.address(index + 1)));
        let network = ProxiedPeerNetwork::start(addresses.into(), 1).await.unwrap();
        let listener = TcpListener::bind(ports.address(1)).await.unwrap();
        let mut caller = TcpStream::connect(ports.address(0)).await.unwrap();
        let mut hello = [&[0; CALLER_OFFSET][..], &2_u64.to_le_bytes()].concat();
        caller.write_all(&hello).await.unwrap();
        let mut called = listener.accept().await.unwrap().0;
        called.read_exact(&mut hello).await.unwrap();
        network.change(|from, to, link| link.is_cut = (from, to) == (2, 1));
        caller.write_all(b"b").await.unwrap();
        called.write_all(b"c").await.unwrap();
        assert_eq!(caller.read_u8().await.unwrap(), b'c');
        let held = tokio::time::timeout(Duration::from_millis(50), called.read_u8()).await;
        assert!(held.is_err(), "nothing passes a cut link");
        network.separate(BTreeSet::new());
        assert_eq!(called.read_u8().await.unwrap(), b'b');
    }
}
