//! How many files and sockets this process may have open, and how the node's own ports keep to that. All clients share the
//! descriptors by demand, beside a reserve for the disk and for peers: see [`ConnectionKind`].

use futures_util::future::BoxFuture;
use kvserver::NodeConfig;
use raftstore::{Listener, Network, Stream};
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
use service_host::{ConnectionKind, descriptor_reserve};
use std::io;
use std::sync::Arc;

/// Of what is set aside, one part in so many is for connections that other nodes make to this one. It makes as many
/// itself.
const PEERS_SHARE: usize = 4;

/// Raises the limit as far as this process may, and says how many it is.
pub(crate) fn raise() -> usize {
    let Rlimit { current, maximum } = getrlimit(Resource::Nofile);
    let count = |limit: Option<u64>| limit.map_or(usize::MAX, |limit| limit.try_into().unwrap_or(usize::MAX));
    if current == maximum {
        return count(current);
    }
    match setrlimit(Resource::Nofile, Rlimit { current: maximum, maximum }) {
        Ok(()) => count(maximum),
        Err(error) => {
            tracing::warn!("open files stay limited to {}: {error}", count(current));
            count(current)
        }
    }
}

/// Has a node that may open `limit` files and sockets serve as many connections as leave the rest of it enough.
pub(crate) fn share(limit: usize, node: &mut NodeConfig) {
    let reserve = descriptor_reserve(limit);
    let peers = (reserve / PEERS_SHARE).max(1);
    // Besides those that are served, some wait.
    let clients = (limit - reserve).saturating_sub(kvserver::http::WAITING_MAX).max(limit / 4).max(1);
    let (wanted, connections) = (node.http.connections_max, node.http.connections_max.min(clients));
    node.http.connections_max = connections;
    node.transport.connections_max = node.transport.connections_max.min(peers);
    if connections < wanted {
        tracing::warn!(
            node = %node.node,
            "client connections are bounded to {connections}, not {wanted}: this process may open {limit} files; \
             raise the hard limit (ulimit -Hn, LimitNOFILE=) for more"
        );
    }
}

/// The network of a node's HTTP API. It refuses a client that would take a reserved descriptor, which the bound of [`share`]
/// cannot rule out: services and the process's other nodes draw on the same ones.
#[derive(Debug)]
pub(crate) struct ApiNetwork(pub(crate) Arc<dyn Network>);

impl Network for ApiNetwork {
    fn resolve<'a>(&'a self, address: &'a str) -> BoxFuture<'a, io::Result<Vec<String>>> {
        self.0.resolve(address)
    }

    fn connect<'a>(&'a self, address: &'a str) -> BoxFuture<'a, io::Result<Box<dyn Stream>>> {
        self.0.connect(address)
    }

    fn listen<'a>(&'a self, address: &'a str) -> BoxFuture<'a, io::Result<Box<dyn Listener>>> {
        Box::pin(async move { Ok(Box::new(ApiListener(self.0.listen(address).await?)) as Box<dyn Listener>) })
    }
}

struct ApiListener(Box<dyn Listener>);

impl Listener for ApiListener {
    fn accept(&mut self) -> BoxFuture<'_, io::Result<(Box<dyn Stream>, String)>> {
        Box::pin(async move {
            let accepted = self.0.accept().await?;
            ConnectionKind::ApiClient.admit().map(|()| accepted)
        })
    }

    fn local_address(&self) -> &str {
        self.0.local_address()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::Config;

    /// Whatever the limit, connections leave the disk its share; a usual limit bounds nothing.
    #[test]
    fn the_disk_comes_first() {
        for limit in [0, 1, 20, 64, 256, 1_024, 4_096, 8_320, 20_000, 1 << 20, usize::MAX] {
            let mut node: NodeConfig = (&Config::default()).into();
            let wanted = (node.http.connections_max, node.transport.connections_max);
            share(limit, &mut node);
            let given = (node.http.connections_max, node.transport.connections_max);
            assert!(given.0 > 0 && given.1 > 0);
            assert_eq!(given == wanted, limit >= 8_320, "{limit}: {given:?}");
            let taken = given.0 + kvserver::http::WAITING_MAX.min(given.0) + 2 * given.1;
            assert!(limit < 4 || taken <= limit - limit.min(8_192) / 4, "{limit}: {given:?}");
        }
    }
}
