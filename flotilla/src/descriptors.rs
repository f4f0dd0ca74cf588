//! The process's open-file limit, and how the node's listeners stay within it. Clients share descriptors on demand, apart
//! from a reserve for the disk and peers: see [`ConnectionKind`].

use futures_util::future::BoxFuture;
use kvserver::NodeConfig;
use raftstore::{Listener, Network, Stream};
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
use service_host::{ConnectionKind, descriptor_reserve};
use std::io;
use std::sync::Arc;

/// The reserve divided by this is for inbound peer connections. The node opens as many outbound.
const PEERS_SHARE: usize = 4;

/// Raises the soft limit to the hard limit and returns the result.
pub(crate) fn raise_open_file_limit() -> usize {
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

/// Caps the node's connections so that `limit` descriptors leave enough for the rest.
pub(crate) fn cap_connections(limit: usize, node: &mut NodeConfig) {
    let reserve = descriptor_reserve(limit);
    let peers = (reserve / PEERS_SHARE).max(1);
    // Waiting connections also hold descriptors.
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

/// The network of a node's HTTP API. It rejects a client that would take a reserved descriptor, which [`cap_connections`] cannot rule
/// out: services and the process's other nodes use the same pool.
#[derive(Debug)]
pub(crate) struct FdLimitedNetwork(pub(crate) Arc<dyn Network>);

impl Network for FdLimitedNetwork {
    fn resolve<'a>(&'a self, address: &'a str) -> BoxFuture<'a, io::Result<Vec<String>>> {
        self.0.resolve(address)
    }

    fn connect<'a>(&'a self, address: &'a str) -> BoxFuture<'a, io::Result<Box<dyn Stream>>> {
        self.0.connect(address)
    }

    fn listen<'a>(&'a self, address: &'a str) -> BoxFuture<'a, io::Result<Box<dyn Listener>>> {
        Box::pin(async move {
            Ok(Box::new(FdLimitedListener(self.0.listen(address).await?)) as Box<dyn Listener>)
        })
    }
}

struct FdLimitedListener(Box<dyn Listener>);

impl Listener for FdLimitedListener {
    fn accept(&mut self) -> BoxFuture<'_, io::Result<(Box<dyn Stream>, String)>> {
        Box::pin(async move {
            let accepted = self.0.accept().await?;
            ConnectionKind::ApiClient.admit_peer(&accepted.1).map(|()| accepted)
        })
    }

    fn local_address(&self) -> &str {
        self.0.local_address()
    }

    fn limit_unsent_bytes(&mut self) {
        self.0.limit_unsent_bytes();
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::server::config::Config;

    /// At any limit, connections leave descriptors for the disk; a typical limit caps nothing.
    #[test]
    fn the_disk_comes_first() {
        for limit in [0, 1, 20, 64, 256, 1_024, 4_096, 8_320, 20_000, 1 << 20, usize::MAX] {
            let mut node: NodeConfig = (&Config::default()).into();
            let wanted = (node.http.connections_max, node.transport.connections_max);
            cap_connections(limit, &mut node);
            let given = (node.http.connections_max, node.transport.connections_max);
            assert!(given.0 > 0 && given.1 > 0);
            assert_eq!(given == wanted, limit >= 8_320, "{limit}: {given:?}");
            let taken = given.0 + kvserver::http::WAITING_MAX.min(given.0) + 2 * given.1;
            assert!(limit < 4 || taken <= limit - limit.min(8_192) / 4, "{limit}: {given:?}");
        }
    }
}
