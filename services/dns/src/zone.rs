//! The registry that DNS answers come from: this node's catalogue, which it lists again after a pause.

use crate::endpoint::RegisteredEndpoint;
use crate::node_index::NodeLookupIndex;
use parking_lot::Mutex;
use service_host::{Failure, Host};
use service_registry_engine::{InstanceWithHealth, RegistryCache, SPACE};
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::watch;
use tokio::time::{Instant, sleep, timeout};

/// How long answers wait for the listing after a pause. Without a reachable cluster they then use the old one.
const LISTING_WAIT_MAX: Duration = Duration::from_secs(2);

/// How often the cluster's own nodes are listed.
const SERVERS_INTERVAL: Duration = Duration::from_secs(30);

/// The node index is kept for at least this many times as long as it took to build, which bounds its share of the CPU.
const INDEX_REUSE_FACTOR: u32 = 10;

/// See the module.
#[derive(Debug, Default)]
pub(crate) struct ZoneRegistryCache {
    pub(crate) catalogue: Arc<RegistryCache>,
    /// The host's pause count when the last listing began, once that has ended or timed out.
    listed_after_pauses: watch::Sender<u64>,
    /// The cluster's own nodes, with their HTTP ports; empty until they are listed.
    servers: watch::Sender<Vec<RegisteredEndpoint>>,
    node_index: Mutex<Option<CachedNodeIndex>>,
}

#[derive(Debug)]
struct CachedNodeIndex {
    index: Arc<NodeLookupIndex>,
    /// The catalogue's count of changes before the index was built.
    changes: u64,
    kept_until: Instant,
}

impl ZoneRegistryCache {
    pub(crate) fn new(host: &Host) -> Self {
        Self { catalogue: host.shared(), ..Self::default() }
    }

    /// Keeps the catalogue up to date. The host starts this again after each pause.
    pub(crate) async fn follow_registry(&self, host: &Host) -> Result<(), Failure> {
        let (client, pauses) = (host.client().space(SPACE), host.pause_count());
        let mut changes = self.catalogue.changes();
        let publish = async {
            // A pause restarts all followers of the cache, so the next change is a listing.
            if timeout(LISTING_WAIT_MAX, changes.changed()).await.is_err() {
                tracing::debug!("the registry has not been read yet; DNS answers may be stale");
            }
            self.listed_after_pauses.send_replace(pauses);
            std::future::pending().await
        };
        tokio::select! {
            error = self.catalogue.follow(&client) => Err(error.into()),
            never = publish => never,
        }
    }

    /// Keeps the list of the cluster's nodes up to date, so that no query waits for the cluster.
    pub(crate) async fn follow_servers(&self, host: &Host) -> Result<(), Failure> {
        loop {
            let nodes = host.nodes().await?;
            let servers = nodes.iter().filter_map(|node| {
                let (address, port) = node.http.rsplit_once(':')?;
                RegisteredEndpoint::new(address, port.parse().ok()?, &serde_json::Map::new())
            });
            self.servers.send_replace(servers.collect());
            sleep(SERVERS_INTERVAL).await;
        }
    }

    /// Waits until the catalogue has been listed after pause number `pauses`.
    pub(crate) async fn await_listing_after(&self, pauses: u64) {
        let mut listed = self.listed_after_pauses.subscribe();
        if timeout(LISTING_WAIT_MAX, listed.wait_for(|listed| *listed >= pauses)).await.is_err() {
            tracing::debug!("a DNS answer uses the registry from before a pause");
        }
    }

    /// Whether the registry and the cluster's own nodes have been listed.
    pub(crate) fn is_loaded(&self) -> bool {
        self.catalogue.is_known() && !self.servers.borrow().is_empty()
    }

    /// Waits briefly for the first listing and returns whether it is there. Before that, every name would seem not to exist.
    pub(crate) async fn wait_until_listed(&self) -> bool {
        let mut changes = self.catalogue.changes();
        timeout(LISTING_WAIT_MAX, changes.wait_for(|changes| *changes > 0))
            .await
            .is_ok_and(|known| known.is_ok())
    }

    /// The instances of all services that have this name in any case.
    pub(crate) fn service_instances(&self, service: &str) -> impl Iterator<Item = InstanceWithHealth> {
        let names = self.catalogue.service_spellings(service);
        names.into_iter().flat_map(move |name| self.catalogue.iter_instances(Some(&name)))
    }

    pub(crate) fn server_endpoints(&self) -> Vec<RegisteredEndpoint> {
        self.servers.borrow().clone()
    }

    /// The index, built again from the whole catalogue if that has changed.
    pub(crate) fn node_index(&self) -> Arc<NodeLookupIndex> {
        let mut cached = self.node_index.lock();
        let (changes, started) = (*self.catalogue.changes().borrow(), Instant::now());
        let usable = cached.take().filter(|cached| cached.changes == changes || started < cached.kept_until);
        let current = usable.unwrap_or_else(|| {
            let index = Arc::new(NodeLookupIndex::new(&self.catalogue));
            CachedNodeIndex {
                index,
                changes,
                kept_until: Instant::now() + started.elapsed() * INDEX_REUSE_FACTOR,
            }
        });
        cached.insert(current).index.clone()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// After a pause an answer waits for the new listing, up to a timeout.
    #[tokio::test(start_paused = true)]
    async fn answers_wait_for_the_listing_after_a_pause() {
        let (zone, listing_time) = (ZoneRegistryCache::default(), Duration::from_millis(100));
        let wait_after = async |pauses| {
            let started = Instant::now();
            zone.await_listing_after(pauses).await;
            started.elapsed()
        };
        assert_eq!(wait_after(0).await, Duration::ZERO);
        let list = async {
            sleep(listing_time).await;
            zone.listed_after_pauses.send_replace(1);
        };
        assert_eq!(tokio::join!(wait_after(1), list).0, listing_time);
        assert_eq!(wait_after(2).await, LISTING_WAIT_MAX);
    }
}
