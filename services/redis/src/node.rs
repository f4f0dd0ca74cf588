//! The state that all connections of a node share.

use crate::clients::ClientRegistry;
use service_bus::Bus;
use service_host::Host;
use service_keyspace::{CommandEngine, DATABASES, ScriptCache};
use std::sync::Arc;
use tokio::time::Instant;

/// A node's engine, scripts, clients and bus.
#[derive(Debug)]
pub(crate) struct RedisNodeState {
    pub(crate) host: Host,
    pub(crate) engine: Arc<CommandEngine>,
    pub(crate) scripts: ScriptCache,
    pub(crate) clients: Arc<ClientRegistry>,
    /// Channels are topics on the node's bus.
    pub(crate) bus: Arc<Bus>,
    pub(crate) started_at: Instant,
}

impl RedisNodeState {
    pub(crate) fn new(host: &Host) -> Self {
        Self {
            host: host.clone(),
            engine: Arc::new(CommandEngine::new(host, DATABASES)),
            scripts: ScriptCache::default(),
            clients: host.shared(),
            bus: Bus::of(host),
            started_at: Instant::now(),
        }
    }
}
