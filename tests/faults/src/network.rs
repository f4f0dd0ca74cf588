//! The links between nodes, in one of two makes: network namespaces, where the kernel drops packets, or
//! proxies in this process, where the machine does not allow those. Clients reach every node at all times: a
//! cut-off node that went on answering them is what is looked for.

mod namespaces;

pub(crate) use namespaces::Namespaces;

use anyhow::Result;
use std::time::Duration;
use tests::{Link, Member, Ports, ProxiedPeerNetwork};

/// The ports of a node in its own namespace.
const PEER_PORT: u16 = 7201;
const HTTP_PORT: u16 = 7101;

/// The indexes of a proxied node's ports.
const PROXY: u16 = 0;
const PEER: u16 = 1;
const HTTP: u16 = 2;

/// The links of all nodes.
#[derive(Debug)]
pub(crate) enum Network {
    /// Each node in a network namespace of its own, all on one bridge.
    Namespaces(Namespaces),
    /// Each node behind a proxy, all on loopback; with the ports of each, by id from 1.
    Proxies(ProxiedPeerNetwork, Vec<Ports>),
}

impl Network {
    /// Proxies before nodes 1 to `nodes`.
    pub(crate) async fn proxies(nodes: u64, seed: u64) -> Result<Self> {
        let ports = (0..nodes).map(|_| Ports::try_take(3)).collect::<Result<Vec<_>, _>>()?;
        let addresses = ports.iter().map(|ports| (ports.address(PROXY), ports.address(PEER))).collect();
        Ok(Self::Proxies(ProxiedPeerNetwork::start(addresses, seed).await?, ports))
    }

    /// In one line, for the reader of a report.
    pub(crate) fn describe(&self) -> String {
        match self {
            Self::Namespaces(namespaces) => namespaces.describe(),
            Self::Proxies(..) => "a TCP proxy before each node, telling the callers apart".to_owned(),
        }
    }

    /// The words in front of a node's program.
    pub(crate) fn wrapper(&self, node: u64) -> Vec<String> {
        match self {
            Self::Namespaces(namespaces) => namespaces.wrapper(node),
            Self::Proxies(..) => Vec::new(),
        }
    }

    /// Where other nodes and clients reach a node.
    pub(crate) fn member(&self, id: u64) -> Member {
        let [peer, http] = match self {
            Self::Namespaces(namespaces) => {
                [PEER_PORT, HTTP_PORT].map(|port| format!("{}:{port}", namespaces.address(id)))
            }
            Self::Proxies(_, ports) => [PROXY, HTTP].map(|index| ports[id as usize - 1].address(index)),
        };
        Member { id, peer, http }
    }

    /// Where a node listens for other nodes.
    pub(crate) fn peer_listen(&self, node: u64) -> String {
        match self {
            Self::Namespaces(_) => self.member(node).peer,
            Self::Proxies(_, ports) => ports[node as usize - 1].address(PEER),
        }
    }

    /// Nothing of what `from` sends reaches `to`.
    pub(crate) fn cut(&self, from: u64, to: u64) -> Result<()> {
        match self {
            Self::Namespaces(namespaces) => namespaces.cut(from, to)?,
            Self::Proxies(proxies, _) => {
                proxies.change(|one, other, link| link.is_cut |= (one, other) == (from, to))
            }
        }
        Ok(())
    }

    /// So many of a hundred packets to each of `nodes` are lost.
    pub(crate) fn lose(&self, nodes: &[u64], percent: u32) -> Result<()> {
        match self {
            Self::Namespaces(namespaces) => {
                nodes.iter().try_for_each(|node| namespaces.lose(*node, percent))?
            }
            Self::Proxies(proxies, _) => proxies.change(|_, to, link| {
                if nodes.contains(&to) {
                    link.loss_percent = percent;
                }
            }),
        }
        Ok(())
    }

    /// What reaches or leaves `nodes` takes so much longer, where the kernel has a queue for that; else their
    /// links become narrow.
    pub(crate) fn delay(&self, nodes: &[u64], milliseconds: u32) -> Result<()> {
        match self {
            Self::Namespaces(namespaces) => {
                nodes.iter().try_for_each(|node| namespaces.delay(*node, milliseconds))?
            }
            Self::Proxies(proxies, _) => proxies.change(|from, to, link| {
                if nodes.contains(&from) || nodes.contains(&to) {
                    link.delay = Duration::from_millis(milliseconds.into());
                }
            }),
        }
        Ok(())
    }

    /// All links are as they should be.
    pub(crate) fn heal(&self) -> Result<()> {
        match self {
            Self::Namespaces(namespaces) => namespaces.heal()?,
            Self::Proxies(proxies, _) => proxies.change(|_, _, link| *link = Link::default()),
        }
        Ok(())
    }
}
