//! One start of one node.

use futures_util::future::BoxFuture;
use kvserver::{Node, NodeConfig, NodeDependencies, ServiceHttpHooks, StartError};
use raftstore::{Network, SimulatedDisk, WallClockSource};
use std::sync::Arc;
use std::time::Duration;

/// Everything that a node starts with.
pub struct NodeSetup {
    /// Its settings.
    pub config: NodeConfig,
    /// Its disk, networks and clock.
    pub dependencies: NodeDependencies,
    /// Its services; none at first.
    pub hooks: ServiceHttpHooks,
    /// How many bytes of values it keeps in memory; `None` sets no limit.
    pub value_memory_bytes: Option<u64>,
}

impl NodeSetup {
    /// A node that serves both peers and clients on `network`.
    pub fn new(
        config: NodeConfig,
        disk: SimulatedDisk,
        network: Arc<dyn Network>,
        clock: Arc<dyn WallClockSource>,
    ) -> Self {
        let dependencies = NodeDependencies {
            disk: Some(Arc::new(disk)),
            clients: network.clone(),
            network,
            clock,
            ..NodeDependencies::default()
        };
        Self { config, dependencies, hooks: ServiceHttpHooks::new(|_| Vec::new()), value_memory_bytes: None }
    }

    /// Starts a node that the caller owns, on the runtime that polls the future.
    ///
    /// # Errors
    /// The node's reason.
    pub fn start(self) -> BoxFuture<'static, Result<Node, StartError>> {
        Box::pin(async move {
            let node = Node::start_with_services(self.config, self.dependencies, self.hooks).await?;
            if let Some(bytes) = self.value_memory_bytes {
                node.limit_value_memory(bytes);
            }
            Ok(node)
        })
    }
}

/// An empty disk on which a sync takes `sync_delay`.
pub fn empty_disk(sync_delay: Duration) -> SimulatedDisk {
    let disk = SimulatedDisk::new();
    disk.set_sync_delay(sync_delay);
    disk
}
